//! The hooks of a service. One of `pre_start` has a container of its own. Those of `post_start` and `pre_stop` run in the
//! service's container.

use std::collections::BTreeMap;

use overlay_api::model::{EGRESS_LABEL, TAG_LABEL};
use serde_json::{Map, Value, json};

use crate::compose::json::{entries, items, text};
use crate::compose::survey::is_anonymous;
use crate::compose::{ComposeContainer, Fingerprint};

/// The label of the container of a `pre_start` hook: a digest of the release, a colon, and the hook's place in the list.
pub const HOOK_LABEL: &str = "overlay.compose.hook";

/// The label that says whether a container has hooks of `post_start` or `pre_stop`. Other programs can read labels, and a hook
/// may have a password, so the hooks themselves are in the file of the container's revision.
pub(super) const HAS_HOOKS_LABEL: &str = "overlay.compose.has-hooks";

/// A command that runs at some point in the life of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hook {
    /// The program and its arguments. Without any, the image's own command runs.
    pub command: Vec<String>,
    /// Its variables, which come before the service's.
    pub environment: BTreeMap<String, String>,
    /// The user as whom it runs.
    pub user: Option<String>,
    /// The directory in which it runs.
    pub working_dir: Option<String>,
    /// Whether it has all privileges.
    pub is_privileged: bool,
    /// The image of a `pre_start` hook, if that is not the service's.
    pub(super) image: Option<String>,
}

impl Hook {
    pub(super) fn read_all(hooks: &Value) -> Vec<Self> {
        let read = |hook: &Value| {
            let optional = |key: &str| hook[key].as_str().filter(|it| !it.is_empty()).map(str::to_owned);
            let variables = entries(&hook["environment"]);
            Self {
                command: items(&hook["command"]).iter().map(|word| text(word).to_owned()).collect(),
                environment: variables
                    .filter_map(|(key, it)| Some((key.clone(), it.as_str()?.to_owned())))
                    .collect(),
                user: optional("user"),
                working_dir: optional("working_dir"),
                is_privileged: hook["privileged"] == true,
                image: optional("image"),
            }
        };
        items(hooks).iter().map(read).collect()
    }

    /// The hooks of a service under `key`, in a file of [`render`](crate::compose::render).
    pub fn of_rendered(rendered: &str, service: &str, key: &str) -> Option<Vec<Self>> {
        let document: Value = serde_json::from_str(&rendered.replace("$$", "$")).ok()?;
        Some(Self::read_all(&document["services"][service][key]))
    }

    /// Whether a container has hooks of `post_start` or `pre_stop`. One of 0.2.0 does not tell.
    pub fn is_in(container: &ComposeContainer) -> Option<bool> {
        if container.revision().is_empty() {
            Some(false)
        } else {
            container.label(HAS_HOOKS_LABEL).parse().ok()
        }
    }
}

/// A `pre_start` hook of a release.
#[derive(Debug, Clone, Copy)]
pub struct PreStart<'a> {
    /// The hook.
    pub hook: &'a Hook,
    /// Its place in the service's list.
    pub number: usize,
    /// The service's new container, which has not started. The hook gets its volumes.
    pub created: &'a ComposeContainer,
}

impl PreStart<'_> {
    fn release(&self) -> String {
        Fingerprint::of(json!([self.created.revision(), self.created.image_fingerprint()]))
    }

    fn mark(&self) -> String {
        format!("{}:{}", self.release(), self.number)
    }

    /// Whether the container of a hook does this hook's work, or has done it.
    pub fn is_done_by(&self, other: &ComposeContainer) -> bool {
        let mut anonymous = self.created.mounts.iter().filter(|mount| is_anonymous(&mount.name));
        other.label(HOOK_LABEL) == self.mark()
            && (other.runs() || other.status() == "exited" && other.exit_code() == 0)
            && anonymous.all(|mount| other.mounts_volume(&mount.name))
    }

    /// Whether the container of a hook has ended, and no longer tells what is done. The hooks after this one must run after it.
    pub fn supersedes(&self, other: &ComposeContainer) -> bool {
        let (release, number) = other.label(HOOK_LABEL).split_once(':').unwrap_or_default();
        let is_earlier = release == self.release() && number.parse().is_ok_and(|it: usize| it < self.number);
        !other.runs() && !is_earlier
    }

    /// Makes the service's file of [`render`](crate::compose::render) into the one for `docker compose run`. As with Compose,
    /// the hook gets the service's variables, volumes and networks, and nothing else of it. It has none of its names and
    /// addresses, but the labels by which policies know it. `None` if the text is not such a file.
    pub fn file(&self, rendered: &str) -> Option<String> {
        let hook = self.hook;
        let name = self.created.service();
        let document: Value = serde_json::from_str(rendered).ok()?;
        let service = document["services"].get(name)?;
        let escape = |text: &String| Value::from(text.replace('$', "$$"));
        let copy = |(key, value): (&String, &Value)| (key.clone(), value.clone());

        let mut environment = Map::from_iter(entries(&service["environment"]).map(copy));
        environment.extend(hook.environment.iter().map(|(key, value)| (key.clone(), escape(value))));
        let labels = entries(&service["labels"]);
        let mut labels = Map::from_iter(
            labels.filter(|(key, _)| key.starts_with(TAG_LABEL) || *key == EGRESS_LABEL).map(copy),
        );
        labels.insert(HOOK_LABEL.to_owned(), self.mark().into());
        let networks = Map::from_iter(entries(&service["networks"]).map(|(key, attachment)| {
            let order = entries(attachment).filter(|(key, _)| key.ends_with("priority"));
            (key.clone(), Value::Object(order.map(copy).collect()))
        }));
        let existing = Map::from_iter(
            entries(&document["networks"])
                .map(|(key, it)| (key.clone(), json!({"name": it["name"], "external": true}))),
        );

        let image = hook.image.as_ref().map_or_else(|| service["image"].clone(), escape);
        let mut settings = json!({
            "platform": (image == service["image"]).then(|| &service["platform"]),
            "image": image,
            "command": (!hook.command.is_empty()).then(|| Vec::from_iter(hook.command.iter().map(escape))),
            "user": hook.user.as_ref().map(escape),
            "working_dir": hook.working_dir.as_ref().map(escape),
            "privileged": hook.is_privileged,
            "environment": environment,
            "labels": labels,
            "volumes_from": [format!("container:{}", self.created.id)],
            "network_mode": service["network_mode"],
            "networks": (!networks.is_empty()).then_some(networks),
            "healthcheck": {"disable": true},
        });
        settings.as_object_mut()?.retain(|_, value| !value.is_null());
        Some(json!({"services": {name: settings}, "networks": existing}).to_string())
    }
}
