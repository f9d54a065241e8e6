//! Reads rules and selectors that a user has just written, and finds the right spelling of those that it refuses.
//!
//! `FromStr` takes more, because it also reads what earlier releases have stored.

use std::collections::BTreeSet;

use super::{Peer, Ports, Rule, Selector};
use crate::model::{Invalid, Prefix};
use crate::text::Hinted;

/// No other spellings are tried for a longer text, because each one is parsed.
const MAX_RESPELLED: usize = 600;

impl Rule {
    /// Reads a new rule.
    ///
    /// # Errors
    /// It is invalid, or hardly means what its author meant.
    pub fn read(text: &str) -> Result<Self, Hinted> {
        let usual = "write it as in 'service=api port 80,443', with a rule for each other end";
        let rule = text.parse::<Self>().map_err(with_hint(usual)).map_err(|it| with_spelling(it, text))?;
        rule.check_slips()?;
        Self::check_spelling(text)?;
        Ok(rule)
    }

    /// Refuses the text of a new rule, or of its other end, if it gets wider when it is parsed.
    ///
    /// # Errors
    /// A subnet has host bits, or a wildcard has lost its domain.
    pub fn check_spelling(text: &str) -> Result<(), Hinted> {
        let name = text.trim().strip_prefix("dns:").and_then(|rest| rest.split_whitespace().next());
        if name == Some("*.") {
            return Err(Hinted::new("dns:*. has no domain", "add the domain, or write dns:* for all names"));
        }
        Prefix::check_host_bits(text)
    }

    /// Refuses a rule that hardly means what its author meant.
    pub(super) fn check_slips(&self) -> Result<(), Hinted> {
        self.peer.check_slips().map_err(|error| with_spelling(error, &self.to_string()))
    }
}

impl Peer {
    /// Reads the other end of a new rule, whose ports stand apart.
    ///
    /// # Errors
    /// It is invalid, or hardly means what its author meant.
    pub fn read(text: &str) -> Result<Self, Hinted> {
        Rule::check_spelling(text)?;
        read_peer(text).map_err(|error| {
            let Some(rule) = respelled(text) else { return error };
            let ports = rule.ports_text(", ").map(|ports| format!(", and beside it `ports: [{ports}]`"));
            Hinted::new(error.cause, format!("write '{}'{}", rule.peer, ports.unwrap_or_default()))
        })
    }
}

impl Selector {
    /// Reads the selector of a new policy.
    ///
    /// # Errors
    /// It is invalid, or hardly means what its author meant.
    pub fn read(text: &str) -> Result<Self, Hinted> {
        let selector = text.parse::<Self>().map_err(|error| match respelled(text) {
            Some(Rule { peer: Peer::Containers(meant), .. }) => with_hint(&format!("write '{meant}'"))(error),
            _ => with_hint("write it as in 'project=shop,service=web|api', or 'all'")(error),
        })?;
        selector.check_slips()?;
        Ok(selector)
    }
}

fn read_peer(text: &str) -> Result<Peer, Hinted> {
    let usual = "write it as in service=api, 10.0.0.0/8 or dns:example.com, and several as a list";
    let peer = text.parse::<Peer>().map_err(with_hint(usual))?;
    peer.check_slips()?;
    Ok(peer)
}

fn with_hint(hint: &str) -> impl Fn(Invalid) -> Hinted {
    move |error| Hinted::new(error.to_string(), hint)
}

/// Gives an error the right spelling of a rule as its hint, if that can be guessed.
fn with_spelling(error: Hinted, text: &str) -> Hinted {
    match respelled(text) {
        Some(rule) => Hinted::new(error.cause, format!("write '{rule}'")),
        None => error,
    }
}

/// The rule that a text would be in the notation of other tools, such as `api:5432` or a URL.
fn respelled(text: &str) -> Option<Rule> {
    if text.len() > MAX_RESPELLED {
        return None;
    }
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    if let Some((scheme, rest)) = text.split_once("://") {
        return of_url(scheme, rest);
    }
    let with_ports = text.match_indices([' ', ':', ',']).find_map(|(at, _)| {
        let ports = respelled_ports(&text[at + 1..])?;
        Some(Rule::new(respelled_peer(&text[..at])?, Some(ports)))
    });
    with_ports.or_else(|| Some(Rule::new(respelled_peer(&text)?, None)))
}

fn of_url(scheme: &str, rest: &str) -> Option<Rule> {
    let authority = rest.split(['/', '?', '#', ' ']).next()?.rsplit('@').next()?;
    let mut rule = respelled(authority)?;
    if rule.ports.is_none() {
        let (_, port) = [("http", 80), ("https", 443)].into_iter().find(|(it, _)| scheme.ends_with(it))?;
        rule.ports = Some([Ports::one(Ports::TCP, port)].into());
    }
    Some(rule)
}

fn respelled_peer(text: &str) -> Option<Peer> {
    let text = text.trim_matches(['[', ']', ' ']);
    let lower = text.to_ascii_lowercase();
    let is_name =
        text.ends_with(char::is_alphabetic) && lower != Rule::NONE && text.parse::<Ports>().is_err();
    let prefix = if text.contains('.') { "dns:" } else { "service=" };
    let spellings =
        [text.to_owned(), lower.replace(',', "|"), lower.replace(':', "="), lower.replace('=', ":"), lower];
    let as_name = is_name.then(|| format!("{prefix}{text}"));
    spellings.into_iter().chain(as_name).find_map(|spelling| read_peer(&spelling).ok())
}

fn respelled_ports(text: &str) -> Option<BTreeSet<Ports>> {
    let lower = text.to_ascii_lowercase();
    let list = lower.strip_prefix("ports").or_else(|| lower.strip_prefix("port")).unwrap_or(&lower);
    let words = list.trim_start_matches([' ', ':', '=']).split([' ', ',', '[', ']']);
    let read = |word: &str| {
        let turned = word.split_once('/').map(|(protocol, port)| format!("{port}/{protocol}"));
        word.parse::<Ports>().ok().or_else(|| turned?.parse().ok())
    };
    let all: BTreeSet<Ports> = words.filter(|word| !word.is_empty()).map(read).collect::<Option<_>>()?;
    // `udp 53` does not mean all of UDP.
    let is_clear = all.len() == 1 || all.iter().all(|ports| ports.range().is_some());
    (is_clear && !all.is_empty()).then_some(all)
}
