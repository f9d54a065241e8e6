//! Tables in the style of Docker: left-aligned columns with titles in capitals, and no trailing spaces.
//!
//! A table that is too wide gives up what hurts least first: the room between its columns, single lines for long texts, its
//! optional columns, and at last the middle of long words. What is missing always shows.

use std::array;

use overlay_api::text::{list, shorten};

use super::printable;

/// The spaces between two columns, and the same in a table that is too wide.
const GAP: usize = 3;
const NARROW_GAP: usize = 2;

/// A text of several words is hard to read in a narrower column.
const READABLE_WIDTH: usize = 20;
/// A word that is longer than an IPv6 address pushes no column out.
const LONGEST_WORD: usize = 39;
const MIN_WIDTH: usize = 3;

/// The titles of a table.
pub(crate) struct Columns<'a, const N: usize> {
    pub(crate) titles: [&'a str; N],
    /// The titles of the columns that a narrow table leaves out, the least useful first.
    pub(crate) optional: &'a [&'a str],
}

impl<'a, const N: usize> From<[&'a str; N]> for Columns<'a, N> {
    fn from(titles: [&'a str; N]) -> Self {
        Self { titles, optional: &[] }
    }
}

/// The width of each column. One that is left out has 0.
type Widths<const N: usize> = [usize; N];

/// Formats a table whose lines have at most `max_width` characters.
pub(super) fn format<const N: usize>(
    columns: &Columns<'_, N>,
    rows: impl IntoIterator<Item = [String; N]>,
    max_width: Option<usize>,
) -> String {
    let mut rows = Vec::from_iter(rows.into_iter().map(|row| row.map(|cell| printable(&cell))));
    rows.insert(0, columns.titles.map(str::to_owned));
    let whole = widest(&rows, length);
    let Some(max_width) = max_width.filter(|max_width| total(&whole, GAP) > *max_width) else {
        return rows.iter().map(|row| lines(row, &whole, GAP)).collect();
    };
    let words = widest(&rows, |cell| cell.split(' ').map(length).max().unwrap_or_default());
    let widths = fit(columns, whole, words, max_width);
    let mut text: String = rows.iter().map(|row| lines(row, &widths, NARROW_GAP)).collect();
    let left_out = columns.titles.iter().zip(widths).filter(|(_, width)| *width == 0).map(|(title, _)| title);
    let left_out = Vec::from_iter(left_out);
    if !left_out.is_empty() {
        text += &lines(&[format!("(--no-trunc also shows {})", list(&left_out, N))], &[max_width], 0);
    }
    text
}

/// `whole` has the widths of the longest cells, and `words` those of the longest words.
fn fit<const N: usize>(
    columns: &Columns<'_, N>,
    whole: Widths<N>,
    words: Widths<N>,
    max_width: usize,
) -> Widths<N> {
    let words = words.map(|width| width.min(LONGEST_WORD));
    let (mut widths, mut readable) =
        (whole, array::from_fn(|at| whole[at].min(READABLE_WIDTH).max(words[at])));
    for title in columns.optional {
        if total(&readable, NARROW_GAP) > max_width
            && let Some(at) = columns.titles.iter().position(|other| other == title)
        {
            (widths[at], readable[at]) = (0, 0);
        }
    }
    for floor in [readable, words, [MIN_WIDTH; N]] {
        while total(&widths, NARROW_GAP) > max_width
            && let Some(widest) = (0..N).filter(|at| widths[*at] > floor[*at]).max_by_key(|at| widths[*at])
        {
            widths[widest] -= 1;
        }
    }
    widths
}

fn length(text: &str) -> usize {
    text.chars().count()
}

fn widest<const N: usize>(rows: &[[String; N]], measure: impl Fn(&str) -> usize) -> Widths<N> {
    array::from_fn(|at| rows.iter().map(|row| measure(&row[at])).max().unwrap_or_default())
}

fn total(widths: &[usize], gap: usize) -> usize {
    widths.iter().filter(|width| **width > 0).map(|width| width + gap).sum::<usize>().saturating_sub(gap)
}

/// The lines of one row.
fn lines(cells: &[String], widths: &[usize], gap: usize) -> String {
    let shown = cells.iter().zip(widths).filter(|(_, width)| **width > 0);
    let cells = Vec::from_iter(shown.map(|(cell, width)| (wrap(cell, *width), *width)));
    let line = |number: usize| {
        let parts = cells.iter().map(|(lines, width)| {
            let part = lines.get(number).map_or("", String::as_str);
            part.to_owned() + &" ".repeat(width + gap - length(part))
        });
        parts.collect::<String>().trim_end().to_owned() + "\n"
    };
    (0..cells.iter().map(|(lines, _)| lines.len()).max().unwrap_or_default()).map(line).collect()
}

fn wrap(cell: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in cell.split(' ') {
        match lines.last_mut() {
            Some(line) if length(line) + 1 + length(word) <= width => line.extend([" ", word]),
            _ => lines.push(shorten(word, width)),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(max_width: Option<usize>) -> String {
        let columns = Columns { titles: ["NAME", "MAC", "MTU", "ERROR"], optional: &["MAC", "MTU"] };
        let rows = [
            ["shop-frontend-web-1", "02:00:00:00:00:01", "1450", "port 80 refuses connections since an hour"],
            ["db", "02:00:00:00:00:02", "1450", "\u{1b}[2J"],
        ];
        format(&columns, rows.map(|row| row.map(str::to_owned)), max_width)
    }

    #[test]
    fn a_narrow_table_wraps_then_leaves_columns_out_then_shortens_words() {
        insta::assert_snapshot!([90, 70, 50, 26].map(|width| table(Some(width))).join("\n"));
    }

    #[test]
    fn no_line_is_wider_than_the_terminal() {
        for width in 8..120 {
            assert!(table(Some(width)).lines().all(|line| length(line) <= width), "{width}");
        }
        assert_eq!(table(Some(120)), table(None));
    }
}
