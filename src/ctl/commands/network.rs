//! `overlayctl network …`

use std::io::Write;

use overlay_api::former::NetworkBody;
use overlay_api::model::{Name, Network, NetworkOptions};
use overlay_api::{ApiError, ErrorCode, NetworkCreate, NetworkDetail};
use overlay_core::containers::stack::RESERVED_NETWORKS;
use overlay_core::services::manifest;

use super::existing::create_or_find;
use super::{encryption, for_each};
use crate::args::{CreateArgs, ListArgs, NetworkInspectArgs, NetworkOption, NewFormat, RmArgs};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn create(
    client: &Client,
    args: &CreateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if args.ipv6 && !args.subnets.iter().any(|net| net.addr().is_ipv6()) {
        let error = ApiError::new(ErrorCode::Invalid, "--ipv6 needs an IPv6 subnet");
        return Err(error.hint("add one, such as --subnet fd00:1::/64").into());
    }
    let mut options = NetworkOptions {
        internal: args.internal,
        metadata: args.metadata,
        allow_overlap: args.allow_overlap,
        constraints: args.constraints.iter().cloned().collect(),
        ..NetworkOptions::default()
    };
    for option in args.options() {
        match option {
            NetworkOption::Mtu(bytes) => options.mtu = Some(bytes),
            NetworkOption::Encrypted(true) => encryption::check_is_on(client)?,
            NetworkOption::Encrypted(false) => {}
        }
    }
    let request = NetworkCreate {
        name: args.name.clone(),
        subnets: args.subnets.clone(),
        gateways: args.gateways.clone(),
        options,
        labels: args.labels.iter().cloned().collect(),
    };
    let find = || {
        let found = client.get::<Vec<Network>>(&["networks"])?.into_iter().find(|it| it.name == args.name);
        found.map(|network| Ok(manifest::check_network(&network, &request).map(|()| network)?)).transpose()
    };
    let network = create_or_find(args.if_not_exists, || client.post(&["networks"], &request), find)?
        .report(&format!("the network {} exists already", args.name), progress)?;
    warn_if_reserved(&args.name, progress)?;
    let text = match args.format() {
        NewFormat::Id => format!("{}\n", network.id),
        NewFormat::Json => render::json(&NetworkBody::from(network))?,
    };
    Ok(out.write_all(text.as_bytes())?)
}

pub(super) fn warn_if_reserved(name: &Name, progress: &mut dyn Write) -> Result<(), Error> {
    if RESERVED_NETWORKS.contains(&name.as_str()) {
        writeln!(
            progress,
            "warning: Docker reserves the name {name}, so its containers cannot use this network\n\
             hint: for them, remove it with `overlayctl network rm {name}`, and choose another name"
        )?;
    }
    Ok(())
}

pub(super) fn ls(client: &Client, list: ListArgs, out: &mut dyn Write) -> Result<(), Error> {
    let networks: Vec<Network> = client.get(&["networks"])?;
    Ok(out.write_all(render::networks(&networks, list)?.as_bytes())?)
}

pub(super) fn inspect(client: &Client, args: &NetworkInspectArgs, out: &mut dyn Write) -> Result<(), Error> {
    let (networks, result) =
        for_each(&args.networks, |network| client.get::<NetworkDetail>(&["networks", network]));
    out.write_all(render::json(&networks)?.as_bytes())?;
    result
}

pub(super) fn rm(client: &Client, args: &RmArgs, out: &mut dyn Write) -> Result<(), Error> {
    let (_, result) = for_each(&args.networks, |network| {
        client.delete::<Network>(&["networks", network])?;
        Ok(writeln!(out, "{network}")?)
    });
    result
}
