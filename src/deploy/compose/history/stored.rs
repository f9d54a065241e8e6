//! The history in a host's file. A host is a cache: it gets only the settings of its own services, and what it returns must match
//! a digest that the managers keep.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::text::Hinted;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{History, ReleasePart};
use crate::compose::{ProjectPlan, SurveyedHost, is_trusted, record_of, sha256};

/// The content of a host's file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredHistory {
    /// The whole history, in a file that an `overlayctl` up to 0.4.0 has written.
    #[serde(flatten)]
    plain: History,
    /// The history without any service's settings, as the text whose digest the managers keep.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    outline: String,
    /// The settings of the host's services.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    settings: BTreeSet<String>,
}

impl StoredHistory {
    /// Whether the host has no history.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The digest by which the managers know it.
    pub fn digest(&self) -> String {
        sha256(&self.outline)
    }

    /// Whether two files differ at most in their serial numbers, and in the digests that 0.6.0 has left in an outline.
    pub fn says_the_same(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|file| Some(file.history()?.outline()));
        self.settings == other.settings && one.zip(two).is_some_and(|(one, two)| one.says_the_same(&two))
    }

    fn history(&self) -> Option<History> {
        if !self.outline.is_empty() {
            return serde_json::from_str(&self.outline).ok();
        }
        Some(self.plain.clone())
    }
}

impl History {
    /// The newest genuine history of a project, with all settings that the hosts have of it, and a host that may have a newer one.
    /// `stored` has `None` for a host that could not tell.
    ///
    /// The managers lack the digest after an older `overlayctl`, or after a restore. Then a trusted host counts, and after those any.
    pub fn gather(
        project: &str,
        hosts: &[SurveyedHost],
        stored: &[Option<&StoredHistory>],
        seed: &str,
    ) -> (Self, Option<usize>) {
        let digests = record_of(project, hosts).histories;
        let announced = hosts.iter().map(|host| host.footprint.history).max().unwrap_or_default();
        let all: Vec<Option<Self>> = stored.iter().map(|file| (*file)?.history()).collect();
        let has_digests = digests.keys().any(|serial| *serial >= announced);
        let is_genuine = |host: usize| {
            stored[host].is_some_and(|file| {
                file.is_empty() || digests.values().any(|digest| *digest == file.digest())
            }) || !has_digests && is_trusted(hosts, host)
        };
        let mut found: Vec<_> =
            (0..hosts.len()).map(|host| if is_genuine(host) { all[host].as_ref() } else { None }).collect();
        let is_confirmed =
            has_digests || found.iter().flatten().any(|history| history.serial >= announced.max(1));
        if !is_confirmed {
            found = all.iter().map(Option::as_ref).collect();
        }
        let (mut history, ahead) = Self::newest(hosts, &found);
        if !is_confirmed {
            let holders = hosts
                .iter()
                .zip(&found)
                .filter(|(_, own)| own.is_some_and(|own| own.says_the_same(&history)));
            let vouchers: BTreeSet<_> = holders.map(|(host, _)| host.node.id).collect();
            history.parts_mut().for_each(|part| part.vouchers.clone_from(&vouchers));
        }
        history.open(stored.iter().flatten().flat_map(|file| &file.settings));
        (history.sealed(seed), ahead)
    }

    /// The history with a digest for each service. `seed` is random and secret.
    #[must_use]
    pub fn sealed(mut self, seed: &str) -> Self {
        self.parts_mut().for_each(|part| part.seal(seed));
        self
    }

    /// The digest of a sealed history.
    pub fn digest(&self) -> String {
        sha256(json!(self.outline()).to_string())
    }

