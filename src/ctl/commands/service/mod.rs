//! `overlayctl service …`

mod connections;
pub(super) mod lists;
mod options;
pub(super) mod stats;

use std::collections::BTreeSet;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::former::ServiceBody;
use overlay_api::model::Weights;
use overlay_api::model::{Constraint, Name, Publish, ServiceOptions};
use overlay_api::{BackendUpdate, ServiceChanged, ServiceCreate, ServiceUpdate, Unpublish, routes};
use overlay_core::cluster::model::Service;
use overlay_core::cluster::upgrade::options::{label_change, label_options};
use overlay_core::services::manifest;
use overlay_core::services::weights;

use self::options::OptionArgs;
use super::existing::{create_or_find, objects};
use super::wait::{WaitArgs, wait_for_nodes};
use super::{remove_each, warn_of_ignored};
use crate::client::Client;
use crate::error::{Error, failure};
use crate::list::{InspectArgs, LsArgs};
use crate::output::{Console, NewFormat, json};
use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a service
    ///
    /// Prints the service's id. The backends of a service are the endpoints that you attach with "--service NAME".
    /// Clients can connect to a published port on every node, even on nodes without a backend.
    #[command(after_help = CREATE_EXAMPLES)]
    Create(ServiceCreateArgs),
    /// List services
    ///
    /// BACKENDS shows how many backends accept new flows, and how many there are in total.
    #[command(visible_alias = "list", after_help = lists::LS_EXAMPLES)]
    Ls(LsArgs<lists::ServiceInNetworks>),
    /// List the backends of a service
    #[command(after_help = lists::PS_EXAMPLES)]
    Ps(lists::PsArgs),
    /// Show the traffic and the dropped packets of services, from all nodes
    ///
    /// The numbers cover what clients sent. The node that selects the backend counts: the node that an outside client
    /// connects to, or the client endpoint's own node. It starts to count when it learns about the backend.
    ///
    /// The second table shows what has become of attempts to open TCP connections: at each backend, at each node's published
    /// ports, and on each node's way to the outside. These count from the start of each agent.
    #[command(after_help = stats::STATS_EXAMPLES)]
    Stats(stats::StatsArgs),
    /// Show the details of services, as a JSON array
    #[command(after_help = lists::INSPECT_EXAMPLES)]
    Inspect(InspectArgs<lists::ServiceInNetworks>),
    /// Change a service, which keeps its id and its virtual addresses
    ///
    /// Settings that you do not give stay unchanged. Existing flows continue, unless --allow-from now excludes their client.
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(ServiceUpdateArgs),
    /// Remove services
    ///
    /// The endpoints stay attached. They become backends again if you create a service with the same name. Prints each
    /// service that was removed. If one service cannot be removed, the command continues with the others.
    #[command(visible_alias = "remove", after_help = RM_EXAMPLES)]
    Rm {
        /// Service: a name, an id, or an id prefix
        #[arg(required = true, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
        services: Vec<String>,
    },
    /// Send no new flows to a backend, and end the existing ones after a grace period
    ///
    /// The service's option "--stop-grace-period" sets the grace period. After it, remaining TCP connections are reset,
    /// and UDP packets go to another backend. The backend stays attached.
    #[command(after_help = DRAIN_EXAMPLES)]
    Drain(DrainArgs),
}

pub(crate) fn run(client: &Client, command: &ServiceCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match command {
        ServiceCommand::Create(args) => create(client, args, console),
        ServiceCommand::Ls(args) => lists::ls(client, args, console.out, console.progress),
        ServiceCommand::Ps(args) => lists::ps(client, args, console),
        ServiceCommand::Stats(args) => stats::run(client, args, console),
        ServiceCommand::Inspect(args) => args.show(client, console),
        ServiceCommand::Update(args) => update(client, args, console),
        ServiceCommand::Rm { services } => remove_each(client, routes::REMOVE_SERVICE, services, console.out),
        ServiceCommand::Drain(args) => drain(client, args, console),
    }
}

