//! `overlayctl monitor`. Other nodes and containers have written parts of its text, so no control character gets through.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat, Utc};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use overlay_api::{Event, EventKind, EventQuery, routes};

use crate::client::Client;
use crate::error::{Error, failure};
use crate::output::{self, Console, printable};
use crate::parse::{self, words};

#[derive(Debug, Args)]
#[command(after_help = MONITOR_EXAMPLES)]
pub(crate) struct MonitorArgs {
    /// Show only events of these kinds; repeat the option, or separate them by commas
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = words::<EventKind>(KINDS))]
    kind: Vec<EventKind>,
    /// Show only events of this endpoint: NAME, NETWORK/NAME or an id
    #[arg(long, value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    endpoint: Option<String>,
    /// Show only events of this service and of its backends
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    /// Show only events in this network
    #[arg(long, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    network: Option<String>,
    /// Show only events on this node
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Show the changes of this past time, such as 10m or 1h, and exit
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    since: Option<Duration>,
    /// Go on after the past changes
    #[arg(short, long)]
    follow: bool,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: MonitorFormat,
}

/// The other kinds always come.
const KINDS: &[&str] = &["drop", "flow", "dns", "change"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum MonitorFormat {
    /// Text for humans
    #[default]
    Text,
    /// One JSON object on each line
    Json,
}

const MONITOR_EXAMPLES: &str = "\
Examples:
  overlayctl monitor --kind drop
  overlayctl monitor --endpoint web1
  overlayctl monitor --since 1h --service db
  overlayctl monitor --kind flow,dns -o json | jq .message";

pub(crate) fn run(client: &Client, args: &MonitorArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let query = EventQuery {
        kinds: args.kind.clone(),
        endpoint: args.endpoint.clone(),
        service: args.service.clone(),
        network: args.network.clone(),
        node: args.node.clone(),
        since_seconds: args.since.map(|time| time.as_secs()),
        follow: args.follow || args.since.is_none(),
    };
    if !query.follow && !args.kind.is_empty() && !args.kind.contains(&EventKind::Change) {
        let hint = "leave out --since to see them as they happen; `overlayctl status` counts past drops";
        return Err(failure("the agent keeps only changes, and no past packets or queries", hint));
    }
    let mut explained = BTreeSet::new();
    client.lines(&routes::EVENTS.request(&query), |event: Event| {
        if event.kind == EventKind::Notice {
            return Ok(console.progress.write_all(line(&event).as_bytes())?);
        }
        match args.format {
            MonitorFormat::Json => {
                writeln!(console.out, "{}", serde_json::to_string(&event).map_err(io::Error::from)?)?;
            }
            MonitorFormat::Text => console.print(&line(&event))?,
        }
        if args.format == MonitorFormat::Text
            && let Some(meaning) = event.meaning.filter(|_| explained.insert(event.reason))
        {
            console.progress.write_all(output::hint(&meaning).as_bytes())?;
        }
        Ok(console.out.flush()?)
    })?;
    if query.follow {
        return Err(client.locate(failure("overlayd has stopped", "run the command again when it is back")));
    }
    Ok(())
}

fn line(event: &Event) -> String {
    let hostname = event.hostname.as_deref().unwrap_or("-");
    let network = match event.networks.as_slice() {
        [network] if event.kind != EventKind::Change => format!("{network}: "),
        _ => String::new(),
    };
    printable(&format!("{}  {:<6}  {hostname}  {network}{}", utc(event.time_ms), event.kind, event.message))
        + "\n"
}

/// The time in the format of RFC 3339.
fn utc(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_whatever_it_contains() {
        let hostile = Event::new(1_709_251_199_999, EventKind::Dns, "a\u{1b}[2J\nb");
        assert_eq!(line(&hostile), "2024-02-29T23:59:59.999Z  dns     -  a\u{fffd}[2J\u{fffd}b\n");
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
        assert!(utc(u64::MAX).ends_with('Z'));
    }
}
