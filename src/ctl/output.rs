//! The forms of output that all commands share: the flags that choose one, JSON, tables, and warnings.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::error::Error;

/// The output options of commands that list objects.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct ListArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t, conflicts_with = "quiet")]
    pub(crate) format: ListFormat,
    /// Print only ids
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Do not shorten ids
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    /// Table for humans
    #[default]
    Table,
    /// JSON array for programs
    Json,
}

/// The output option of commands that create an object.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct NewArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: NewFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum NewFormat {
    /// Only the id
    #[default]
    Id,
    /// All details, as a JSON object
    Json,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum StatusFormat {
    /// Text for humans
    #[default]
    Text,
    /// JSON object for programs
    Json,
}

/// The length of a shortened id, the same as in [`overlay_api::model::NetworkId::short`].
const SHORT_ID: usize = 12;

/// The spaces between two columns.
const GAP: usize = 3;

/// Indented JSON with a final newline.
pub(crate) fn json(value: &impl Serialize) -> io::Result<String> {
    let mut text = serde_json::to_string_pretty(value)?;
    text.push('\n');
    Ok(text)
}

/// Formats rows as a table, as JSON, or as a list of ids.
pub(crate) fn listing<T: Serialize, const N: usize>(
    rows: &[T],
    list: ListArgs,
    titles: [&str; N],
    id: impl Fn(&T) -> String,
    cells: impl Fn(&T, String) -> [String; N],
) -> io::Result<String> {
    let shown_id = |row: &T| {
        let mut id = id(row);
        if !list.no_trunc {
            id.truncate(SHORT_ID);
        }
        id
    };
    if list.quiet {
        return Ok(rows.iter().map(|row| shown_id(row) + "\n").collect());
    }
    match list.format {
        ListFormat::Json => json(&rows),
        ListFormat::Table => Ok(table(titles, rows.iter().map(|row| cells(row, shown_id(row))))),
    }
}

/// Formats a table in the style of Docker: left-aligned columns with titles in capitals. The lines have no trailing spaces.
pub(crate) fn table<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut lines = vec![titles.map(str::to_owned)];
    lines.extend(rows);
    let mut widths = [0; N];
    for line in &lines {
        for (width, cell) in widths.iter_mut().zip(line) {
            *width = cell.chars().count().max(*width);
        }
    }
    lines.iter().map(|line| row(line, &widths)).collect()
}

fn row(cells: &[String], widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        line.push_str(&format!("{cell:<padded$}", padded = width + GAP));
    }
    line.truncate(line.trim_end().len());
    line.push('\n');
    line
}

/// A title, and indented lines below it.
pub(crate) fn list(title: &str, lines: &[String]) -> String {
    format!("{title}:\n  {}\n", lines.join("\n  "))
}

pub(crate) fn warn(warnings: &[String], progress: &mut dyn Write) -> Result<(), Error> {
    for warning in warnings {
        writeln!(progress, "warning: {warning}")?;
    }
    Ok(())
}

/// A line that says what to do.
pub(crate) fn hint(text: &str) -> String {
    format!("hint: {}\n", printable(text))
}

/// Replaces the control characters in a text that another node or a container has written.
pub(crate) fn printable(text: &str) -> String {
    text.chars()
        .map(|letter| if letter.is_control() { char::REPLACEMENT_CHARACTER } else { letter })
        .collect()
}
