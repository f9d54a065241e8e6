//! `overlayctl network expose` and `unexpose`.

use std::io::{self, Write};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use ipnet::IpNet;
use overlay_api::text::list;
use overlay_api::{Exposure, NetworkExpose, routes};

use crate::client::Client;
use crate::commands::for_each;
use crate::error::Error;
use crate::output::{StatusFormat, json};
use crate::parse;

#[derive(Debug, Args)]
#[command(after_help = EXPOSE_EXAMPLES)]
pub(crate) struct ExposeArgs {
    /// Network: a name, an id, or an id prefix
    #[arg(value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    network: String,
    /// Other machines that may enter the network through this host: addresses and subnets, separated by commas [default: none]
    #[arg(long, value_name = "SUBNETS", value_delimiter = ',', value_parser = parse::admitted)]
    allow_from: Vec<IpNet>,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const EXPOSE_EXAMPLES: &str = "\
Examples:
  overlayctl network expose shop
  overlayctl network expose shop --allow-from 192.168.1.0/24";

pub(super) fn expose(client: &Client, args: &ExposeArgs, out: &mut dyn Write) -> Result<(), Error> {
    let mut request = NetworkExpose::default();
    request.allow_from.extend(&args.allow_from);
    let exposure = client.call(routes::EXPOSE_NETWORK.request(&args.network, &request))?;
    match args.format {
        StatusFormat::Json => out.write_all(json(&exposure)?.as_bytes())?,
        StatusFormat::Text => describe(&exposure, &args.allow_from, out)?,
    }
    Ok(())
}

fn describe(exposure: &Exposure, allowed: &[IpNet], out: &mut dyn Write) -> io::Result<()> {
    let Exposure { interface, addresses, subnets, domain, resolver, names_missing, via, .. } = exposure;
    writeln!(out, "This host reaches {} as {}, on {interface}.", list(subnets, 2), list(addresses, 2))?;
    match names_missing {
        None => writeln!(out, "Its programs find the names as NAME.{domain}.")?,
        Some(cause) => writeln!(out, "Its programs do not find the names yet: {cause}.")?,
    }
    if !allowed.is_empty() {
        writeln!(
            out,
            "\nThe machines in {} need a route, or their router does:",
            list(allowed, allowed.len())
        )?;
        for subnet in subnets {
            let is_of_family = |ip: std::net::IpAddr| ip.is_ipv4() == subnet.addr().is_ipv4();
            if allowed.iter().any(|net| is_of_family(net.addr())) {
                let host = via
                    .iter()
                    .find(|ip| is_of_family(**ip))
                    .map_or("THIS_HOST".to_owned(), ToString::to_string);
                writeln!(out, "  ip route add {subnet} via {host}")?;
            }
        }
    }
    if let Some(resolver) = resolver.filter(|_| !allowed.is_empty() || names_missing.is_some()) {
        writeln!(out, "\nFor names as NAME.{domain}, let the resolver forward that domain to {resolver}:")?;
        writeln!(out, "  dnsmasq:  server=/{domain}/{resolver}")?;
        writeln!(out, "  Unbound:  forward-zone: name: {domain} forward-addr: {resolver}")?;
    }
    Ok(())
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  overlayctl network unexpose shop")]
pub(crate) struct UnexposeArgs {
    /// Network: a name, an id, or an id prefix
    #[arg(required = true, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    networks: Vec<String>,
}

pub(super) fn unexpose(client: &Client, args: &UnexposeArgs, out: &mut dyn Write) -> Result<(), Error> {
    let unexpose =
        |network: &str| Ok(writeln!(out, "{}", client.call(routes::UNEXPOSE_NETWORK.request(network))?)?);
    for_each(&args.networks, unexpose).1
}