    /// The file of a sealed history for one of the `hosts`, which has had the file `former`. It has the settings of the services
    /// that the plans put there. Those of other services stay where they are.
    pub fn for_host(
        &self,
        hosts: &[SurveyedHost],
        host: usize,
        former: Option<&StoredHistory>,
        plans: &[&ProjectPlan<'_>],
        seed: &str,
    ) -> StoredHistory {
        let mut known = former.map(|former| former.plain.clone()).unwrap_or_default().sealed(seed);
        let plain_texts: BTreeSet<&String> =
            known.parts_mut().flat_map(|part| part.settings.values()).collect();
        let has_had = |host: &SurveyedHost, name: &str| {
            host.footprint.services.contains(name) || host.footprint.spares.contains(name)
        };
        let may_have = |name: &String, text: &String| {
            let planned =
                plans.iter().flat_map(|plan| &plan.services).find(|plan| plan.service.name == *name);
            match (planned.filter(|plan| plan.hosts.values().any(|it| it.count > 0)), former) {
                (Some(plan), _) => plan.runs_on(host) || plan.has_spare_on(host),
                (None, None) => false,
                (None, Some(former)) if !former.outline.is_empty() => former.settings.contains(text),
                (None, Some(_)) => {
                    plain_texts.contains(text)
                        && (has_had(&hosts[host], name) || !hosts.iter().any(|other| has_had(other, name)))
                }
            }
        };
        let parts = self.releases().flat_map(|release| &release.parts);
        let all = parts.flat_map(|part| part.settings.iter().filter(|(name, _)| part.has(name)));
        let settings: BTreeSet<String> =
            all.filter(|(name, text)| may_have(name, text)).map(|(_, text)| text.clone()).collect();
        StoredHistory { plain: Self::default(), outline: json!(self.outline()).to_string(), settings }
    }

    fn outline(&self) -> Self {
        let mut outline = self.clone();
        outline.parts_mut().for_each(ReleasePart::conceal);
        outline
    }

    fn open<'a>(&mut self, settings: impl Iterator<Item = &'a String>) {
        let available: BTreeMap<_, _> = settings.map(|text| (sha256(text), text)).collect();
        self.parts_mut().for_each(|part| part.open(&available));
    }

    fn parts_mut(&mut self) -> impl Iterator<Item = &mut ReleasePart> {
        self.current.iter_mut().chain(&mut self.previous).flat_map(|release| &mut release.parts)
    }
}

/// Checks that a rollback has genuine settings for all that it changes. It also removes the services `removed`.
///
/// # Errors
/// The settings of a service are missing, or workers would decide for other hosts.
pub fn check_origin(
    part: &ReleasePart,
    hosts: &[SurveyedHost],
    plan: &ProjectPlan<'_>,
    removed: &BTreeSet<String>,
) -> Result<(), Hinted> {
    let up = "run `overlayctl compose up` with the file of the release that you want";
    let mut starting =
        plan.services.iter().filter(|it| it.recipients().next().is_some()).map(|it| &it.service.name);
    if let Some(name) = starting.find(|name| !part.settings.contains_key(*name)) {
        let cause = format!("no host that answers has the unaltered settings of {name} in that release");
        return Err(Hinted::new(cause, format!("only its own hosts keep them; bring one back, or {up}")));
    }
    let (vouchers, others): (Vec<_>, Vec<_>) =
        (0..hosts.len()).partition(|host| part.vouchers.contains(&hosts[*host].node.id));
    let is_changed = |host: usize| {
        plan.services.iter().any(|it| it.hosts.contains_key(&host) || it.spares.contains_key(&host))
            || !hosts[host].footprint.services.is_disjoint(removed)
    };
    let changes_cluster = !plan.networks.is_empty()
        || plan.policies.has_changes()
        || plan.services.iter().any(|it| !it.new_ports.is_empty());
    let is_trusted = part.vouchers.is_empty() || vouchers.iter().any(|host| is_trusted(hosts, *host));
    if is_trusted || !others.into_iter().any(is_changed) && (vouchers.len() > 1 || !changes_cluster) {
        return Ok(());
    }
    let worker = vouchers.first().map_or("a removed node", |host| hosts[*host].name());
    Err(Hinted::new(
        format!(
            "the managers have no digest of that release, and the record of it on {worker} would change other hosts"
        ),
        if vouchers.is_empty() {
            up.to_owned()
        } else {
            format!("if you trust {worker}, connect to it with -H; otherwise {up}")
        },
    ))
}
