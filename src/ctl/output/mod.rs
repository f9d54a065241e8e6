//! The forms of output that all commands share: the flags that choose one, JSON, tables, and warnings.

mod table;
pub(crate) mod terminal;

use std::io::{self, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use overlay_api::model::Seconds;
use serde::Serialize;

pub(crate) use self::table::Columns;
use crate::error::Error;

/// Where a command writes.
pub(crate) struct Console<'a> {
    /// Gets the result, which scripts read.
    pub(crate) out: &'a mut dyn Write,
    /// Gets warnings and progress messages.
    pub(crate) progress: &'a mut dyn Write,
}

impl Console<'_> {
    pub(crate) fn print(&mut self, result: &str) -> Result<(), Error> {
        Ok(self.out.write_all(result.as_bytes())?)
    }

    pub(crate) fn warn(&mut self, warnings: &[String]) -> Result<(), Error> {
        warn(warnings, self.progress)
    }
}

/// The output options of commands that list objects.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct ListArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t, conflicts_with = "quiet")]
    pub(crate) format: ListFormat,
    /// Print only ids
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Do not shorten ids, and do not fit the table to the terminal
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

impl ListArgs {
    pub(crate) fn table_args(self) -> TableArgs {
        TableArgs { format: self.format, no_trunc: self.no_trunc }
    }
}

/// The output options of lists whose rows have no ids.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct TableArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: ListFormat,
    /// Do not fit the table to the terminal
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

impl TableArgs {
    /// Formats rows as JSON, or as a table of their `cells`.
    pub(crate) fn render<'a, T: Serialize, const N: usize>(
        self,
        rows: &[T],
        columns: impl Into<Columns<'a, N>>,
        cells: impl Fn(&T) -> [String; N],
    ) -> io::Result<String> {
        match self.format {
            ListFormat::Json => json(&rows),
            ListFormat::Table => Ok(self.table(columns, rows.iter().map(cells))),
        }
    }

    /// Formats a table, which fits the terminal unless the user has asked for all of it.
    pub(crate) fn table<'a, const N: usize>(
        self,
        columns: impl Into<Columns<'a, N>>,
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> String {
        let width = terminal::size().filter(|_| !self.no_trunc).map(|size| size.columns);
        table::format(&columns.into(), rows, width)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    /// Table for humans
    #[default]
    Table,
    /// JSON array for programs
    Json,
}

/// The output of commands that create an object.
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

impl StatusFormat {
    /// Formats a result as JSON, or as the `text` that describes it.
    pub(crate) fn render(self, result: &impl Serialize, text: impl FnOnce() -> String) -> io::Result<String> {
        match self {
            Self::Text => Ok(text()),
            Self::Json => json(result),
        }
    }
}

/// The length of a shortened id, the same as in [`overlay_api::model::NetworkId::short`].
const SHORT_ID: usize = 12;

/// Indented JSON with a final newline.
pub(crate) fn json(value: &impl Serialize) -> io::Result<String> {
    let mut text = serde_json::to_string_pretty(value)?;
    text.push('\n');
    Ok(text)
}

/// The word that JSON has for a variant of an enum.
pub(crate) fn word(variant: impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

/// How long ago a time in seconds since the Unix epoch was. Seconds matter only at first.
pub(crate) fn ago(time: u64) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let seconds = u32::try_from(now.saturating_sub(time)).unwrap_or(u32::MAX);
    format!("{} ago", Seconds(if seconds > 600 { seconds / 60 * 60 } else { seconds }))
}

/// Formats rows as a table, as JSON, or as a list of ids.
pub(crate) fn listing<'a, T: Serialize, const N: usize>(
    rows: &[T],
    list: ListArgs,
    columns: impl Into<Columns<'a, N>>,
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
    list.table_args().render(rows, columns, |row| cells(row, shown_id(row)))
}

/// Formats a table that fits the terminal.
pub(crate) fn table<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    TableArgs::default().table(titles, rows)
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

/// An amount of data, in kB or MB.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        ..1_000_000 => format!("{} kB", bytes.div_ceil(1000)),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}