#[derive(Debug, Args)]
pub(crate) struct ServiceCreateArgs {
    /// Name of the service: letters, digits, "_", "." and "-"
    #[arg(required_unless_present = "named")]
    name: Option<Name>,
    /// The same as NAME, as in Docker
    #[arg(long = "name", value_name = "NAME", conflicts_with = "name")]
    named: Option<Name>,
    /// Network that the service is in, by name or id; may be repeated
    #[arg(long = "network", value_name = "NETWORK", required = true, value_parser = NonEmptyStringValueParser::new())]
    networks: Vec<String>,
    /// Port to publish, as PUBLISHED:TARGET[/PROTOCOL] or as
    /// published=PORT,target=PORT,protocol=tcp|udp,mode=ingress|host; a port can also be a range such as 8000-8010; may
    /// be repeated
    #[arg(short, long, value_name = "PORTS")]
    publish: Vec<Publish>,
    #[command(flatten)]
    options: OptionArgs,
    /// Condition that the node of a backend must meet: node.labels.KEY, node.role, node.id or node.hostname, then == or !=, and a
    /// value; may be repeated, and all must hold
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    constraints: Vec<Constraint>,
    /// Label for your own use; may be repeated
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    /// Succeed if the service exists already, with these settings
    #[arg(long)]
    if_not_exists: bool,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: NewFormat,
}

impl ServiceCreateArgs {
    fn name(&self) -> Name {
        self.name.clone().or_else(|| self.named.clone()).expect("clap demands one of the two")
    }
}

const CREATE_EXAMPLES: &str = "\
Examples:
  overlayctl service create web --network mynet --publish 8080:80
  overlayctl service create api --network mynet --publish 8081:80 --health http://:80/ready
  overlayctl service create dns --network mynet --publish 53:5353/udp --health dns://:5353
  overlayctl service create web --network mynet --publish published=8080,target=80,mode=host
  overlayctl service create db --network mynet --publish 10.0.0.5:5432:5432 --allow-from 10.0.0.0/8
  overlayctl service create web --network mynet --constraint node.labels.zone==a --prefer nearest
  overlayctl endpoint attach --netns blue --network mynet --name web1 --service web";

fn create(client: &Client, args: &ServiceCreateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let request = ServiceCreate {
        name: args.name(),
        networks: args.networks.clone(),
        publish: args.publish.clone(),
        options: ServiceOptions {
            constraints: args.constraints.iter().cloned().collect(),
            ..ServiceOptions::default().with(args.options.change())
        },
        labels: args.labels.iter().cloned().collect(),
    };
    let mut sent = request.clone();
    label_options(&mut sent.options, &mut sent.labels);
    let find = || {
        let intent = objects(client)?;
        let Some(service) = intent.service_named(&request.name) else { return Ok(None) };
        manifest::check_service(&intent, service, &request)?;
        Ok(Some(ServiceChanged { service: service.clone().into(), warnings: Vec::new() }))
    };
    let ServiceChanged { service, warnings } =
        create_or_find(args.if_not_exists, || client.call(routes::CREATE_SERVICE.request(&sent)), find)?
            .report(&format!("the service {} exists already", request.name), console.progress)?;
    console.warn(&warnings)?;
    let text = match args.format {
        NewFormat::Id => format!("{}\n", service.id),
        NewFormat::Json => json(&ServiceBody::from(service))?,
    };
    console.print(&text)
}

