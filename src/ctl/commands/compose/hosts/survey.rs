//! Asks the hosts what they have of a project.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;

use overlay_api::text::list;
use overlay_api::{NodeStatus, routes};
use overlay_core::containers::docker_ports::HOST_BINDING;
use overlay_core::diagnosis::doctor::FindingKind;
use overlay_deploy::compose::{
    Absence, Access, ComposeContainer, Footprint, HOOK_LABEL, HostSurvey, Inventory, PROJECT_LABEL, Project,
    SERVICE_LABEL, SurveyedHost,
};

use super::watch::LIMITS;
use super::{Host, Logins, places, record};
use crate::error::{Error, failure};
use crate::output::warn;
use crate::steps;

/// The number of hosts that are always asked. In a larger cluster, the others are asked only if the project has something there, or
/// may get it.
const ALWAYS_ASKED: usize = 32;

/// The name of Overlay's driver in Docker.
const DRIVER: &str = "overlayd";

/// A container and its host.
pub(in crate::commands::compose) type Placed = (Arc<Host>, ComposeContainer);

impl Logins<'_> {
    /// Asks the hosts that matter. With `project`, it also asks for all that a plan needs. It fails if a record cannot be read.
    pub(crate) fn survey(&self, name: &str, project: Option<&Project>) -> Result<Vec<SurveyedHost>, Error> {
        let hosts = self.ask_relevant(name, project)?;
        let damage = hosts.iter().find_map(|host| host.record.damage.clone());
        damage.map_or(Ok(hosts), |damage| Err(Error::Step(damage)))
    }

    fn ask_relevant(&self, name: &str, project: Option<&Project>) -> Result<Vec<SurveyedHost>, Error> {
        let mut hosts: Vec<_> =
            self.nodes.iter().map(|node| SurveyedHost::new(name, node.clone(), &self.table)).collect();
        let endpoints = self.host(0)?.call(routes::LIST_ENDPOINTS.request())?;
        let with_containers: BTreeSet<_> = (endpoints.iter())
            .filter_map(|row| Some((row.node, &row.endpoint.container_info.as_ref()?.labels)))
            .filter(|(_, labels)| labels.get(PROJECT_LABEL).is_some_and(|it| it == name))
            .filter_map(|(node, labels)| Some((node, labels.get(SERVICE_LABEL)?)))
            .collect();
        let matters = |index: &usize| {
            let host = &hosts[*index];
            *index < ALWAYS_ASKED
                || !host.footprint.is_empty()
                || host.record.damage.is_some()
                || with_containers.iter().any(|(node, _)| *node == host.node.id)
        };
        let chosen = Vec::from_iter((0..hosts.len()).filter(matters));
        self.ask(name, project, &mut hosts, &chosen);
        // Containers that were started by hand are in no record.
        for host in hosts.iter_mut().filter(|host| host.survey().is_none()) {
            let own = with_containers.iter().filter(|(node, _)| *node == host.node.id);
            host.footprint.services.extend(own.map(|(_, service)| (*service).clone()));
        }
        Ok(hosts)
    }

    /// Asks the hosts for the containers that a project's name stands for. If `up` has deployed none of that name, they are those
    /// of plain Compose.
    pub(crate) fn find(&self, name: &str) -> Result<Vec<SurveyedHost>, Error> {
        let mut hosts = self.ask_relevant(name, None)?;
        let is_recorded = hosts
            .iter()
            .filter_map(|host| host.project(name).footprint)
            .any(|footprint| !footprint.is_empty());
        if !is_recorded && hosts.iter().all(|host| host.containers().is_empty()) {
            hosts.iter_mut().for_each(SurveyedHost::adopt_foreign);
        }
        Ok(hosts)
    }

    /// Warns if no host has anything of a project, since its name may be wrong.
    pub(crate) fn warn_if_unknown(
        &self,
        name: &str,
        hosts: &[SurveyedHost],
        progress: &mut dyn Write,
    ) -> Result<(), Error> {
        if hosts.iter().any(|host| !host.footprint.is_empty() || !host.containers().is_empty()) {
            return Ok(());
        }
        let known = BTreeSet::from_iter(hosts.iter().flat_map(|host| host.projects.projects.keys()));
        let others = if known.is_empty() { "none".to_owned() } else { list(&Vec::from_iter(known), 20) };
        warn(&[format!("the cluster has no project {name}; it has {others}")], progress)
    }

    /// Asks the `chosen` ones of the hosts.
    pub(crate) fn ask(
        &self,
        name: &str,
        project: Option<&Project>,
        hosts: &mut [SurveyedHost],
        chosen: &[usize],
    ) {
        let answers = steps::map(chosen, |index| {
            let host = self.host(*index).map_err(|error| (self.absence(*index), error))?;
            let survey = survey(&host, name, project, hosts[*index].clone())
                .map_err(|error| (self.absence_after_login(*index, &host), error));
            if *index >= ALWAYS_ASKED && survey.as_ref().is_ok_and(|survey| survey.containers().is_empty()) {
                self.log_out(*index);
            }
            survey
        });
        for (index, answer) in chosen.iter().zip(answers) {
            let row = &self.nodes[*index].row;
            match answer {
                Ok(answered) => hosts[*index] = answered,
                Err((why, error)) => {
                    let known =
                        (why == Absence::Docker).then(|| self.without_docker(name, *index, &hosts[*index]));
                    hosts[*index].access = known.flatten().unwrap_or_else(|| Access::Absent {
                        cause: error.to_string(),
                        hint: error.hint().unwrap_or_default(),
                        serves: row.status != NodeStatus::Down || row.answers == Some(true),
                        why,
                    });
                }
            }
        }
    }

    /// What the agent of a host knows in place of Docker, if it too finds that down.
    fn without_docker(&self, name: &str, index: usize, surveyed: &SurveyedHost) -> Option<Access> {
        let host = self.host(index).ok()?;
        let agent = host.agent().with_silence_limit(LIMITS.first_answer);
        let node = agent.call(routes::INSPECT_NODE.request(&surveyed.node.id.to_string())).ok()?;
        node.row.findings.iter().find(|it| FindingKind::DockerDown.is(&it.kind))?;
        let endpoints = agent.call(routes::LIST_LOCAL_ENDPOINTS.request()).ok()?;
        let cause = host.silence().map_or_else(|| "its Docker is down".to_owned(), |it| it.to_string());
        Some(surveyed.without_docker(name, cause, &endpoints))
    }
}

