//! `--watch`: runs a command that only reads again and again.
//!
//! A terminal shows the latest output in place. A pipe gets each new table with an empty line after it, or each new JSON
//! value on one line.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use clap::Args;

use crate::client::Client;
use crate::error::Error;
use crate::output::terminal::{self, Size};
use crate::output::{Console, ListFormat, warn};
use crate::parse;

const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Moves the cursor to the top, and erases the screen from there (ECMA-48: CUP and ED).
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[J";

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WatchArgs {
    /// Keep the output up to date, until Ctrl-C
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Time between two updates
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = parse::seconds, requires = "watch")]
    interval: Duration,
}

/// When an output is printed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    OnChange,
    /// Each output is a measurement, also if it is like the one before. Any error ends the series.
    Always,
}

/// What one run has written.
#[derive(Default, PartialEq, Eq)]
struct Frame {
    /// There is none while the agent does not answer.
    output: Option<String>,
    messages: String,
}

impl WatchArgs {
    pub(crate) fn pause(self) {
        thread::sleep(self.interval.max(MIN_INTERVAL));
    }

    /// Calls `run` once, or with `--watch` again and again. After its first success, an error that may pass,
    /// such as a restart of the agent, is only a warning.
    pub(crate) fn show(
        self,
        client: &Client,
        format: ListFormat,
        repeat: Repeat,
        console: &mut Console<'_>,
        mut run: impl FnMut(&mut Console<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.watch {
            return run(console);
        }
        let mut shown = None;
        loop {
            let (mut output, mut messages) = (Vec::new(), Vec::new());
            let output = match run(&mut Console { out: &mut output, progress: &mut messages }) {
                Ok(()) => Some(String::from_utf8_lossy(&output).into_owned()),
                Err(error) if shown.is_some() && repeat == Repeat::OnChange && error.is_transient() => {
                    warn(&error.causes(), &mut messages).map(|()| None)?
                }
                Err(error) => return Err(error),
            };
            warn(&client.warnings(), &mut messages)?;
            let frame = Frame { output, messages: String::from_utf8_lossy(&messages).into_owned() };
            let before: Frame = shown.unwrap_or_default();
            match terminal::size() {
                Some(size) if frame != before => frame.draw(size, console.out, console.progress)?,
                Some(_) => {}
                None => frame.append(&before, format, repeat, console.out, console.progress)?,
            }
            shown = Some(frame);
            self.pause();
        }
    }
}

impl Frame {
    /// Replaces what the screen shows. If it scrolled, the titles would be gone.
    fn draw(&self, size: Size, out: &mut dyn Write, progress: &mut dyn Write) -> io::Result<()> {
        let height = |line: &str| line.chars().count().div_ceil(size.columns.max(1)).max(1);
        // One line is for the cursor, and one for the count of those that are missing.
        let mut used = 2 + self.messages.lines().map(height).sum::<usize>();
        let (shown, missing): (Vec<_>, Vec<_>) =
            self.output.iter().flat_map(|it| it.lines()).partition(|line| {
                used += height(line);
                used <= size.lines
            });
        let mut text: String =
            [CLEAR_SCREEN].into_iter().chain(shown.iter().flat_map(|it| [it, "\n"])).collect();
        if !missing.is_empty() {
            text += &format!("(and {} more lines)\n", missing.len());
        }
        out.write_all(text.as_bytes())?;
        out.flush()?;
        progress.write_all(self.messages.as_bytes())
    }

    fn append(
        &self,
        before: &Self,
        format: ListFormat,
        repeat: Repeat,
        out: &mut dyn Write,
        progress: &mut dyn Write,
    ) -> io::Result<()> {
        if self.messages != before.messages {
            progress.write_all(self.messages.as_bytes())?;
        }
        let is_due = repeat == Repeat::Always || self.output != before.output;
        match (self.output.as_ref().filter(|_| is_due), format) {
            (None, _) => {}
            (Some(table), ListFormat::Table) => writeln!(out, "{table}")?,
            // No string of JSON has a line break in it.
            (Some(json), ListFormat::Json) => {
                writeln!(out, "{}", String::from_iter(json.lines().map(str::trim)))?;
            }
        }
        out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_screen_keeps_the_first_lines_and_the_messages() {
        let frame =
            Frame { output: Some("TITLE\nwraps twice\nb\nc\n".to_owned()), messages: "oh\n".to_owned() };
        let (mut out, mut progress) = (Vec::new(), Vec::new());
        frame.draw(Size { columns: 8, lines: 6 }, &mut out, &mut progress).unwrap();
        assert_eq!(out, format!("{CLEAR_SCREEN}TITLE\nwraps twice\n(and 2 more lines)\n").as_bytes());
        assert_eq!(progress, b"oh\n");
    }
}
