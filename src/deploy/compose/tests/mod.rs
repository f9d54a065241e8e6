//! Plans for small files, on hosts that do what a plan says.

mod absence;
mod data;
mod files;
mod moving;
mod one_off;
mod outdated;
mod pairs;
mod placement;
mod places;
mod policies;
mod record;
mod releases;
mod restrictions;
mod revisions;
mod rollback;
mod rollout;
mod serving;
mod settings;
mod spares;
mod teardown;
mod trust;
mod wait;

use std::collections::BTreeMap;
use std::path::Path;

use overlay_api::model::{Availability, NodeId};
use overlay_core::cluster::model::Node;
use overlay_core::projects::{HostChange, ProjectChange, ProjectRecord, ProjectTable};
use serde_json::{Value, json};

use super::survey::projects_of;
use super::*;

const FOLDER: &str = "/var/lib/overlay-compose/shop";

/// Three hosts, and the services of a file as Compose prints them.
struct Stage {
    document: Value,
    cluster: ClusterSurvey,
    removed: &'static [&'static str],
    made: usize,
}

impl Stage {
    fn new(services: Value) -> Self {
        let engine: Engine = serde_json::from_value(json!({"Architecture": "x86_64"})).unwrap();
        let survey = HostSurvey { engine, folder: FOLDER.into(), ..HostSurvey::default() };
        let host = |n| SurveyedHost {
            node: node(n),
            projects: Default::default(),
            records: Default::default(),
            footprint: Footprint::default(),
            record: RecordState::default(),
            access: Access::Answered(survey.clone().into()),
        };
        let document = json!({
            "name": "shop",
            "networks": {"default": {"name": "shop_default"}},
            "volumes": {"data": {"name": "shop_data"}, "files": {"name": "shop_files"}},
        });
        let cluster = ClusterSurvey { hosts: (1..=3).map(host).collect(), ..ClusterSurvey::default() };
        let mut stage = Self { document, cluster, removed: &[], made: 0 };
        stage.document["services"] = services;
        stage
    }

    fn set(&mut self, service: &str, key: &str, value: Value) {
        self.document["services"][service][key] = value;
    }

    fn host(&mut self, n: usize) -> &mut HostSurvey {
        match &mut self.cluster.hosts[n - 1].access {
            Access::Answered(survey) => survey,
            other => panic!("{other:?}"),
        }
    }

    fn lose(&mut self, n: usize, serves: bool) {
        self.cluster.hosts[n - 1].access =
            Access::Absent { cause: "it is off".into(), hint: "start it".into(), serves, why: Absence::Down };
    }

    fn project(&self) -> Result<Project, ComposeError> {
        let mut document = self.document.clone();
        for settings in document["services"].as_object_mut().unwrap().values_mut() {
            let defaults = [("image", json!("app")), ("networks", json!({"default": null}))];
            let has_mode = settings.get("network_mode").is_some();
            for (key, value) in defaults.into_iter().filter(|(key, _)| !(has_mode && *key == "networks")) {
                settings.as_object_mut().unwrap().entry(key).or_insert(value);
            }
        }
        let all = document.to_string().replace('$', "$$");
        document["services"].as_object_mut().unwrap().retain(|_, it| it.get("profiles").is_none());
        Project::read(&document.to_string().replace('$', "$$"), &all, Path::new("/home/ann/shop"))
    }

