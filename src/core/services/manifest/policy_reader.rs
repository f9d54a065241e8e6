//! Reads the policies of manifests and of Compose files.

use std::collections::BTreeSet;

use overlay_api::ApiError;
use overlay_api::model::{Direction, Name, Peer, Policy, PolicyMode, Ports, Rule, Selector};
use overlay_api::text::Hinted;

use super::entry::{EXAMPLE, Entry, labels_of};
use super::file::not_yaml;
use super::punctuation;
use crate::cluster::intent::{MAX_POLICIES, MAX_RULES};
use crate::services::yaml::{self, Value};

/// The key of a policy whose slips are meant. Earlier releases ignore it.
pub(super) const AS_WRITTEN: &str = "x-as-written";

/// Whether [slips](Policy::check_slips) are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strictness {
    /// They are, as in all new input.
    Strict,
    /// They are not, as in a file that was deployed before.
    AsWritten,
}

/// Reads the policies of one file. It stops as soon as they are more than a cluster can have.
#[derive(Debug)]
pub struct PolicyReader {
    strictness: Strictness,
    policies: usize,
    rules: usize,
}

impl PolicyReader {
    /// A reader that has read nothing.
    pub const fn new(strictness: Strictness) -> Self {
        Self { strictness, policies: 0, rules: 0 }
    }

    /// Reads the settings of a policy as Compose prints them.
    ///
    /// # Errors
    /// The first mistake. It names the key, and the caller adds the place.
    pub fn read_json(&mut self, name: Name, settings: &serde_json::Value) -> Result<Policy, ApiError> {
        let (value, lines) = yaml::read_verbatim(settings.to_string().as_bytes())
            .map_err(|error| not_yaml(name.as_str(), &error))?;
        self.read(name, &Entry::top("", &value, &lines))
    }

    pub(super) fn read_all(&mut self, section: &Entry<'_>) -> Result<Vec<Policy>, ApiError> {
        section.entries()?.iter().map(|entry| self.read(entry.name()?, entry)).collect()
    }

    fn read(&mut self, name: Name, entry: &Entry<'_>) -> Result<Policy, ApiError> {
        self.policies += 1;
        if self.policies > MAX_POLICIES {
            let hint = "give the containers that have the same rules a tag, and one policy";
            return Err(entry.error(format!("a cluster has at most {MAX_POLICIES} policies"), hint));
        }
        let is_strict = self.strictness == Strictness::Strict && !is_as_written(entry);
        if is_strict {
            punctuation::check(entry)?;
        }
        let mut policy = Policy::new(name, Selector::default(), PolicyMode::default());
        let mut selector = None;
        for (key, entry) in entry.settings(&["for", "in", "out", "mode", "labels"])? {
            match key {
                "for" => selector = Some(subject(&entry, is_strict)?),
                "in" => policy.incoming = Some(self.rules(&entry, Direction::In, is_strict)?),
                "out" => policy.outgoing = Some(self.rules(&entry, Direction::Out, is_strict)?),
                "mode" => policy.mode = entry.parse()?,
                _ => policy.labels = labels_of(&entry)?,
            }
        }
        policy.selector = selector.ok_or_else(|| {
            let hint = "add a line such as `for: service=web`, or `for: all`";
            entry.error("the policy does not say whom it is for", hint)
        })?;
        policy.check().map_err(|error| entry.error(error, EXAMPLE))?;
        if is_strict {
            policy.check_slips(None).map_err(|slip| entry.refuse(slip))?;
        }
        Ok(policy)
    }

    fn rules(
        &mut self,
        list: &Entry<'_>,
        direction: Direction,
        is_strict: bool,
    ) -> Result<Vec<Rule>, ApiError> {
        let mut rules = Vec::new();
        if list.text().is_ok_and(|text| text == Rule::NONE) {
            return Ok(rules);
        }
        for item in list.items() {
            let (peers, ports) = if matches!(item.value, Value::Map(_)) {
                of_mapping(&item, direction, is_strict)?
            } else {
                of_text(&item, direction, is_strict)?
            };
            self.rules += peers.len();
            if self.rules > MAX_RULES {
                let cause =
                    format!("a cluster has at most {MAX_RULES} rules, and each other end counts as one");
                return Err(
                    item.error(cause, "use subnets in place of addresses, and tags in place of names")
                );
            }
            // Each peer gets a copy of the ports, so too many ports must fail at the first one.
            for peer in peers {
                let rule = Rule::new(peer, ports.clone());
                rule.check(direction).map_err(|error| item.invalid_value(error))?;
                rules.push(rule);
            }
        }
        Ok(rules)
    }
}

