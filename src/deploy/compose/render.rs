//! The file that Compose gets to run one service on one host. It has the user's settings, with the cluster's networks, the
//! labels that publish the ports, and the host's paths.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use overlay_api::model::{Publish, parse_duration};
use overlay_core::cluster::model::release::port_word;
use overlay_core::services::families::Families;
use serde_json::{Map, Value, json};

use super::json::{escape, items, section, text};
use super::project::{NAMESPACE_KEYS, Source, data_path};
use super::{
    ComposeContainer, ComposeService, DRAIN_TIME, Fingerprint, HostSurvey, IMAGE_LABEL, Image, Project,
    REVISION_LABEL, SECRETS_LABEL, ServicePlan,
};

/// The host-specific inputs for rendering a service's file.
#[derive(Debug, Clone, Copy)]
pub struct RenderInput<'a> {
    /// The host's directory for the project's files.
    pub folder: &'a Path,
    /// The fingerprint of the image there.
    pub image: &'a str,
    /// The fingerprint of each of [`ComposeService::copies`].
    pub copies: &'a BTreeMap<PathBuf, String>,
    /// The id of a container there, for each of [`ComposeService::joins`].
    pub joined: &'a BTreeMap<String, String>,
    /// The host, if clients wait there until the containers serve.
    pub held_on: Option<&'a HostSurvey>,
}

impl RenderInput<'_> {
    /// The directory with a host's copies. Each has its fingerprint as its name, and so never changes under a container.
    pub const COPIES: &'static str = "files";

    /// The directory in which a host keeps the files that Compose has got, so that a failed change can be taken back.
    pub const REVISIONS: &'static str = "revisions";

    fn copy(&self, path: &Path) -> PathBuf {
        self.folder.join(Self::COPIES).join(self.copies.get(path).map_or("", String::as_str))
    }
}

/// Renders the Compose file for one service on one host.
pub fn render(project: &Project, plan: &ServicePlan<'_>, render_input: &RenderInput<'_>) -> String {
    let mut document = document(project, plan.service, &plan.local_networks, render_input);
    let settings = section(section(&mut document, "services"), &plan.service.name);
    plan.service.add_unrevisioned_settings(settings);
    if let Some(survey) = render_input.held_on.filter(|survey| survey.engine.has_start_interval()) {
        let of_image = survey.images.get(&plan.service.image).map_or(&Value::Null, Image::health_check);
        check_early(settings, of_image);
    }
    let labels = section(settings, "labels");
    let mut label = |key: &str, value: &str| {
        labels.entry(key).or_insert(value.into());
    };
    label(REVISION_LABEL, &plan.revision);
    label(IMAGE_LABEL, render_input.image);
    if let Some(digest) = project.secrets_digest(plan) {
        label(SECRETS_LABEL, &digest);
    }
    if plan.cluster_service.is_some() {
        label("overlay.service", plan.service.cluster_service.as_str());
        // The nodes must not reset connections while the program may still end them.
        if let Some(grace) = parse_duration(text(plan.service.setting("stop_grace_period"))) {
            label("overlay.stop-grace-period", &(DRAIN_TIME + grace.max(DRAIN_TIME)).as_secs().to_string());
        }
    }
    if plan.has_data_per_host {
        labels.insert("overlay.volumes".to_owned(), "per-host".into());
    }
    let mut document = Value::Object(document);
    escape(&mut document);
    document.to_string()
}

/// Makes a file of [`render`] into the one of a container of the same revision. The name of its image may stand for another by
/// now. `None` if the text is not such a file.
pub fn with_image(rendered: &str, container: &ComposeContainer) -> Option<String> {
    let mut document: Value = serde_json::from_str(rendered).ok()?;
    let settings = document.get_mut("services")?.get_mut(container.service())?.as_object_mut()?;
    settings.insert("image".to_owned(), container.image.as_str().into());
    for key in [IMAGE_LABEL, SECRETS_LABEL] {
        section(settings, "labels").insert(key.to_owned(), container.label(key).into());
    }
    Some(document.to_string())
}

/// Returns a digest of all that defines a container of the service, except its image. It is the same for all hosts and users.
pub(super) fn digest(
    project: &Project,
    service: &ComposeService,
    local_networks: &[String],
    copies: &BTreeMap<PathBuf, String>,
) -> String {
    let render_input =
        RenderInput { folder: Path::new("/"), image: "", copies, joined: &BTreeMap::new(), held_on: None };
    Fingerprint::of(json!([
        document(project, service, local_networks, &render_input),
        service.deploy.is_dnsrr
    ]))
}

