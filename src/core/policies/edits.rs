//! Decides which command carries out a request to change policies. It is always one, so no node sees half of the change.

use std::collections::BTreeSet;

use overlay_api::model::{Direction, Name, Policy, PolicyMode, Rule, Selector, Term};
use overlay_api::text::Hinted;
use overlay_api::text::list;
use overlay_api::{ApiError, ErrorCode, PolicyChange, PolicyEdits, PolicyImpact, Verdict};
use serde_json::Value;

use super::selection::DIRECTIONS;
use crate::cluster::codec;
use crate::cluster::intent::{Batch, BatchPart, Command, Intent, IntentError, PolicyCommand, PolicyError};
use crate::services::manifest::OWNER;

/// The labels that say which file has made a policy.
const FILE_LABELS: [&str; 2] = [OWNER, "com.docker.compose.project"];
/// How many names a message lists.
const MAX_NAMED: usize = 3;

/// What a request to change policies takes.
#[derive(Debug)]
pub struct EditPlan {
    /// The command, unless there is nothing to do.
    pub command: Option<Command>,
    /// The intent after it.
    pub after: Intent,
    /// The policies that the request creates, changes or replaces.
    pub written: Vec<Policy>,
    /// Those that it removes.
    pub removed: Vec<Policy>,
    /// What the user may not expect.
    pub warnings: Vec<String>,
}

impl EditPlan {
    /// Plans the change, and checks that the managers will accept it.
    ///
    /// # Errors
    /// A policy is missing, exists already or becomes invalid, or the change is beyond a limit.
    pub fn new(edits: &PolicyEdits, intent: &Intent) -> Result<Self, ApiError> {
        let mut written = Vec::new();
        let mut warnings = Vec::new();
        if let Some(policy) = &edits.create {
            check_new(policy, intent)?;
            written.push(policy.clone());
        }
        for name in &edits.update {
            let present = intent.policy(name)?;
            let policy = updated(present, edits)?;
            warnings
                .extend(DIRECTIONS.into_iter().filter_map(|way| warning_of_closing(present, &policy, way)));
            written.push(policy);
        }
        let narrowed = narrowed_catch_alls(&written, edits, intent);
        warnings.extend(narrowed.iter().map(|Policy { name, selector, .. }| {
            format!("the policy {name} is now for {selector}, because it would have closed the containers that you audit")
        }));
        written.extend(edits.put.iter().cloned());
        let removed =
            Vec::from_iter(edits.remove.iter().filter_map(|name| intent.policies.get(name)).cloned());
        let batch = Batch {
            put_policies: written.iter().cloned().chain(narrowed).collect(),
            remove_policies: removed.iter().map(|policy| policy.name.clone()).collect(),
            ..Batch::default()
        };
        let after = result(&batch, intent)?;
        Ok(Self { command: command(edits, batch), after, written, removed, warnings })
    }

    /// Whether an intent is as the command leaves it.
    pub fn is_fulfilled(&self, intent: &Intent) -> bool {
        if let Some(Command::Policy(command)) = &self.command {
            return command.is_fulfilled(intent);
        }
        let mut names = self.written.iter().chain(&self.removed).map(|policy| &policy.name);
        names.all(|name| intent.policies.get(name) == self.after.policies.get(name))
    }
}

/// Checks that a request which only turns policies off, or only opens their directions, drops nothing that has passed. It takes
/// their rules out of force, so another policy that goes on enforcing may deny more than before.
///
/// # Errors
/// It does. The hint has the command that does what the user means.
pub fn check_opening(edits: &PolicyEdits, impact: &PolicyImpact) -> Result<(), ApiError> {
    let dropped = Vec::from_iter(impact.denied.iter().filter(|it| it.after == Verdict::Denied));
    let Some(example) = dropped.first() else { return Ok(()) };
    let others = BTreeSet::from_iter(dropped.iter().flat_map(|it| &it.policies).map(Name::to_string));
    let others = Vec::from_iter(others);
    let named = edits.update.join(" ");
    let mut only_audit = PolicyChange::default();
    only_audit.mode = Some(PolicyMode::Audit);
    let hint = if edits.change == only_audit {
        format!("turn them off together: overlayctl policy update {named} {} --mode audit", others.join(" "))
    } else if edits.change == PolicyChange::default() && !edits.open.is_empty() {
        let flags = String::from_iter(edits.open.iter().map(|direction| format!(" --{direction}-add any")));
        format!("allow everybody instead: overlayctl policy update {named}{flags}")
    } else {
        return Ok(());
    };
    let cause = format!(
        "{} would still enforce, and would deny connections that only {} allows, such as {} -> {}",
        list(&others, MAX_NAMED),
        list(&edits.update, MAX_NAMED),
        example.from,
        example.to
    );
    Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint))
}

