//! `overlayctl trace` and `overlayctl monitor`

use std::collections::BTreeSet;
use std::io::{self, Write};

use overlay_api::{ApiError, ErrorCode, Event, EventKind, EventQuery, Trace, TraceQuery, TraceVerdict};

use crate::args::{MonitorArgs, MonitorFormat, StatusFormat, TraceArgs};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn trace(client: &Client, args: &TraceArgs, out: &mut dyn Write) -> Result<(), Error> {
    let trace: Trace =
        client.post(&["trace"], &TraceQuery { from: args.from.clone(), to: args.to.clone() })?;
    let text = match args.format {
        StatusFormat::Text => render::trace(&trace),
        StatusFormat::Json => render::json(&trace)?,
    };
    out.write_all(text.as_bytes())?;
    // The output has the reason.
    if trace.verdict == TraceVerdict::Ok { Ok(()) } else { Err(Error::Several(Vec::new())) }
}

pub(super) fn monitor(
    client: &Client,
    args: &MonitorArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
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
        let error =
            ApiError::new(ErrorCode::Invalid, "the agent keeps only changes, and no past packets or queries");
        return Err(error
            .hint("leave out --since to see them as they happen; `overlayctl status` counts past drops")
            .into());
    }
    let mut explained = BTreeSet::new();
    client.post_lines(&["events"], &query, |event: Event| {
        if event.kind == EventKind::Notice {
            return Ok(progress.write_all(render::event(&event).as_bytes())?);
        }
        match args.format {
            MonitorFormat::Json => {
                writeln!(out, "{}", serde_json::to_string(&event).map_err(io::Error::from)?)?;
            }
            MonitorFormat::Text => out.write_all(render::event(&event).as_bytes())?,
        }
        if args.format == MonitorFormat::Text
            && let Some(meaning) = event.meaning.filter(|_| explained.insert(event.reason))
        {
            progress.write_all(render::hint(&meaning).as_bytes())?;
        }
        Ok(out.flush()?)
    })?;
    if query.follow {
        let error = ApiError::new(ErrorCode::Unavailable, "overlayd has stopped");
        return Err(error.hint("run the command again when it is back").into());
    }
    Ok(())
}