/// Refuses a change of these services, or of all, if it concerns hosts that are up but inaccessible. It names all of them.
pub(in crate::commands::compose) fn check_access(
    hosts: &[SurveyedHost],
    deployed: Option<&Project>,
    services: &[String],
) -> Result<(), Error> {
    let refusals = Vec::from_iter(
        hosts.iter().filter_map(|host| host.access_refusal(deployed, services)).map(Error::Step),
    );
    if refusals.is_empty() { Ok(()) } else { Err(Error::Several(refusals)) }
}

fn survey(
    host: &Host,
    name: &str,
    project: Option<&Project>,
    mut surveyed: SurveyedHost,
) -> Result<SurveyedHost, Error> {
    let deployed = Vec::from_iter(project.iter().flat_map(|it| it.services.keys()).map(String::as_str));
    let containers = host.containers(name, None)?;
    let folder = record::read(host, name, &mut surveyed)?;
    let mut survey = HostSurvey { folder, ..HostSurvey::new(containers, &surveyed.footprint, &deployed) };
    if let Some(project) = project {
        for_plan(host, project, &surveyed.footprint, &mut survey)?;
    }
    surveyed.access = Access::Answered(survey.into());
    project.map_or(Ok(()), |project| places::look_into_images(host, project, &mut surveyed))?;
    Ok(surveyed)
}

/// Adds what a plan needs to a survey that has the containers.
fn for_plan(
    host: &Host,
    project: &Project,
    footprint: &Footprint,
    survey: &mut HostSurvey,
) -> Result<(), Error> {
    let script = r#"
        docker info -f '{"Architecture": {{json .Architecture}}, "Labels": {{json .Labels}}, "ServerVersion": {{json .ServerVersion}},
            {{- ""}} "DockerRootDir": {{json .DockerRootDir}}, "SecurityOptions": {{json .SecurityOptions}}}'
        docker volume ls --format 'volume {{.Name}}'
        docker network ls --format '{{.Driver}} {{.Name}}'"#;
    let output = host.ask("ask its Docker", script, &[])?;
    let mut lines = output.lines();
    survey.engine = host.parse(lines.next().unwrap_or_default())?;
    for (kind, name) in lines.filter_map(|line| line.split_once(' ')).filter(|(kind, _)| *kind != DRIVER) {
        let names = if kind == "volume" { &mut survey.volumes } else { &mut survey.networks };
        names.insert(name.to_owned());
    }
    for (_, name) in project.defined_volumes().filter(|(_, name)| survey.volumes.contains(*name)) {
        let driver = host.docker_get("inspect a volume", &format!("/volumes/{name}"))?;
        survey.volume_drivers.extend(driver.map(|driver| (name.to_owned(), driver)));
    }
    for name in project.images() {
        survey.images.extend(host.image(name)?.map(|image| (name.to_owned(), image)));
    }
    if project.has_port_without_address() {
        find_port_addresses(host, survey)?;
    }
    survey.is_local = host.is_local();
    places::look(host, project, footprint, survey)
}

