//! Draws Overlay beside Swarm as SVG. The picture has its own background, so it looks the same on light and dark pages.

use crate::compare::Comparison;

/// How a path is drawn, if it was measured.
pub(super) struct Bar {
    pub(super) path: &'static str,
    pub(super) colour: &'static str,
}

const WIDTH: f64 = 860.0;
const MARGIN: f64 = 24.0;
/// Where the bars begin, and the length of one that is as fast as bare hosts.
const LEFT: f64 = 330.0;
const FULL: f64 = 450.0;
/// Where the first measurement begins, and the height of a line.
const TOP: f64 = 84.0;
const LINE: f64 = 21.0;

const TITLE: &str = "Speed between Docker containers on two hosts";
const GREY: &str = "#52606d";

/// The first path of each comparison is that of bare hosts.
pub(super) fn draw(comparisons: &[Comparison], bars: &[Bar], notes: &[&str]) -> String {
    let (mut body, mut description) = (String::new(), String::new());
    let mut y = TOP;
    for comparison in comparisons {
        let name = comparison.figure.name;
        y += LINE;
        body += &format!("  <text x=\"{MARGIN}\" y=\"{y}\" font-weight=\"bold\">{name}</text>\n");
        description += &format!("{name}:");
        for bar in bars {
            let Some(speed) = comparison.speed(bar.path) else { continue };
            y += LINE;
            body += &draw_bar(bar, y, speed);
            description += &format!(" {}: {}.", bar.path, percent(speed));
        }
        description += " ";
        y += LINE / 3.0;
    }
    let bottom = y;
    y += LINE / 3.0;
    for note in notes {
        y += LINE;
        body += &format!("  <text x=\"{MARGIN}\" y=\"{y}\" font-size=\"14\" fill=\"{GREY}\">{note}</text>\n");
    }
    let (height, bare) = (y + LINE, LEFT + FULL);
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title description"
     font-family="system-ui, -apple-system, 'Segoe UI', Roboto, 'DejaVu Sans', sans-serif" font-size="15" fill="#1f2933">
  <!-- `make bench` draws this file. -->
  <title id="title">{TITLE}</title>
  <desc id="description">{}</desc>
  <rect x="1" y="1" width="{}" height="{}" rx="14" fill="#ffffff" stroke="#9aa5b1" stroke-width="2"/>
  <text x="{MARGIN}" y="38" font-size="19" font-weight="bold">{TITLE}</text>
  <text x="{MARGIN}" y="68" fill="{GREY}">Longer is faster. Overlay and Swarm each have hosts of their own.</text>
  <path d="M{bare} 78V{bottom}" stroke="{GREY}" stroke-dasharray="4 4"/>
  <text x="{bare}" y="68" text-anchor="middle" fill="{GREY}">bare hosts: 100 %</text>
{body}</svg>
"##,
        description.trim_end(),
        WIDTH - 2.0,
        height - 2.0,
    )
}

/// A bar between its path's name and its value. `y` is their baseline.
fn draw_bar(Bar { path, colour }: &Bar, y: f64, speed: f64) -> String {
    let length = (speed * FULL).round().min(FULL + MARGIN);
    format!(
        "  <text x=\"{}\" y=\"{y}\" font-size=\"14\">{path}</text>\n  \
         <rect x=\"{LEFT}\" y=\"{}\" width=\"{length}\" height=\"17\" fill=\"{colour}\"/>\n  \
         <text x=\"{}\" y=\"{y}\" font-size=\"14\">{}</text>\n",
        MARGIN + 12.0,
        y - 13.0,
        LEFT + length + 6.0,
        percent(speed)
    )
}

fn percent(ratio: f64) -> String {
    format!("{:.0} %", ratio * 100.0)
}
