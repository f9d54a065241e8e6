//! The plugin for the Container Network Interface (CNI): containerd, nerdctl, Nomad and Podman 4 use it.
//!
//! A runtime gives the command and the container in environment variables, and the network's configuration on stdin. The
//! plugin prints its result, or an error, as JSON (<https://www.cni.dev/docs/spec/>).

mod check;
mod config;
mod failure;
mod pods;
mod request;
mod result;
#[cfg(test)]
mod tests;

use std::env;
use std::io::{self, Read as _};
use std::process::ExitCode;

use overlay_api::{EndpointRow, ErrorCode, routes};
use overlay_core::config::SizeLimit;
use overlay_core::containers::cni_chain::VERSIONS;
use serde_json::{Value, json};

use super::{ContainerInterface, attach, detach};
use crate::client::Client;
use crate::error::Error;
use config::{Config, Header};
use failure::{Code, Failure};
use pods::Pod;
use request::Container;

/// The name with which the labels of this plugin's endpoints start.
const PLUGIN: &str = "cni";

/// Looks up an environment variable.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Executes one command of a runtime.
pub(super) fn run() -> ExitCode {
    let mut input = String::new();
    let outcome = SizeLimit::PLUGIN_INPUT
        .guard(io::stdin())
        .read_to_string(&mut input)
        .map_err(|error| {
            Failure::new(Code::Io, format!("cannot read the configuration from stdin: {error}"))
                .hint("check the network's file in /etc/cni/net.d; it must be JSON in UTF-8")
        })
        .and_then(|_| execute(&|name| env::var(name).ok(), &input));
    let (answer, code) = match outcome {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(failure) => (Some(failure.to_json()), ExitCode::FAILURE),
    };
    if let Some(mut answer) = answer {
        answer["cniVersion"] = version_of(&input).into();
        println!("{answer}");
    }
    code
}

/// The version in which the runtime expects the answer.
fn version_of(input: &str) -> String {
    let config: Value = serde_json::from_str(input).unwrap_or_default();
    config["cniVersion"].as_str().or(VERSIONS.last().copied()).unwrap_or_default().to_owned()
}

/// Executes one command, and returns what the specification wants on stdout, if anything.
fn execute(variables: Variables<'_>, input: &str) -> Result<Option<Value>, Failure> {
    let command = variables("CNI_COMMAND").ok_or_else(|| {
        Failure::new(Code::Environment, "CNI_COMMAND is not set")
            .hint("container runtimes call this program; `overlayctl` is the tool for people")
    })?;
    if command == "VERSION" {
        return Ok(Some(json!({ "supportedVersions": VERSIONS })));
    }
    let header = Header::parse(input)?;
    if let Some(namespaces) = &header.pod_namespaces {
        return execute_for_pod(&command, &header, namespaces, variables, input);
    }
    let client = header.client();
    let (config, container) = (|| Config::parse(input), || Container::from_variables(variables));
    match command.as_str() {
        "ADD" => add(&client, &config()?, &container()?).map(Some),
        "DEL" => del(&client, &header, &container()?).map(|()| None),
        "CHECK" => check(&client, &config()?, &container()?).map(|()| None),
        "STATUS" => status(&client, &config()?).map(|()| None),
        "GC" => collect_garbage(&client, &config()?).map(|()| None),
        _ => Err(unknown_command(&command)),
    }
}

