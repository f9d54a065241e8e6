//! The policies of a project. They are written as in a manifest, but with the file's own names for services and networks. A policy
//! never selects a container of another project.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Direction, Name, Peer, Policy, Selector, SelectorKey, Term};
use overlay_api::text::Hinted;
use serde_json::Value;

use super::{Project, ProjectNetwork};
use crate::compose::json::entries;
use crate::compose::{ComposeError, POLICIES_KEY, PROJECT_LABEL};
use overlay_core::services::manifest::{PolicyReader, Strictness};

/// The key of a manifest that has its policies.
const SECTION: &str = "policies";

/// Returns the policies by the keys that lead to them. `all_profiles` is Compose's output with the inactive services, if known.
pub(super) fn read(
    project: &Project,
    all_profiles: &Value,
    strictness: Strictness,
) -> Result<BTreeMap<Vec<String>, Policy>, ComposeError> {
    let all = &project.document[POLICIES_KEY];
    // `policy suggest` prints a whole manifest.
    let is_manifest = all.get(SECTION).is_some_and(|section| !section["for"].is_string());
    let (all, above) = if is_manifest { (&all[SECTION], &[SECTION][..]) } else { (all, &[][..]) };
    let is_stray = |key: &&String| !["name", SECTION].contains(&key.as_str()) && !key.starts_with("x-");
    let stray = entries(&project.document[POLICIES_KEY]).map(|(key, _)| key).find(is_stray);
    if let Some(key) = stray.filter(|_| is_manifest) {
        return Err(ComposeError::of_policy(&[key], "it stands beside `policies`", "move it below that key"));
    } else if !all.is_object() && !all.is_null() {
        let hint = "give each policy a name, as in `db: {for: service=db, in: [service=web]}`";
        return Err(ComposeError::of_policy(above, "expected lines of the form `NAME: POLICY`", hint));
    }
    let scope = Scope { project, all_profiles, is_manifest };
    let mut reader = PolicyReader::new(strictness);
    let mut names = BTreeSet::new();
    let mut policies = BTreeMap::new();
    for (key, settings) in entries(all) {
        let keys = [above, &[key]].concat();
        let refuse = |Hinted { cause, hint, .. }| ComposeError::of_policy(&keys, cause, hint);
        let policy = scope.policy(&mut reader, key, settings).map_err(refuse)?;
        if !names.insert(policy.name.clone()) {
            let cause = format!("another policy of the file also gets the name {}", policy.name);
            return Err(refuse(Hinted::new(cause, "rename one of them")));
        }
        policies.insert(keys.into_iter().map(str::to_owned).collect(), policy);
    }
    Ok(policies)
}

/// Whether a selector can match only containers of this project.
pub(crate) fn is_confined(selector: &Selector, project: &str) -> bool {
    selector.terms().any(|term| *term == Term::is(SelectorKey::Project, project))
}

/// Translates the file's names into the cluster's.
struct Scope<'a> {
    project: &'a Project,
    /// Compose's output for all profiles. A policy must mean the same whichever are active.
    all_profiles: &'a Value,
    /// Whether the policies are a pasted manifest. There, a service that the file does not have is one of no project.
    is_manifest: bool,
}

impl Scope<'_> {
    fn policy(&self, reader: &mut PolicyReader, key: &str, settings: &Value) -> Result<Policy, Hinted> {
        let mut policy = reader
            .read_json(self.name(key)?, settings)
            .map_err(|error| Hinted::new(error.error, error.hint.unwrap_or_default()))?;
        policy.selector = self.subject(&policy.selector)?;
        for direction in [Direction::In, Direction::Out] {
            for rule in policy.rules_mut(direction).iter_mut().flatten() {
                if let Peer::Containers(selector) = &mut rule.peer {
                    *selector = self.peer(selector)?;
                }
            }
        }
        policy.labels.insert(PROJECT_LABEL.to_owned(), self.project.name.clone());
        Ok(policy)
    }

    fn name(&self, key: &str) -> Result<Name, Hinted> {
        let project = &self.project.name;
        let name =
            key.parse::<Name>().map_err(|error| Hinted::new(error.to_string(), "choose another name"))?;
        let has_prefix =
            key.strip_prefix(project).is_some_and(|it| it.is_empty() || it.starts_with(['-', '_']));
        Ok(if has_prefix { name } else { Name::fit(&format!("{project}-{key}")) })
    }

    /// Translates a policy's own selector. One that excludes this project is refused, because it would protect nothing.
    fn subject(&self, selector: &Selector) -> Result<Selector, Hinted> {
        let project = &self.project.name;
        let admits =
            |term: &Term| (term.values.is_empty() || term.values.contains(project)) != term.is_negated;
        match selector.terms().find(|term| term.key == SelectorKey::Project && !admits(term)) {
            Some(term) => Err(Hinted::new(
                format!("for: {term} excludes this project, which is {project}"),
                "leave the project out; `overlayctl apply` takes policies for other containers",
            )),
            None => self.translated(selector, true),
        }
    }

    fn peer(&self, selector: &Selector) -> Result<Selector, Hinted> {
        let is_service = |name: &String| {
            self.project.services.contains_key(name) || self.all_profiles["services"].get(name).is_some()
        };
        let is_of_file = |term: &Term| term.values.iter().any(is_service);
        let is_foreign = |term: &Term| {
            self.is_manifest && !term.is_negated && !term.values.is_empty() && !is_of_file(term)
        };
        let names_service =
            selector.terms().any(|term| term.key == SelectorKey::Service && !is_foreign(term));
        let names_project = selector.terms().any(|term| term.key == SelectorKey::Project);
        self.translated(selector, names_service && !names_project)
    }

    fn translated(&self, selector: &Selector, is_own: bool) -> Result<Selector, Hinted> {
        let mut terms = Vec::from_iter(selector.terms().cloned());
        for term in terms.iter_mut().filter(|term| term.key == SelectorKey::Network) {
            term.values = term.values.iter().map(|key| self.network(key)).collect::<Result<_, _>>()?;
        }
        terms.extend(is_own.then(|| Term::is(SelectorKey::Project, &self.project.name)));
        Ok(terms.into_iter().collect())
    }

    fn network(&self, key: &str) -> Result<String, Hinted> {
        let inactive = self.all_profiles["networks"].get(key);
        let inactive = inactive.and_then(|it| ProjectNetwork::read(&self.project.name, key, it).ok());
        match self.project.networks.get(key).or(inactive.as_ref()) {
            Some(ProjectNetwork::Local(_)) => Err(Hinted::new(
                format!("the network {key} is not the cluster's, so it selects no container"),
                "name the services instead",
            )),
            network => Ok(network.map_or(key, ProjectNetwork::name).to_owned()),
        }
    }
}