/// Adds the addresses to which a host's Docker binds the ports that have none. Its API does not tell the default for new bridges.
fn find_port_addresses(host: &Host, survey: &mut HostSurvey) -> Result<(), Error> {
    let script = r#"
        # A network may be gone by the time that it is inspected.
        docker network inspect -f "{{.Name}} {{index .Options \"$1\"}}" $(docker network ls -q -f driver=bridge) 2>/dev/null || true
        echo
        cat /etc/docker/daemon.json 2>/dev/null || true"#;
    let output = host.ask("ask for the addresses of its bridges", script, &[HOST_BINDING])?;
    let mut lines = output.lines();
    let bridges = lines.by_ref().map_while(|line| line.split_once(' '));
    survey.port_addresses = bridges.map(|(name, address)| (name.to_owned(), address.to_owned())).collect();
    let settings: serde_json::Value = serde_json::from_str(&lines.collect::<String>()).unwrap_or_default();
    survey.default_port_address =
        settings["default-network-opts"]["bridge"][HOST_BINDING].as_str().map(str::to_owned);
    Ok(())
}

/// The containers of these services, or of all, each service's spares last. It warns of the hosts that may have more.
pub(in crate::commands::compose) fn containers(
    logins: &Logins<'_>,
    hosts: &[SurveyedHost],
    services: &[String],
    progress: &mut dyn Write,
) -> Result<Vec<Placed>, Error> {
    let mut placed = Vec::new();
    let mut known = BTreeSet::new();
    for (index, host) in hosts.iter().enumerate() {
        if let Access::Absent { cause, why, .. } = &host.access
            && !host.footprint.services.is_empty()
        {
            let services = list(&Vec::from_iter(&host.footprint.services), 5);
            let state = match why {
                Absence::Inaccessible => "is up, but this login cannot use it",
                _ => "does not answer",
            };
            warn(&[format!("{} has containers of {services}, and {state}: {cause}", host.name())], progress)?;
            known.extend(host.footprint.services.iter().map(String::as_str));
        }
        warn(&Vec::from_iter(foreign_note(host)), progress)?;
        for container in host.containers().iter().chain(host.spares()) {
            known.insert(container.service());
            if services.is_empty() || services.iter().any(|service| service == container.service()) {
                placed.push((logins.host(index)?, container.clone()));
            }
        }
    }
    if let Some(unknown) = services.iter().find(|service| !known.contains(service.as_str())) {
        let hint = match known.is_empty() {
            true => "`overlayctl compose up` deploys the project".to_owned(),
            false => format!("the project has containers of {}", list(&Vec::from_iter(known), 20)),
        };
        return Err(failure(format!("no host has a container of the service {unknown}"), hint));
    }
    placed.sort_by_key(|(host, container)| {
        (container.service().to_owned(), container.is_spare(), host.name.len(), host.name.clone())
    });
    Ok(placed)
}

/// Names the containers of a host that only share the project's name.
pub(in crate::commands::compose) fn foreign_note(host: &SurveyedHost) -> Option<String> {
    let names = Vec::from_iter(host.foreign().iter().map(ComposeContainer::name));
    let note = format!(
        "{} also has {}, which `overlayctl compose` has not deployed and leaves alone",
        host.name(),
        list(&names, 5)
    );
    (!names.is_empty()).then_some(note)
}

/// Asks a host for its volumes, who mounts them, and its own networks with a project's label.
pub(in crate::commands::compose) fn inventory(host: &Host, project: &str) -> Result<Inventory, Error> {
    let script = r#"
        docker volume ls --format "volume [{{json .Name}}, {{json (.Label \"$1\")}}]"
        docker network ls -f "label=$1=$2" --format 'network [{{json .Name}}, {{json .Driver}}]'
        docker ps -a --no-trunc -f "label=$3" -f "label=$1=$2" -f status=exited -f status=created --format 'hook {{.ID}}'
        docker ps -a --no-trunc --format \
            'container {"id": {{json .ID}}, "name": {{json .Names}}, "mounts": {{json .Mounts}}}'"#;
    let output = host.ask("list the volumes and networks", script, &[PROJECT_LABEL, project, HOOK_LABEL])?;
    let mut inventory = Inventory::default();
    let mut hooks = Vec::new();
    for (kind, json) in output.lines().filter_map(|line| line.split_once(' ')) {
        match kind {
            "volume" => inventory.volumes.extend([host.parse::<(String, String)>(json)?]),
            // The hooks that have ended go with the project.
            "hook" => hooks.push(json),
            "container" if hooks.iter().any(|id| json.contains(id)) => {}
            "container" => inventory.containers.push(host.parse(json)?),
            "network" => {
                // Docker would take a network of the cluster from all hosts.
                let (name, driver): (String, String) = host.parse(json)?;
                inventory.networks.extend((driver != DRIVER).then_some(name));
            }
            _ => {}
        }
    }
    Ok(inventory)
}