#[derive(Debug, Args)]
pub(crate) struct ServiceUpdateArgs {
    /// Service: a name, an id, or an id prefix
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: String,
    /// Network to add the service to; may be repeated
    #[arg(long, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    network_add: Vec<String>,
    /// Network to remove the service from; may be repeated
    #[arg(long, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
    network_rm: Vec<String>,
    /// Additional port to publish, written as for "service create"; may be repeated
    #[arg(long, value_name = "PORTS")]
    publish_add: Vec<Publish>,
    /// Port or range to stop publishing, as PUBLISHED[/PROTOCOL]; may be repeated
    #[arg(long, value_name = "PORTS")]
    publish_rm: Vec<Unpublish>,
    #[command(flatten)]
    options: OptionArgs,
    /// Constraint to add, written as for "service create"; backends on nodes that do not meet it lose their flows at once; may be
    /// repeated
    #[arg(long = "constraint-add", value_name = "CONSTRAINT")]
    constraints_add: Vec<Constraint>,
    /// Constraint to remove; may be repeated
    #[arg(long = "constraint-rm", value_name = "CONSTRAINT")]
    constraints_rm: Vec<Constraint>,
    /// Label to add or replace; may be repeated
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels_add: Vec<(String, String)>,
    /// Key of a label to remove; may be repeated
    #[arg(long = "label-rm", value_name = "KEY")]
    labels_rm: Vec<String>,
}

const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl service update web --publish-add 8443:443
  overlayctl service update web --publish-rm 8080 --source-ip snat
  overlayctl service update web --bandwidth-out 10mbit --bandwidth-in none
  overlayctl service update api --egress front
  overlayctl service update web --weights blue=0,green=1";

fn update(client: &Client, args: &ServiceUpdateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut request = ServiceUpdate {
        networks_add: args.network_add.clone(),
        networks_rm: args.network_rm.clone(),
        publish_add: args.publish_add.clone(),
        publish_rm: args.publish_rm.clone(),
        options: args.options.change(),
        constraints_add: args.constraints_add.clone(),
        constraints_rm: args.constraints_rm.clone(),
        labels_add: args.labels_add.iter().cloned().collect(),
        labels_rm: args.labels_rm.clone(),
    };
    if let Some(weights) = &args.options.weights {
        check_weights(client, &args.service, weights)?;
    }
    label_change(&mut request.options, &mut request.labels_rm, &mut request.labels_add);
    let changed = client.call(routes::UPDATE_SERVICE.request(&args.service, &request))?;
    console.warn(&changed.warnings)?;
    if !request.constraints_add.is_empty() {
        warn_of_ignored(client, console.progress)?;
    }
    Ok(writeln!(console.out, "{}", args.service)?)
}

/// Refuses a name that no backend has. A switch to such a name could leave no backend with a weight.
fn check_weights(client: &Client, service: &str, weights: &Weights) -> Result<(), Error> {
    let service = Service::from(client.call(routes::INSPECT_SERVICE.request(service))?.service);
    let rows = client.call(routes::LIST_ENDPOINTS.request())?;
    let backends = rows.iter().map(|row| &row.endpoint).filter(|it| service.is_backend(it));
    let known = BTreeSet::from_iter(backends.flat_map(weights::names));
    let Some(name) = weights.0.keys().find(|name| !known.contains(name.as_str())) else { return Ok(()) };
    let hint = match known.is_empty() {
        true => "start the backends first".to_owned(),
        false => format!("choose among {}", overlay_api::text::list(&Vec::from_iter(known), 20)),
    };
    Err(failure(format!("no backend of {} has the name {name}", service.name), hint))
}

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl service rm web";

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Backend: the service's name, a dot, and the endpoint's name or id
    #[arg(value_name = "SERVICE.ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    backend: String,
    /// Send new flows to the backend again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

const DRAIN_EXAMPLES: &str = "\
Examples:
  overlayctl service drain web.web1 --wait && sleep 10 && overlayctl endpoint detach web1
  overlayctl service drain web.web1 --undo";

fn drain(client: &Client, args: &DrainArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let request = BackendUpdate { drained: !args.undo };
    let changed = client.call(routes::UPDATE_BACKEND.request(&args.backend, &request))?;
    wait_for_nodes(client, changed, args.wait, console.progress)?;
    Ok(writeln!(console.out, "{}", args.backend)?)
}
