//! The commands. There is one file for each noun, such as `network`, or verb, such as `status`. A command sends
//! requests to the agent, and writes the output.

mod capture;
mod cluster;
mod completion;
mod confirm;
mod convert_stack;
mod dashboard;
mod doctor;
mod encryption;
mod endpoint;
mod enter;
mod existing;
mod flow;
mod input;
mod manifest;
mod network;
mod node;
mod service;
mod stats;
mod status;
mod subprocess;
mod support;
mod trace;

use std::io::Write;

use overlay_api::model::Role;

use crate::args::{
    CaCommand, Cli, ClusterCommand, Command, EndpointCommand, FlowCommand, KeyCommand, NetworkCommand,
    NodeCommand, ServiceCommand,
};
use crate::client::Client;
use crate::error::Error;

/// Runs a command. It writes the result to `out`, and warnings and progress messages to `progress`.
///
/// # Errors
/// The command fails, completely or for some of its arguments.
pub(crate) fn run(cli: &Cli, out: &mut dyn Write, progress: &mut dyn Write) -> Result<(), Error> {
    let client = Client::new(&cli.socket);
    let result = dispatch(&client, &cli.command, out, progress);
    warn(&client.warnings(), progress)?;
    result
}

fn dispatch(
    client: &Client,
    command: &Command,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    match command {
        Command::Cluster(ClusterCommand::Init(args)) => cluster::init(client, args, out, progress),
        Command::Cluster(ClusterCommand::Join(args)) => cluster::join(client, args, out, progress),
        Command::Cluster(ClusterCommand::JoinToken(args)) => cluster::join_token(client, args, out),
        Command::Cluster(ClusterCommand::Leave(args)) => cluster::leave(client, args, out),
        Command::Cluster(ClusterCommand::Ca(CaCommand::Rotate(args))) => {
            cluster::rotate(client, "ca", *args, out, progress)
        }
        Command::Cluster(ClusterCommand::Key(KeyCommand::Rotate(args))) => {
            cluster::rotate(client, "key", *args, out, progress)
        }
        Command::Cluster(ClusterCommand::Encryption(args)) => encryption::change(client, args, out, progress),
        Command::Cluster(ClusterCommand::Backup(args)) => cluster::backup(client, args, out),
        Command::Cluster(ClusterCommand::SetAddress(args)) => cluster::set_address(client, args, out),
        Command::Cluster(ClusterCommand::Update(args)) => cluster::update(client, args, out),
        Command::Cluster(ClusterCommand::Restore(args)) => cluster::restore(client, args, out),
        Command::Node(NodeCommand::Ls(args)) => node::ls(client, *args, out),
        Command::Node(NodeCommand::Inspect(args)) => node::inspect(client, args, out),
        Command::Node(NodeCommand::Update(args)) => node::update(client, args, out, progress),
        Command::Node(NodeCommand::PrepareShutdown) => node::prepare_shutdown(client, out, progress),
        Command::Node(NodeCommand::RotateKey) => encryption::rotate_key(client, out),
        Command::Node(NodeCommand::Promote(args)) => node::set_role(client, args, Role::Manager, out),
        Command::Node(NodeCommand::Demote(args)) => node::set_role(client, args, Role::Worker, out),
        Command::Node(NodeCommand::Rm(args)) => node::rm(client, args, out),
        Command::Service(ServiceCommand::Create(args)) => service::create(client, args, out, progress),
        Command::Service(ServiceCommand::Ls(args)) => service::ls(client, *args, out),
        Command::Service(ServiceCommand::Ps(args)) => service::ps(client, args, out),
        Command::Service(ServiceCommand::Stats(args)) => stats::stats(client, args, out, progress),
        Command::Service(ServiceCommand::Inspect(args)) => service::inspect(client, args, out),
        Command::Service(ServiceCommand::Update(args)) => service::update(client, args, out, progress),
        Command::Service(ServiceCommand::Rm(args)) => service::rm(client, args, out),
        Command::Service(ServiceCommand::Drain(args)) => service::drain(client, args, out, progress),
        Command::Network(NetworkCommand::Create(args)) => network::create(client, args, out, progress),
        Command::Network(NetworkCommand::Ls(args)) => network::ls(client, *args, out),
        Command::Network(NetworkCommand::Inspect(args)) => network::inspect(client, args, out),
        Command::Network(NetworkCommand::Rm(args)) => network::rm(client, args, out),
        Command::Endpoint(EndpointCommand::Attach(args)) => endpoint::attach(client, args, out, progress),
        Command::Endpoint(EndpointCommand::Detach(args)) => endpoint::detach(client, args, out, progress),
        Command::Endpoint(EndpointCommand::Ls(args)) => endpoint::ls(client, args, out),
        Command::Endpoint(EndpointCommand::Inspect(args)) => endpoint::inspect(client, args, out),
        Command::Flow(FlowCommand::Ls(args)) => flow::ls(client, args, out, progress),
        Command::Flow(FlowCommand::Flush(args)) => flow::flush(client, args, out),
        Command::Status(args) => status::status(client, args, out, progress),
        Command::Capture(args) => capture::capture(client, args, out, progress),
        Command::Support(args) => support::support(client.socket(), args, out, progress),
        Command::Doctor(args) => doctor::doctor(client, args, out),
        Command::Dashboard(args) => dashboard::dashboard(client, args, out, progress),
        Command::Trace(args) => trace::trace(client, args, out),
        Command::Monitor(args) => trace::monitor(client, args, out, progress),
        Command::Apply(args) => manifest::apply(client, args, out, progress),
        Command::Export(args) => manifest::export(client, args, out),
        Command::ConvertStack(args) => convert_stack::convert_stack(args, out, progress),
        Command::Completion(args) => completion::completion(args, out),
    }
}

fn warn(warnings: &[String], progress: &mut dyn Write) -> Result<(), Error> {
    for warning in warnings {
        writeln!(progress, "warning: {warning}")?;
    }
    Ok(())
}

/// Calls `request` for each of `references`, and collects the results. If the agent returns an error for one reference,
/// this continues with the next. Any other error, for example a lost connection, would affect all of them, so it ends
/// the loop.
fn for_each<T>(
    references: &[String],
    mut request: impl FnMut(&str) -> Result<T, Error>,
) -> (Vec<T>, Result<(), Error>) {
    let mut results = Vec::new();
    let mut failed = Vec::new();
    for reference in references {
        match request(reference) {
            Ok(result) => results.push(result),
            Err(error) => {
                let can_continue = matches!(error, Error::Api(_));
                failed.push(error);
                if !can_continue {
                    break;
                }
            }
        }
    }
    (results, if failed.is_empty() { Ok(()) } else { Err(Error::Several(failed)) })
}
