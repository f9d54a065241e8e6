//! `overlayctl network update`

use std::net::IpAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use overlay_api::model::{Name, SharedAddress};
use overlay_api::text::Hinted;
use overlay_api::{NetworkUpdate, routes};

use crate::client::Client;
use crate::error::Error;
use crate::output::Console;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct UpdateArgs {
    /// Network: a name, an id, or an id prefix
    #[arg(value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    network: String,
    /// Carry broadcasts and multicasts; --multicast=false ends that
    #[arg(long, group = "change", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    multicast: Option<bool>,
    /// Address that the backends of a service may pass among themselves; may be repeated
    #[arg(long, group = "change", value_name = "IP=SERVICE")]
    shared_address_add: Vec<SharedAddress>,
    /// Address that is no longer shared; may be repeated
    #[arg(long, group = "change", value_name = "IP")]
    shared_address_rm: Vec<IpAddr>,
}

pub(super) const EXAMPLES: &str = "\
Examples:
  overlayctl network update mynet --multicast
  overlayctl network update mynet --shared-address-add 10.7.0.250=lb";

pub(super) fn run(client: &Client, args: &UpdateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut update = NetworkUpdate::default();
    update.multicast = args.multicast;
    update.shared_addresses_add.extend(
        args.shared_address_add.iter().cloned().map(|SharedAddress(address, service)| (address, service)),
    );
    update.shared_addresses_rm.extend(&args.shared_address_rm);
    let network = client.call(routes::UPDATE_NETWORK.request(&args.network, &update))?;
    if !args.shared_address_add.is_empty() {
        let services = client.call(routes::LIST_SERVICES.request())?;
        let is_known = |name: &Name| {
            services.iter().any(|it| it.service.name == *name && it.service.networks.contains(&network.id))
        };
        for SharedAddress(address, name) in args.shared_address_add.iter().filter(|it| !is_known(&it.1)) {
            let cause = format!("{} has no service {name} so far, so nobody can use {address}", network.name);
            writeln!(
                console.progress,
                "warning: {:#}",
                Hinted::new(cause, "`overlayctl service ls` lists the services")
            )?;
        }
    }
    Ok(writeln!(console.out, "{}", network.name)?)
}