fn check_new(policy: &Policy, intent: &Intent) -> Result<(), ApiError> {
    if intent.policies.get(&policy.name).is_some_and(|present| present != policy) {
        return Err(IntentError::from(PolicyError::Exists { name: policy.name.clone() }).into());
    }
    check_slips(policy, intent.policies.get(&policy.name))
}

/// [Checks the spelling](Rule::check_spelling) of the rules in the JSON of a policy, or of a change of policies. Returns a warning for each
/// null that allows all. The released schema has it, and generated clients send it for what they leave out.
///
/// # Errors
/// The first wrong spelling.
pub fn check_spelling(json: &Value) -> Result<Vec<String>, ApiError> {
    let of_field = |(key, value): (&String, &Value)| match (key.as_str(), value) {
        ("peer", Value::String(text)) => Rule::check_spelling(text).map(|()| Vec::new()).map_err(refusal),
        ("in" | "out" | "ports", Value::Null) => Ok(vec![format!("`{key}` is null, which allows all")]),
        ("labels" | "rules_rm", _) => Ok(Vec::new()),
        _ => check_spelling(value),
    };
    let warnings: Result<Vec<_>, _> = match json {
        Value::Array(items) => items.iter().map(check_spelling).collect(),
        Value::Object(fields) => fields.iter().map(of_field).collect(),
        _ => Ok(Vec::new()),
    };
    Ok(warnings?.concat())
}

fn refusal(slip: Hinted) -> ApiError {
    ApiError::new(ErrorCode::Invalid, slip.cause).hint(slip.hint)
}

fn check_slips(policy: &Policy, stored: Option<&Policy>) -> Result<(), ApiError> {
    policy.check_slips(stored).map_err(refusal)
}

fn updated(present: &Policy, edits: &PolicyEdits) -> Result<Policy, ApiError> {
    PolicyCommand::check_removals(present, &edits.change)?;
    let mut policy = PolicyCommand::changed(present.clone(), &edits.change);
    edits.open.iter().for_each(|direction| *policy.rules_mut(*direction) = None);
    if !edits.open.is_empty() && policy.mode != PolicyMode::Learn && !is_restrictive(&policy) {
        let name = &policy.name;
        let error = ApiError::new(ErrorCode::Invalid, format!("the policy {name} would restrict nothing"));
        return Err(error.hint(format!("remove it with `overlayctl policy rm {name}`")));
    }
    check_slips(&policy, Some(present))?;
    Ok(policy)
}

/// Whether a policy names a direction.
pub(super) const fn is_restrictive(policy: &Policy) -> bool {
    policy.incoming.is_some() || policy.outgoing.is_some()
}

/// The first rule of a direction closes it for all others, and the removal of the last rule does not open it.
fn warning_of_closing(present: &Policy, policy: &Policy, direction: Direction) -> Option<String> {
    let name = &policy.name;
    let state = match (present.rules(direction), policy.rules(direction)?) {
        (None, _) => "was open, and now allows only what you have added",
        (Some([_, ..]), []) => "has lost its last rule, and stays closed",
        _ => return None,
    };
    let has_both = policy.incoming.is_some() && policy.outgoing.is_some();
    let command = if has_both { format!("update {name} --{direction}-open") } else { format!("rm {name}") };
    Some(format!(
        "`{direction}` of the policy {name} {state}; `overlayctl policy {command}` opens it, unless another policy closes it"
    ))
}