/// Executes one command after the plugins of a pod network. Only the pods that opt in depend on the agent.
fn execute_for_pod(
    command: &str,
    header: &Header,
    namespaces: &[String],
    variables: Variables<'_>,
    input: &str,
) -> Result<Option<Value>, Failure> {
    let client = header.client();
    let pod = Pod::parse(input)?;
    let container = || Container::from_variables(variables);
    let outcome = match command {
        // A failure would make the whole node unready.
        "STATUS" => Ok(()),
        "GC" => collect_garbage(&client, &Config::parse(input)?).or_else(pods::ignore_absent_agent),
        "ADD" | "CHECK" | "DEL" if !pod.opts_in() => Ok(()),
        "ADD" => add(&client, &pod.config(&container()?, namespaces)?, &container()?).map(drop),
        "CHECK" => {
            let mut config = pod.config(&container()?, namespaces)?;
            config.prev_result = None;
            check(&client, &config, &container()?)
        }
        "DEL" if pod.config(&container()?, namespaces).is_ok() => del(&client, header, &container()?),
        // The pod was refused, or its namespace has lost the permission since.
        "DEL" => del(&client, header, &container()?).or_else(pods::ignore_absent_agent),
        _ => Err(unknown_command(command)),
    };
    outcome.map_err(pods::with_hint_for_kubernetes)?;
    // Kubernetes and the other plugins must not take Overlay's addresses for the pod's own.
    Ok((command == "ADD").then(|| pod.previous_result()))
}

fn unknown_command(command: &str) -> Failure {
    Failure::new(Code::Environment, format!("CNI_COMMAND is {command:?}, which is no command"))
}

fn add(client: &Client, config: &Config, container: &Container) -> Result<Value, Failure> {
    let mut attached = attach(client, request::attach(config, container, container.name())?);
    // A pod of another namespace may have the name. Any other conflict comes up again.
    if let Some(name) = container.qualified_name()
        && matches!(&attached, Err(Error::Api(error)) if error.code == ErrorCode::Conflict)
    {
        attached = attach(client, request::attach(config, container, Some(&name))?);
    }
    Ok(result::with_endpoint(config, container, &attached?))
}

/// Detaches the container's endpoint. A runtime may repeat the command, and may send it after an ADD that it killed.
fn del(client: &Client, header: &Header, container: &Container) -> Result<(), Failure> {
    // The row is missing if the network namespace is gone already.
    find(client, header, container)?.map_or(Ok(()), |row| Ok(detach(client, &row)?))
}

/// Checks that the container still has the endpoint, and the interface that ADD returned.
fn check(client: &Client, config: &Config, container: &Container) -> Result<(), Failure> {
    let broken = |fault: String| {
        let cause = format!("container {} in the network {}: {fault}", container.id, config.network());
        Failure::new(Code::Other, cause).hint("start the container again")
    };
    let row = find(client, &config.header, container)?.filter(|row| !row.is_missing());
    let row = row.ok_or_else(|| broken("it is not attached".to_owned()))?;
    let interface = client.call(routes::ENDPOINT_INTERFACE.request(&row.endpoint.id.to_string()))?;
    check::fault(&row, &interface, config.prev_result.as_ref()).map(broken).map_or(Ok(()), Err)
}

fn find(client: &Client, header: &Header, container: &Container) -> Result<Option<EndpointRow>, Failure> {
    Ok(container.interface(header).endpoints(client)?.into_iter().next())
}

/// Checks that ADD can succeed.
fn status(client: &Client, config: &Config) -> Result<(), Failure> {
    let status =
        client.call(routes::STATUS.request()).map_err(|error| Failure::from(error).code(Code::CannotAdd))?;
    if status.node.is_none() {
        return Err(Failure::new(Code::CannotAdd, "this node is in no cluster")
            .hint("run `overlayctl cluster init` or `overlayctl cluster join`"));
    }
    client
        .call(routes::INSPECT_NETWORK.request(config.network()))
        .map_err(|error| Failure::from(error).code(Code::CannotAdd))?;
    if status.underlay.is_none() {
        let cause = format!("containers cannot reach other nodes: {}", status.waiting_for.join("; "));
        return Err(Failure::new(Code::Disconnected, cause).hint("`overlayctl status` says more"));
    }
    Ok(())
}

/// Detaches the endpoints of all containers that the runtime does not know any more.
fn collect_garbage(client: &Client, config: &Config) -> Result<(), Failure> {
    for row in client.call(routes::LIST_LOCAL_ENDPOINTS.request())? {
        if let Some(interface) = ContainerInterface::of(PLUGIN, &row)
            && interface.network == config.header.name
            && !config.is_valid(&interface.container, &interface.ifname)?
        {
            detach(client, &row)?;
        }
    }
    Ok(())
}
