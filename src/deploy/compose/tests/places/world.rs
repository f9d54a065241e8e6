//! A model of three hosts that knows only places and containers. It makes containers from the files that Compose would get.

use std::collections::BTreeSet;

use overlay_api::model::Labels;

use super::super::*;
use crate::compose::json::{entries, items, text};

/// Each write has a number.
pub(crate) type Rows = BTreeSet<usize>;

/// The images, each with its `VOLUME`.
pub(crate) const IMAGES: [(&str, Option<&str>); 7] = [
    ("db:17", Some("/old")),
    ("db:18", Some("/new")),
    ("db:broken", None),
    ("app", None),
    ("app:1", None),
    ("app:2", None),
    ("tool", None),
];

#[derive(Debug, Clone, Default)]
pub(crate) struct Machine {
    pub(crate) is_off: bool,
    /// The volumes by their names, and the directories by their paths.
    pub(crate) places: BTreeMap<String, Rows>,
    pub(crate) containers: Vec<ComposeContainer>,
    /// Its copy of the footprint of each project.
    pub(crate) records: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct World {
    pub(crate) hosts: [Machine; 3],
    /// What the managers keep of each node.
    pub(crate) labels: [Labels; 3],
    clock: usize,
}

impl World {
    /// A number above all earlier ones.
    pub(crate) fn tick(&mut self) -> usize {
        self.clock += 1;
        self.clock
    }

    pub(crate) fn survey(&self, project: &str) -> ClusterSurvey {
        let mut cluster = Stage::new(json!({})).cluster;
        for ((host, machine), labels) in cluster.hosts.iter_mut().zip(&self.hosts).zip(&self.labels) {
            host.take_labels(labels);
            let files = machine.records.iter().filter(|_| !machine.is_off);
            host.read_records(
                project,
                &String::from_iter(files.map(|(name, json)| format!("/{name}.json\t{json}\n"))),
            );
            match &mut host.access {
                Access::Answered(survey) if !machine.is_off => machine.describe(project, survey),
                access => {
                    *access = Access::Absent {
                        cause: "it is off".into(),
                        hint: "start it".into(),
                        serves: false,
                        why: Absence::Down,
                    }
                }
            }
        }
        cluster
    }

    pub(crate) fn record(&mut self, project: &str, host: usize, footprint: &Footprint) {
        let serial = self.tick() as u64;
        self.labels[host].insert(format!("overlay.compose.{project}"), json!(footprint).to_string());
        self.labels[host].insert(format!("overlay.record.{project}"), serial.to_string());
        if !self.hosts[host].is_off {
            let record = HostRecord { serial, footprint: footprint.clone() };
            self.hosts[host].records.insert(project.to_owned(), json!(record).to_string());
        }
    }

    /// Creates the container of a file. As with Compose, it gets those volumes of the `former` ones that its image has, too.
    pub(crate) fn create(
        &mut self,
        project: &str,
        host: usize,
        file: &str,
        former: &[ComposeContainer],
    ) -> ComposeContainer {
        let document: Value = serde_json::from_str(file).unwrap();
        let (service, settings) = document["services"].as_object().unwrap().iter().next().unwrap();
        let mut mounts = BTreeMap::new();
        let (anonymous, named): (Vec<_>, Vec<_>) =
            items(&settings["volumes"]).iter().partition(|it| it["source"].is_null());
        for mount in named {
            let source = text(&mount["source"]);
            let place = document["volumes"][source]["name"].as_str().unwrap_or(source).to_owned();
            mounts.insert(text(&mount["target"]), (place, mount["read_only"] != true));
        }
        for path in anonymous.iter().map(|it| text(&it["target"])).chain(volume_of(text(&settings["image"])))
        {
            let inherited = former.iter().find_map(|it| place_at(it, path));
            mounts.entry(path).or_insert((inherited.unwrap_or(format!("{:064}", self.tick())), true));
        }
        let mounts = Vec::from_iter(mounts.into_iter().map(|(path, (place, writes))| {
            self.hosts[host].places.entry(place.clone()).or_default();
            let (kind, key) = if place.starts_with('/') { ("bind", "Source") } else { ("volume", "Name") };
            json!({"Type": kind, key: place, "Destination": path, "RW": writes})
        }));
        let mut labels = settings["labels"].clone();
        (labels[PROJECT_LABEL], labels[SERVICE_LABEL]) = (json!(project), json!(service));
        let binding = |port: &Value| {
            (
                format!("{}/tcp", port["target"]),
                json!([{"HostIp": text(&port["host_ip"]), "HostPort": port["published"]}]),
            )
        };
        let bindings: Value = items(&settings["ports"]).iter().map(binding).collect();
        let exposed = items(&settings["expose"]).iter().map(|port| text(port).to_owned());
        let exposed: Value =
            exposed.chain(entries(&bindings).map(|it| it.0.clone())).map(|port| (port, json!({}))).collect();
        let container = json!({
            "Id": self.tick().to_string(),
            "Name": settings["container_name"].as_str().map_or(format!("/{project}-{service}-1"), str::to_owned),
            "State": {"Status": "created"},
            "HostConfig": {"NetworkMode": text(&settings["network_mode"]), "PortBindings": bindings},
            "Config": {"Labels": labels, "ExposedPorts": exposed, "Image": settings["image"], "Volumes": volume_of(text(&settings["image"])).map(|path| json!({path: {}}))},
            "Mounts": mounts,
        });
        serde_json::from_value(container).unwrap()
    }
}

impl Machine {
    fn describe(&self, project: &str, survey: &mut HostSurvey) {
        survey.folder.set_file_name(project);
        (survey.containers, survey.others) =
            self.containers.iter().cloned().partition(|it| it.label(PROJECT_LABEL) == project);
        for (place, rows) in &self.places {
            if place.starts_with('/') {
                survey.paths.insert(place.into());
                survey.empty_paths.extend(rows.is_empty().then(|| place.into()));
            } else {
                survey.volumes.insert(place.clone());
                survey.empty_volumes.extend(rows.is_empty().then(|| place.clone()));
            }
        }
        for (name, volume) in IMAGES {
            let volumes = BTreeMap::from_iter(volume.map(|path| (path, json!({}))));
            survey.images.insert(name.to_owned(), image(name, json!({"Config": {"Volumes": volumes}})));
        }
    }

    pub(crate) fn containers_of(&self, project: &str, service: &str) -> Vec<ComposeContainer> {
        let own =
            self.containers.iter().filter(|it| it.label(PROJECT_LABEL) == project && it.service() == service);
        own.cloned().collect()
    }

    pub(crate) fn remove(&mut self, gone: &[ComposeContainer]) {
        self.containers.retain(|it| gone.iter().all(|gone| gone.id != it.id));
    }

    /// A broken image exits at once.
    pub(crate) fn set_running(&mut self, chosen: &[ComposeContainer], runs: bool) {
        for container in
            self.containers.iter_mut().filter(|it| chosen.iter().any(|chosen| chosen.id == it.id))
        {
            let runs = runs && container.image_name() != "db:broken";
            container.state.status = if runs { "running" } else { "exited" }.to_owned();
        }
    }
}

pub(crate) fn volume_of(image: &str) -> Option<&'static str> {
    IMAGES.iter().find(|(name, _)| *name == image)?.1
}

pub(crate) fn place_at(container: &ComposeContainer, path: &str) -> Option<String> {
    let mount = container.mounts.iter().find(|mount| mount.destination == path)?;
    Some(format!("{}{}", mount.name, mount.source.display()))
}