fn document(
    project: &Project,
    service: &ComposeService,
    local_networks: &[String],
    render_input: &RenderInput<'_>,
) -> Map<String, Value> {
    let mut document = Map::new();
    let mut settings = service.settings.clone();
    settings.insert("image".to_owned(), service.image.as_str().into());
    // In a network of one host, Docker publishes the ports.
    if local_networks.len() < service.networks.len() {
        settings.insert("ports".to_owned(), service.ports.own_host.clone().into());
        publish(&mut settings, &service.ports.everywhere, &service.ports.families);
    }
    for (key, network) in project.networks.iter().filter(|(key, _)| service.networks.contains(key)) {
        let definition = match local_networks.contains(key) {
            true => project.document["networks"][key].clone(),
            false => json!({"name": network.name(), "external": true}),
        };
        section(&mut document, "networks").insert(key.clone(), definition);
    }
    for mount in settings.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
        let path = match service.binds.get(text(&mount["target"])) {
            Some(Source::Copy(path)) => render_input.copy(path),
            Some(Source::Data(path)) => data_path(render_input.folder, &project.folder, path),
            Some(Source::Host(_)) => continue,
            None => {
                let definition = project.document["volumes"]
                    .get(text(&mount["source"]))
                    .filter(|_| mount["type"] == "volume");
                let entry = definition.map(|it| (text(&mount["source"]).to_owned(), it.clone()));
                section(&mut document, "volumes").extend(entry);
                continue;
            }
        };
        if let Some(mount) = mount.as_object_mut() {
            mount.insert("source".to_owned(), path.to_string_lossy().into());
        }
    }
    for kind in ["configs", "secrets"] {
        for key in items(service.setting(kind)).iter().map(|it| text(&it["source"])) {
            let mut definition = project.document[kind][key].clone();
            if let Some(file) = definition.get_mut("file") {
                let path = match service.shared_files.get(Path::new(text(file))) {
                    Some(Source::Data(path)) => data_path(render_input.folder, &project.folder, path),
                    Some(Source::Host(path)) => path.clone(),
                    Some(Source::Copy(_)) | None => render_input.copy(Path::new(text(file))),
                };
                *file = path.to_string_lossy().into();
            }
            section(&mut document, kind).insert(key.to_owned(), definition);
        }
    }
    join(&mut settings, render_input.joined);
    document.insert("services".to_owned(), json!({&service.name: settings}));
    document
}

/// Lets Docker run a health check often until it first passes. Otherwise the first check comes after a whole `interval`, which is
/// 30 s by default. A failure does not count during `start_period`, so the container has as much time as before.
fn check_early(settings: &mut Map<String, Value>, of_image: &Value) {
    let of_file = settings.get("healthcheck").unwrap_or(&Value::Null);
    if !has_check(of_file, of_image) {
        return;
    }
    let time = |in_file: &str, in_image: &str| {
        let of_image =
            of_image[in_image].as_u64().filter(|nanos| *nanos > 0).map(|nanos| format!("{nanos}ns"));
        of_file[in_file].as_str().filter(|time| *time != "0s").map(str::to_owned).or(of_image)
    };
    if time("start_interval", "StartInterval").is_none() {
        let period = time("start_period", "StartPeriod").or_else(|| time("interval", "Interval"));
        let check = section(settings, "healthcheck");
        check.insert("start_period".to_owned(), period.as_deref().unwrap_or("30s").into());
        check.insert("start_interval".to_owned(), "500ms".into());
    }
}

/// Whether a container gets a health check, by the file's `healthcheck` and the image's.
pub(super) fn has_check(of_file: &Value, of_image: &Value) -> bool {
    let test = if items(&of_file["test"]).is_empty() { &of_image["Test"] } else { &of_file["test"] };
    of_file["disable"] != true && items(test).first().is_some_and(|kind| kind != "NONE")
}

/// Publishes ports by the label. They stay exposed, as proxies expect.
fn publish(settings: &mut Map<String, Value>, ports: &[Publish], families: &BTreeMap<Publish, Families>) {
    if ports.is_empty() {
        return;
    }
    let word =
        |port: &Publish| families.get(port).map_or("", |open| open.prefix()).to_owned() + &port_word(port);
    let words: Vec<String> = ports.iter().map(word).collect();
    section(settings, "labels").insert("overlay.publish".to_owned(), words.join(",").into());
    let exposed = settings.entry("expose").or_insert(Value::Null);
    let targets = ports.iter().map(|port| Value::from(format!("{}/{}", port.targets(), port.protocol())));
    let mut all = items(exposed).to_vec();
    targets.for_each(|target| all.extend((!all.contains(&target)).then_some(target)));
    *exposed = all.into();
}

/// Names containers in place of services, because the file has no other service.
fn join(settings: &mut Map<String, Value>, joined: &BTreeMap<String, String>) {
    let joining = settings
        .iter_mut()
        .filter(|(key, _)| NAMESPACE_KEYS.contains(&key.as_str()) || *key == "volumes_from");
    let references = joining.flat_map(|(_, setting)| match setting {
        Value::Array(list) => list.iter_mut(),
        one => std::slice::from_mut(one).iter_mut(),
    });
    for reference in references {
        let Some(rest) = text(reference).strip_prefix("service:") else { continue };
        let (service, mode) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
        if let Some(id) = joined.get(service) {
            *reference = format!("container:{id}{mode}").into();
        }
    }
}
