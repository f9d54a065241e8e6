//! Draws Overlay beside Swarm as SVG. The picture has its own background, so it looks the same on light and dark pages.

/// One measurement. Speeds are ratios to bare hosts.
pub(super) struct Group {
    pub(super) title: &'static str,
    pub(super) overlay: f64,
    pub(super) swarm: f64,
}

const WIDTH: f64 = 860.0;
/// Where the bars begin, and the length of one that is as fast as bare hosts.
const LEFT: f64 = 270.0;
const FULL: f64 = 480.0;
/// Where the first group begins, and the height of each.
const TOP: f64 = 100.0;
const GROUP: f64 = 58.0;
const BAR: f64 = 20.0;

const TITLE: &str = "Speed between Docker containers on two hosts, without encryption";
const NOTE: &str = "Swarm's packets also passed Overlay's programs on the hosts, which costs about a tenth.";
const COLOURS: [(&str, &str); 2] = [("Overlay", "#1d4ed8"), ("Docker Swarm", "#9aa5b1")];

pub(super) fn draw(groups: &[Group]) -> String {
    let (bottom, bare) = (TOP + GROUP * groups.len() as f64, LEFT + FULL);
    let height = bottom + 34.0;
    let described: Vec<_> = groups
        .iter()
        .map(|Group { title, overlay, swarm }| {
            format!("{title}: Overlay {}, Swarm {}.", percent(*overlay), percent(*swarm))
        })
        .collect();
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title description"
     font-family="system-ui, -apple-system, 'Segoe UI', Roboto, 'DejaVu Sans', sans-serif" font-size="15" fill="#1f2933">
  <!-- `make bench` draws this file. -->
  <title id="title">{TITLE}</title>
  <desc id="description">{}</desc>
  <rect x="1" y="1" width="{}" height="{}" rx="14" fill="#ffffff" stroke="#9aa5b1" stroke-width="2"/>
  <text x="24" y="38" font-size="19" font-weight="bold">{TITLE}</text>
  <text x="24" y="74" fill="#52606d">Longer is faster.</text>
  <path d="M{bare} 84V{}" stroke="#52606d" stroke-dasharray="4 4"/>
  <text x="{bare}" y="74" text-anchor="middle" fill="#52606d">bare hosts: 100 %</text>
"##,
        described.join(" "),
        WIDTH - 2.0,
        height - 2.0,
        bottom - 8.0,
    );
    for ((name, colour), x) in COLOURS.into_iter().zip([LEFT, LEFT + 110.0]) {
        svg += &format!("  <rect x=\"{x}\" y=\"62\" width=\"14\" height=\"14\" fill=\"{colour}\"/>\n");
        svg += &format!("  <text x=\"{}\" y=\"74\">{name}</text>\n", x + 20.0);
    }
    for (index, Group { title, overlay, swarm }) in groups.iter().enumerate() {
        let top = TOP + GROUP * index as f64;
        svg += &format!("  <text x=\"24\" y=\"{}\">{title}</text>\n", top + BAR + 6.0);
        svg += &bar(top, *overlay, COLOURS[0].1, "#ffffff");
        svg += &bar(top + BAR + 2.0, *swarm, COLOURS[1].1, "#1f2933");
    }
    svg += &format!("  <text x=\"24\" y=\"{}\" fill=\"#52606d\">{NOTE}</text>\n", bottom + 14.0);
    svg + "</svg>\n"
}

/// A bar with its value inside.
fn bar(top: f64, speed: f64, colour: &str, text_colour: &str) -> String {
    let length = (speed * FULL).round().min(WIDTH - LEFT - 10.0);
    format!(
        "  <rect x=\"{LEFT}\" y=\"{top}\" width=\"{length}\" height=\"{BAR}\" fill=\"{colour}\"/>\n  \
         <text x=\"{}\" y=\"{}\" text-anchor=\"end\" font-size=\"14\" fill=\"{text_colour}\">{}</text>\n",
        LEFT + length - 6.0,
        top + 15.0,
        percent(speed)
    )
}

fn percent(ratio: f64) -> String {
    format!("{:.0} %", ratio * 100.0)
}
