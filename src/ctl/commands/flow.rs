//! `overlayctl flow …`

use std::io::Write;

use overlay_api::former::ProtocolFilter;
use overlay_api::{FlowFlush, FlowList, FlowQuery, FlowsFlushed};

use crate::args::{FlowFlushArgs, FlowLsArgs};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn ls(
    client: &Client,
    args: &FlowLsArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let request = FlowQuery {
        service: args.service.clone(),
        backend: args.backend.clone(),
        protocol: args.protocol.and_then(ProtocolFilter::in_flow_table),
        limit: args.limit,
    };
    let FlowList { flows, total } = client.post(&["flows"], &request)?;
    // The request has still checked the other filters. An agent of 98b5dfd would refuse this one.
    if args.protocol == Some(ProtocolFilter::Icmp) {
        writeln!(progress, "warning: the flow table holds no ICMP flows; see `conntrack -L -p icmp`")?;
        return Ok(out.write_all(render::flows(&[], args.format)?.as_bytes())?);
    }
    out.write_all(render::flows(&flows, args.format)?.as_bytes())?;
    if flows.len() < total {
        let shown = flows.len();
        writeln!(
            progress,
            "{shown} of {total} flows shown, the most recent first; filter them with --service or --protocol, or set a higher --limit"
        )?;
    }
    Ok(())
}

pub(super) fn flush(client: &Client, args: &FlowFlushArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = FlowFlush { all: args.all, service: args.service.clone(), backend: args.backend.clone() };
    let FlowsFlushed { flows } = client.post(&["flows", "flush"], &request)?;
    Ok(writeln!(out, "{flows}")?)
}