/// A file may have a *catch-all*: a policy without rules that closes what its other policies do not open. It would close the
/// containers of a policy that begins to audit. Returns the catch-alls that leave these containers out from now on.
fn narrowed_catch_alls(updated: &[Policy], edits: &PolicyEdits, intent: &Intent) -> Vec<Policy> {
    if edits.change.mode != Some(PolicyMode::Audit) {
        return Vec::new();
    }
    let is_catch_all = |it: &&Policy| it.mode == PolicyMode::Enforce && it.all_rules().next().is_none();
    let is_left_alone = |it: &&Policy| updated.iter().all(|other| other.name != it.name);
    let narrow = |present: &Policy| {
        let mut policy = present.clone();
        for part in updated.iter().filter(|part| is_part_of(part, present)) {
            policy.selector = without(&policy.selector, &part.selector).unwrap_or(policy.selector);
        }
        (policy != *present).then_some(policy)
    };
    intent.policies.values().filter(is_catch_all).filter(is_left_alone).filter_map(narrow).collect()
}

/// Whether one file has made both, and the part restricts each direction that the catch-all does. So the part alone closes as much
/// when it enforces again.
fn is_part_of(part: &Policy, catch_all: &Policy) -> bool {
    let is_shared =
        |key: &&str| part.labels.get(*key).is_some_and(|it| catch_all.labels.get(*key) == Some(it));
    FILE_LABELS.iter().any(is_shared)
        && DIRECTIONS.into_iter().all(|way| catch_all.rules(way).is_none() || part.rules(way).is_some())
}

/// The selector for the containers of `whole` that `part` does not match, if that takes one more condition.
fn without(whole: &Selector, part: &Selector) -> Option<Selector> {
    let further = Vec::from_iter(part.terms().filter(|term| whole.terms().all(|other| other != *term)));
    let [further] = further[..] else { return None };
    let rules_it_out = |term: &Term| {
        let has_values = term.values.is_empty() || term.values.is_superset(&further.values);
        term.key == further.key && (!term.is_negated || has_values)
    };
    if whole.terms().any(rules_it_out) {
        return None;
    }
    let mut opposite = further.clone();
    opposite.is_negated = !further.is_negated;
    let selector = Selector::from_iter(whole.terms().cloned().chain([opposite]));
    (selector.to_string().len() <= Selector::MAX_LENGTH).then_some(selector)
}

fn result(batch: &Batch, intent: &Intent) -> Result<Intent, ApiError> {
    if *batch == Batch::default() {
        return Ok(intent.clone());
    }
    if codec::encode(batch).is_ok_and(|bytes| bytes.len() > Batch::MAX_BYTES) {
        let cause = format!("one command changes at most {} MB of policies", Batch::MAX_BYTES / 1_000_000);
        return Err(
            ApiError::new(ErrorCode::Invalid, cause).hint("change the policies of one project at a time")
        );
    }
    let after = batch.result(intent).map_err(|(part, error)| {
        let error = ApiError::from(*error);
        match part {
            BatchPart::Policy(name) if batch.put_policies.len() > 1 => {
                ApiError { error: format!("{name}: {}", error.error), ..error }
            }
            _ => error,
        }
    })?;
    intent.check_level(batch.level())?;
    Ok(after)
}

/// A batch replaces whole policies. So a change of one policy has its own command, which keeps what others change at the same time.
fn command(edits: &PolicyEdits, batch: Batch) -> Option<Command> {
    match (&batch.put_policies[..], &batch.remove_policies[..]) {
        ([], []) => None,
        ([policy], []) if edits.create.is_some() => {
            Some(Command::Policy(PolicyCommand::Create(policy.clone())))
        }
        ([policy], []) if edits.put.is_empty() && edits.open.is_empty() => {
            Some(Command::Policy(PolicyCommand::Update(policy.name.clone(), edits.change.clone())))
        }
        _ => Some(Command::Batch(batch)),
    }
}
