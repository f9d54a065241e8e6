//! `overlayctl trace`. Other nodes and containers have written parts of its text, so no control character gets through.

use std::io::Write;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::{Trace, TraceQuery, TraceStep, TraceVerdict, routes};

use crate::client::Client;
use crate::error::Error;
use crate::output::{self, StatusFormat, printable, table};

#[derive(Debug, Args)]
#[command(after_help = TRACE_EXAMPLES)]
pub(crate) struct TraceArgs {
    /// Sender: an endpoint (NAME, NETWORK/NAME, id or address), a node, or the address of a client outside
    #[arg(value_name = "FROM", value_parser = NonEmptyStringValueParser::new())]
    from: String,
    /// Destination: a name, an address or a node, with ":PORT" for TCP or ":PORT/udp"; ":PORT" alone is a published port
    /// of this node
    #[arg(value_name = "TO[:PORT]", value_parser = NonEmptyStringValueParser::new())]
    to: String,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const TRACE_EXAMPLES: &str = "\
The exit code is 0 if the packet arrives, and 1 if it does not or if that is unknown.

Examples:
  overlayctl trace web1 db:5432
  overlayctl trace web1 dns:53/udp
  overlayctl trace web1 10.0.0.7             without a port, it sends a ping
  overlayctl trace 203.0.113.9 :8080         a client outside, and a published port";

pub(crate) fn run(client: &Client, args: &TraceArgs, out: &mut dyn Write) -> Result<(), Error> {
    let query = TraceQuery { from: args.from.clone(), to: args.to.clone() };
    let whole = client.call(routes::TRACE.request(&query).in_full())?;
    let trace = &whole.trace;
    out.write_all(args.format.render(&whole, || report(trace))?.as_bytes())?;
    // The output has the reason.
    if trace.verdict == TraceVerdict::Ok { Ok(()) } else { Err(Error::Several(Vec::new())) }
}

/// The verdict, then the steps, then what to do.
fn report(Trace { verdict, summary, hint, steps }: &Trace) -> String {
    let row = |TraceStep { stage, verdict, hostname, message, micros }: &TraceStep| {
        let time = micros.map(|micros| format!("{}.{:03} ms", micros / 1000, micros % 1000));
        [
            stage.to_string(),
            word(*verdict).to_owned(),
            printable(hostname),
            time.unwrap_or_default(),
            printable(message),
        ]
    };
    let steps = table(["STEP", "RESULT", "NODE", "TIME", "WHAT HAPPENS"], steps.iter().map(row));
    let hint = hint.as_deref().map(|text| format!("\n{}", output::hint(text))).unwrap_or_default();
    format!("{}: {}\n\n{steps}{hint}", word(*verdict), printable(summary))
}

const fn word(verdict: TraceVerdict) -> &'static str {
    match verdict {
        TraceVerdict::Ok => "ok",
        TraceVerdict::Failed => "FAILED",
        TraceVerdict::Unknown => "unknown",
    }
}
