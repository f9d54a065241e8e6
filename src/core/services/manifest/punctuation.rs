//! Finds the rules that YAML has read otherwise than their author. In brackets and braces, a comma ends a value, so
//! `[project=shop,service=web]` would allow all of the project, and that service of any other.
//!
//! This needs the file as it is written. What is no rule at all is left to the reader.

use overlay_api::ApiError;
use overlay_api::model::{Peer, Rule, Selector};
use overlay_api::text::Hinted;

use super::entry::{Entry, usual_spelling};
use crate::services::yaml::{Comma, Value};

/// The keys of policies and rules. One of them without a value is not the rest of another value.
const KEYS: [&str; 8] = ["for", "in", "out", "mode", "labels", "from", "to", "ports"];

/// Checks a policy, or the part of one that a file has.
pub(super) fn check(policy: &Entry<'_>) -> Result<(), ApiError> {
    check_braces(policy)?;
    for (_, list) in policy.fields().filter(|(key, _)| ["in", "out"].contains(&usual_spelling(key).as_str()))
    {
        check_list(&list)?;
        for rule in list.items() {
            check_braces(&rule)?;
            let mut peers = rule.fields().filter(|(key, _)| ["from", "to"].contains(key));
            peers.try_for_each(|(_, peers)| check_list(&peers))?;
        }
    }
    Ok(())
}

/// In braces, what follows a comma becomes a key without a value.
fn check_braces(mapping: &Entry<'_>) -> Result<(), ApiError> {
    let is_rest = |(key, value): &&(&str, &Value)| {
        let is_known = KEYS.contains(key) || KEYS.contains(&usual_spelling(key).as_str());
        **value == Value::Null && !is_known && !key.starts_with("x-")
    };
    let entries = Vec::from_iter(mapping.value.entries());
    for (index, (key, value)) in entries.iter().enumerate() {
        let Value::Text(first) = value else { continue };
        let rest = Vec::from_iter(entries[index + 1..].iter().take_while(is_rest).map(|(rest, _)| *rest));
        if rest.is_empty() || *key == "mode" {
            continue;
        }
        let parts = [&[first.as_str()], &rest[..]].concat();
        let joined = parts.join(",");
        let hint = match *key {
            "for" => match Selector::read(&joined) {
                Ok(_) => format!("write `for: \"{joined}\"`"),
                // It may be a misspelt key.
                Err(_) if !rest[0].contains('=') => continue,
                Err(slip) => slip.hint,
            },
            _ if Rule::read(&joined).is_ok() => format!("write `{key}: \"{joined}\"`"),
            _ => format!("write `{key}: [{}]`", parts.join(", ")),
        };
        return Err(
            mapping.error(format!("{:?} has no value", rest[0]), format!("a comma ends a value, so {hint}"))
        );
    }
    Ok(())
}

fn check_list(list: &Entry<'_>) -> Result<(), ApiError> {
    let items = Vec::from_iter(list.items());
    for (index, item) in items.iter().enumerate() {
        // A list as a whole may have one of Compose's tags.
        if let Some(tag) =
            item.lines.tag.as_ref().filter(|tag| !["!override", "!reset"].contains(&tag.as_str()))
        {
            let hint = "no rule denies; exclude as in 'service!=web' or '10.0.0.0/8 except 10.1.0.0/16'";
            return Err(item.error(format!("YAML takes {tag} for a tag, and ignores it"), hint));
        }
        if let Some(slip) = slip_after(&items[index..]) {
            return Err(item.refuse(slip));
        }
    }
    Ok(())
}

/// What is wrong with the comma behind the first of these items.
fn slip_after(items: &[Entry<'_>]) -> Option<Hinted> {
    let [one, other, further @ ..] = items else { return None };
    let Value::Text(first) = one.value else { return None };
    let Value::Text(second) = other.value else { return None };
    let rule = first.parse::<Rule>().ok()?;
    let comma = other.lines.comma;
    let joined = format!("{first},{second}");
    if is_one_rule(&rule, second, comma) && Rule::read(&joined).is_ok() {
        let whole = with_further_parts(joined, further);
        return Some(Hinted::new(
            format!("YAML reads {whole} as several items, of which each is enough"),
            format!(
                "write \"{whole}\" in quotes if it is one rule, or else give each item a line with a dash"
            ),
        ));
    }
    let next = second.parse::<Rule>().ok().filter(|_| rule.ports.is_none())?;
    match (&rule.peer, &next.peer) {
        _ if ["all", "any"].contains(&first.as_str()) && second.contains("!=") => Some(Hinted::new(
            format!("{second} keeps nobody out, because {first} is enough"),
            format!("no rule denies, so remove `{first}`"),
        )),
        _ if comma != Some(Comma::Tight) => None,
        (Peer::Subnet(net, except), Peer::Subnet(stranger, _)) if !except.is_empty() => Some(Hinted::new(
            format!("YAML reads {stranger} as a rule that allows it, and not as an exception of {net}"),
            "remove it, or put a space after the comma if it is to be allowed",
        )),
        _ => next.ports.is_some().then(|| {
            Hinted::new(
                format!("YAML reads {joined} as two items, so {first} gets all ports"),
                "give each item its ports, or put a space after the comma if all ports are meant",
            )
        }),
    }
}

/// Whether the author means the text `second` as a part of the rule before it, provided that the two make a valid rule.
fn is_one_rule(first: &Rule, second: &str, comma: Option<Comma>) -> bool {
    let Ok(second) = second.parse::<Rule>() else {
        // It may be a further port.
        return first.ports.is_some();
    };
    match (&first.peer, &second.peer) {
        // As a rule, it has an effect only inside of an exception.
        (Peer::Subnet(_, except), Peer::Subnet(net, _)) => {
            comma == Some(Comma::Tight) || !except.iter().any(|hole| hole.contains(net))
        }
        (Peer::Containers(one), Peer::Containers(other)) => {
            let terms = Vec::from_iter(one.terms().chain(other.terms()));
            let has_two_keys = terms.windows(2).any(|pair| pair[0].key != pair[1].key);
            let excludes = terms.iter().any(|term| term.is_negated);
            (excludes && comma.is_some()) || (has_two_keys && comma == Some(Comma::Tight))
        }
        _ => false,
    }
}

/// Adds items to a rule as long as it stays valid.
fn with_further_parts(mut rule: String, items: &[Entry<'_>]) -> String {
    for item in items.iter().take(Rule::MAX_PORTS) {
        let longer = item.text().map(|text| format!("{rule},{text}"));
        match longer {
            Ok(longer) if Rule::read(&longer).is_ok() => rule = longer,
            _ => break,
        }
    }
    rule
}