    fn with_plan<T>(&self, look: impl FnOnce(&Project, &ProjectPlan<'_>) -> T) -> Result<T, ComposeError> {
        let project = self.project()?;
        let removed = self.removed.iter().map(ToString::to_string).collect();
        let options = UpOptions { services: project.select(&[], true)?, removed, ..UpOptions::default() };
        Ok(look(&project, &plan(&project, &self.cluster, &options)?))
    }

    fn refusal(&self) -> String {
        let error = self.with_plan(|_, _| ()).unwrap_err();
        assert!(!error.hint().is_empty());
        error.to_string()
    }

    fn notes(&self) -> String {
        self.with_plan(|_, plan| {
            let hosts =
                plan.services.iter().flat_map(|it| &it.hosts).filter(|(_, it)| !it.new_data.is_empty());
            let new_data = hosts.map(|(host, _)| format!("data is new on host-{}", host + 1));
            Vec::from_iter(plan.services.iter().flat_map(|it| it.notes.clone()).chain(new_data)).join("\n")
        })
        .unwrap()
    }

    /// The file that Compose gets for a service.
    fn rendered(&self, service: &str) -> Value {
        let file = self.with_plan(|project, plan| {
            let joined = BTreeMap::from([("vpn".to_owned(), "1234".to_owned())]);
            let render_input = RenderInput {
                folder: Path::new(FOLDER),
                image: "",
                copies: &self.cluster.copies,
                joined: &joined,
                held_on: None,
            };
            render(
                project,
                plan.services.iter().find(|it| it.service.name == service).unwrap(),
                &render_input,
            )
        });
        serde_json::from_str(&file.unwrap()).unwrap()
    }

    /// Carries out the plan, and returns its changes, as in `web+2@1`: `+` adds, `~` replaces, `!` recreates, `-` removes.
    fn up(&mut self) -> String {
        self.up_until(usize::MAX)
    }

    /// The same, but it is interrupted after so many containers have come or gone.
    fn up_until(&mut self, steps: usize) -> String {
        let (mut after, mut made, mut told, mut left) = (self.cluster.clone(), self.made, Vec::new(), steps);
        self.with_plan(|_, plan| {
            for (index, host) in after.hosts.iter_mut().enumerate() {
                plan.record_start(index, &mut host.footprint);
            }
            for service in &plan.services {
                for (index, host) in after.hosts.iter_mut().enumerate() {
                    let (Some(on_host), Access::Answered(survey)) =
                        (service.hosts.get(&index), &mut host.access)
                    else {
                        continue;
                    };
                    for change in &on_host.changes {
                        let (sign, new, old) = match change {
                            Change::Add(count) => (format!("+{count}"), *count, Vec::new()),
                            Change::Replace(old) => ("~".to_owned(), 1, vec![*old]),
                            Change::Recreate(old) => ("!".to_owned(), on_host.count, old.clone()),
                            Change::Remove(old) => ("-".to_owned(), 0, vec![*old]),
                        };
                        told.push(format!("{}{sign}@{}", service.service.name, index + 1));
                        let mut step = || left.checked_sub(1).map(|rest| left = rest).is_some();
                        for _ in (0..new).take_while(|_| step()) {
                            made += 1;
                            start(survey, service, made);
                        }
                        for old in old.iter().take_while(|_| step()) {
                            survey.containers.retain(|container| container.id != old.id);
                        }
                    }
                    if left > 0 {
                        service.record_end(index, &mut host.footprint);
                    }
                }
            }
        })
        .unwrap();
        (self.cluster, self.made) = (after, made);
        told.join(" ")
    }

    fn down(&mut self) {
        for n in 1..=3 {
            for container in std::mem::take(&mut self.host(n).containers) {
                self.cluster.hosts[n - 1].footprint.remove_containers(container.service());
            }
        }
    }
}

/// The node `host-n`. The first one is the manager.
fn node(n: u8) -> Node {
    Node {
        id: NodeId::from_bytes([n; 16]),
        hostname: format!("host-{n}"),
        addr: [192, 0, 2, n].into(),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: n == 1,
        underlay: Vec::new(),
        version: "0.3.0".to_owned(),
        facts_key: String::new(),
        availability: Availability::Active,
        drained_at: 0,
        labels: BTreeMap::new(),
        ca_generation: 1,
        key: String::new(),
        tunnel: None,
        ephemeral: None,
        unknown: None,
    }
}

/// Does what Compose does on a host.
fn start(host: &mut HostSurvey, plan: &ServicePlan<'_>, number: usize) {
    let mut mounts = Vec::new();
    for store in &plan.service.data {
        match store {
            Store::Volume(name) => host.volumes.insert(name.clone()),
            Store::Folder(path) => {
                host.paths.insert(project::data_path(&host.folder, Path::new("/home/ann/shop"), path))
            }
            Store::HostPath(path) => host.paths.insert(path.clone()),
            Store::Network(_) => continue,
        };
        mounts.push(json!({"Type": "volume", "RW": true}));
    }
    let image = host.images.get(&plan.service.image);
    let anonymous = image.into_iter().flat_map(Image::volumes);
    mounts.extend(
        anonymous
            .map(|path| json!({"Type": "volume", "RW": true, "Name": "0".repeat(64), "Destination": path})),
    );
    let labels = json!({SERVICE_LABEL: plan.service.name, "overlay.service": plan.service.cluster_service, REVISION_LABEL: plan.revision, IMAGE_LABEL: image.map(Image::fingerprint).unwrap_or_default()});
    let container = json!({"Id": number.to_string(), "State": {"Status": "running"}, "Config": {"Labels": labels}, "Mounts": mounts});
    host.containers.push(serde_json::from_value(container).unwrap());
}

fn image(layer: &str, more: Value) -> Image {
    let mut image = json!({"Architecture": "amd64", "RootFS": {"Layers": [layer]}});
    image.as_object_mut().unwrap().extend(serde_json::from_value::<serde_json::Map<_, _>>(more).unwrap());
    serde_json::from_value(image).unwrap()
}

fn volume(name: &str) -> Value {
    json!({"type": "volume", "source": name, "target": format!("/{name}")})
}

fn bind(source: &str, read_only: bool) -> Value {
    json!({"type": "bind", "source": source, "target": format!("/mnt{source}"), "read_only": read_only})
}

fn port(published: u16, target: u16) -> Value {
    json!({"mode": "ingress", "published": published.to_string(), "target": target, "protocol": "tcp"})
}

fn on(host: usize) -> Value {
    json!({"placement": {"constraints": [format!("node.hostname == host-{host}")]}})
}

impl SurveyedHost {
    /// Changes what the managers know of shop.
    fn change(&mut self, change: HostChange) {
        let table = projects_of(std::slice::from_ref(self))
            .changed("shop", &ProjectChange::Host(self.node.id, vec![change]));
        self.take_from(&table);
    }

    fn take_from(&mut self, table: &ProjectTable) {
        self.projects = table.hosts.get(&self.node.id).cloned().unwrap_or_default();
        self.records = table.records.clone();
    }

    /// Gives the host the rows that an earlier release has stored in these labels.
    fn take_labels(&mut self, labels: &overlay_api::model::Labels) {
        let mut table = ProjectTable::default();
        table.absorb(self.node.id, labels);
        self.take_from(&table);
    }

    fn store_footprint(&mut self) {
        self.change(HostChange::Footprint(self.footprint.clone().into(), 1));
    }
}

/// Gives the managers the footprints and a record of shop.
fn store_record(hosts: &mut [SurveyedHost], record: ProjectRecord) {
    hosts.iter_mut().for_each(SurveyedHost::store_footprint);
    let table = projects_of(hosts).changed("shop", &ProjectChange::Record(record.into()));
    hosts.iter_mut().for_each(|host| host.take_from(&table));
}
