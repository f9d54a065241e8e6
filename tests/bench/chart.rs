//! Draws comparisons as SVG. The picture has its own background, so it looks the same on light and dark pages.

use anyhow::{Context as _, Result};
use overlay_harness::binaries;

use crate::compare::{Comparison, Label};

/// A chart of the manual.
pub(crate) struct Chart {
    /// Its path in the repository.
    pub(crate) file: &'static str,
    pub(crate) title: &'static str,
    pub(crate) subtitle: &'static str,
    pub(crate) scale: Scale,
    pub(crate) bars: &'static [Bar],
}

/// How a path's speed is shown beside that of the first path.
#[derive(Clone, Copy)]
pub(crate) enum Scale {
    /// The first path has this name, and is a line at the right.
    PercentOf(&'static str),
    /// The fastest path has the full length.
    Multiples,
}

/// How a path is drawn, if it was measured.
pub(crate) struct Bar {
    pub(crate) path: &'static str,
    pub(crate) colour: &'static str,
}

const WIDTH: f64 = 860.0;
const MARGIN: f64 = 24.0;
/// Where a bar of the full length ends.
const RIGHT: f64 = 780.0;
/// Where the first measurement begins, and the height of a line.
const TOP: f64 = 84.0;
const LINE: f64 = 21.0;
/// The average width of a letter.
const LETTER: f64 = 7.0;

const GREY: &str = "#52606d";

impl Chart {
    pub(crate) fn write(&self, comparisons: &[Comparison], notes: &[&str]) -> Result<()> {
        let file = binaries::workspace().join(self.file);
        std::fs::write(&file, draw(self, comparisons, notes)).with_context(|| file.display().to_string())
    }
}

fn draw(chart: &Chart, comparisons: &[Comparison], notes: &[&str]) -> String {
    let Chart { title, subtitle, scale, bars, .. } = *chart;
    let speed =
        |comparison: &Comparison, bar: &Bar| comparison.speed(Label { name: bar.path, is_beside: false });
    let speeds = comparisons.iter().flat_map(|it| bars.iter().filter_map(move |bar| speed(it, bar)));
    let full_speed = match scale {
        Scale::PercentOf(_) => 1.0,
        Scale::Multiples => speeds.fold(1.0, f64::max),
    };
    let longest_name = bars.iter().map(|bar| bar.path.len()).max().unwrap_or_default();
    let left = 3.0 * MARGIN + LETTER * longest_name as f64;
    let (mut body, mut description) = (String::new(), String::new());
    let mut y = TOP;
    for comparison in comparisons {
        let name = comparison.figure.name;
        y += LINE;
        body += &format!("  <text x=\"{MARGIN}\" y=\"{y}\" font-weight=\"bold\">{name}</text>\n");
        description += &format!("{name}:");
        for bar in bars {
            let Some(speed) = speed(comparison, bar) else { continue };
            y += LINE;
            let value = match scale {
                Scale::PercentOf(_) => format!("{:.0} %", speed * 100.0),
                Scale::Multiples => format!("{speed:.1}×"),
            };
            body += &draw_bar(bar, [left, y], speed / full_speed, &value);
            description += &format!(" {}: {value}.", bar.path);
        }
        description += " ";
        y += LINE / 3.0;
    }
    if let Scale::PercentOf(first) = scale {
        body = format!(
            "  <path d=\"M{RIGHT} 78V{y}\" stroke=\"{GREY}\" stroke-dasharray=\"4 4\"/>\n  \
             <text x=\"{RIGHT}\" y=\"68\" text-anchor=\"middle\" fill=\"{GREY}\">{first}: 100 %</text>\n{body}"
        );
    }
    y += LINE / 3.0;
    for note in notes {
        y += LINE;
        body += &format!("  <text x=\"{MARGIN}\" y=\"{y}\" font-size=\"14\" fill=\"{GREY}\">{note}</text>\n");
    }
    let height = y + LINE;
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img" aria-labelledby="title description"
     font-family="system-ui, -apple-system, 'Segoe UI', Roboto, 'DejaVu Sans', sans-serif" font-size="15" fill="#1f2933">
  <!-- `make bench` draws this file. -->
  <title id="title">{title}</title>
  <desc id="description">{}</desc>
  <rect x="1" y="1" width="{}" height="{}" rx="14" fill="#ffffff" stroke="#9aa5b1" stroke-width="2"/>
  <text x="{MARGIN}" y="38" font-size="19" font-weight="bold">{title}</text>
  <text x="{MARGIN}" y="68" fill="{GREY}">{subtitle}</text>
{body}</svg>
"##,
        description.trim_end(),
        WIDTH - 2.0,
        height - 2.0,
    )
}

/// A bar between its path's name and its value. `y` is their baseline.
fn draw_bar(Bar { path, colour }: &Bar, [left, y]: [f64; 2], share: f64, value: &str) -> String {
    let length = (share * (RIGHT - left)).round().min(RIGHT - left + MARGIN);
    format!(
        "  <text x=\"{}\" y=\"{y}\" font-size=\"14\">{path}</text>\n  \
         <rect x=\"{left}\" y=\"{}\" width=\"{length}\" height=\"17\" fill=\"{colour}\"/>\n  \
         <text x=\"{}\" y=\"{y}\" font-size=\"14\">{value}</text>\n",
        MARGIN + 12.0,
        y - 13.0,
        left + length + 6.0,
    )
}