/// The other ends of an item of `in` or `out`, and their ports.
type Item = (Vec<Peer>, Option<BTreeSet<Ports>>);

pub(super) fn is_as_written(policy: &Entry<'_>) -> bool {
    policy.field(AS_WRITTEN).is_some_and(|entry| entry.truth() == Ok(true))
}

fn subject(entry: &Entry<'_>, is_strict: bool) -> Result<Selector, ApiError> {
    if matches!(entry.value, Value::List(_) | Value::Map(_)) {
        let hint = "write it as in `for: \"project=shop,service=web|api\"`";
        return Err(entry.error("expected one selector", hint));
    }
    if is_strict { Selector::read(entry.text()?).map_err(|slip| entry.refuse(slip)) } else { entry.parse() }
}

/// Reads a rule as the flags have it.
fn of_text(item: &Entry<'_>, direction: Direction, is_strict: bool) -> Result<Item, ApiError> {
    let rule = match item.text()? {
        Rule::NONE => return Err(item.error("`none` is no rule", format!("write `{direction}: []`"))),
        text if is_strict => Rule::read(text).map_err(|slip| item.refuse(slip))?,
        _ => item.parse()?,
    };
    Ok((vec![rule.peer], rule.ports))
}

fn of_mapping(item: &Entry<'_>, direction: Direction, is_strict: bool) -> Result<Item, ApiError> {
    let peer_key = direction.peer_key();
    // `settings` leaves out a key without a value, and a rule without its ports would allow all.
    if let Some(mistake) = item.value.entries().find_map(|(key, value)| wrong_key(key, value, direction)) {
        return Err(item.refuse(mistake));
    }
    let read_peer = |entry: &Entry<'_>| {
        if is_strict { Peer::read(entry.text()?).map_err(|slip| entry.refuse(slip)) } else { entry.parse() }
    };
    let read_ports = |it: &Entry<'_>| Rule::parse_ports(it.text()?).map_err(|error| it.invalid_value(error));
    let mut peers = Vec::new();
    let mut ports = None;
    for (key, entry) in item.settings(&[peer_key, "ports"])? {
        if key == peer_key {
            peers = entry.each(read_peer)?;
        } else {
            ports = Some(entry.each(read_ports)?.into_iter().flatten().collect());
        }
    }
    if peers.is_empty() {
        let hint = format!("add one, as in `{peer_key}: service=web`, or `{peer_key}: any`");
        return Err(item.error("the rule has no other end", hint));
    }
    Ok((peers, ports))
}

/// The mistakes in the keys of a rule for which a list of the right keys is no help.
fn wrong_key(key: &str, value: &Value, direction: Direction) -> Option<Hinted> {
    let peer_key = direction.peer_key();
    let hint = match key {
        _ if *value == Value::Null => {
            return Some(Hinted::new(format!("{key:?} has no value"), "give it one"));
        }
        "from" | "to" if key != peer_key => {
            format!("under `{direction}`, write `{peer_key}`; the policy's `for` is the other end")
        }
        "except" => format!("write it as in `{peer_key}: \"10.0.0.0/8 except 10.1.0.0/16,10.2.0.0/16\"`"),
        "protocol" => "write it as in `ports: [53/udp]`".to_owned(),
        "dns" => format!("write `{peer_key}: \"dns:{}\"`", value.text()?),
        _ => format!("write `{peer_key}: {}`", Selector::read(&format!("{key}={}", value.text()?)).ok()?),
    };
    Some(Hinted::new(format!("unknown key {key:?}"), hint))
}
