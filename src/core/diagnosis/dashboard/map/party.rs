//! The ends of connections and their groups, as people call them.

use overlay_api::model::{Peer, Selector, SelectorKey, Term};
use serde::Serialize;

/// One end of a connection, or a group of ends.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Party {
    /// An end has the text that a rule would name it by.
    pub(super) id: String,
    pub(super) kind: Kind,
    pub(super) name: String,
    /// The Compose project that it is a part of.
    pub(super) project: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Service,
    Container,
    /// The containers that any other selector chooses.
    Containers,
    Project,
    Name,
    Names,
    Address,
    Addresses,
    Host,
    Outside,
}

impl Kind {
    pub(super) const fn is_workload(self) -> bool {
        matches!(self, Self::Service | Self::Container | Self::Containers | Self::Project)
    }

    pub(super) const fn is_group(self) -> bool {
        matches!(self, Self::Project | Self::Names | Self::Addresses)
    }
}

/// An end, and then its groups from the narrowest on.
#[derive(Debug)]
pub(super) struct Lineage(Vec<Party>);

impl Lineage {
    pub(super) fn of(peer: &Peer) -> Self {
        let id = peer.to_string();
        Self(match peer {
            Peer::Containers(selector) => workload(selector),
            Peer::Dns(pattern) => {
                let name = pattern.as_str();
                let domain = name.rmatch_indices('.').nth(1).map_or(name, |(dot, _)| &name[dot + 1..]);
                vec![
                    Party::new(&id, Kind::Name, name),
                    Party::new(&format!("domain:{domain}"), Kind::Names, domain),
                    Party::new("names", Kind::Names, "Outside names"),
                ]
            }
            Peer::Subnet(..) => {
                vec![
                    Party::new(&id, Kind::Address, &id),
                    Party::new("addresses", Kind::Addresses, "Addresses"),
                ]
            }
            Peer::Host => vec![Party::new(&id, Kind::Host, &id)],
            _ => vec![Party::new(&id, Kind::Outside, &id)],
        })
    }

    pub(super) fn own(&self) -> &Party {
        &self.0[0]
    }

    /// The end itself at depth 0, and wider groups after it, as far as there are any.
    pub(super) fn at(&self, depth: usize) -> &Party {
        &self.0[depth.min(self.0.len() - 1)]
    }

    /// The depth of the party with this id.
    pub(super) fn position(&self, id: &str) -> Option<usize> {
        self.0.iter().position(|party| party.id == id)
    }

    /// The parties from the widest group down to the one with this id.
    pub(super) fn trail(&self, id: &str) -> Option<Vec<Party>> {
        Some(self.0[self.position(id)?..].iter().rev().cloned().collect())
    }
}

impl Party {
    fn new(id: &str, kind: Kind, name: &str) -> Self {
        Self { id: id.to_owned(), kind, name: name.to_owned(), project: None }
    }
}

fn workload(selector: &Selector) -> Vec<Party> {
    let project = selector.terms().find_map(|term| value_of(term, &SelectorKey::Project));
    let rest: Vec<_> =
        selector.terms().filter(|term| value_of(term, &SelectorKey::Project).is_none()).collect();
    let only = |key| if let [term] = rest[..] { value_of(term, &key) } else { None };
    let id = selector.to_string();
    let own = match (only(SelectorKey::Service), only(SelectorKey::Name)) {
        (Some(name), _) => Party::new(&id, Kind::Service, name),
        (_, Some(name)) => Party::new(&id, Kind::Container, name),
        _ if rest.is_empty() => Party::new(&id, Kind::Containers, &id),
        _ => Party::new(&id, Kind::Containers, &rest.into_iter().cloned().collect::<Selector>().to_string()),
    };
    let group = project.map(|name| Party::new(&format!("project:{name}"), Kind::Project, name));
    [Party { project: project.map(str::to_owned), ..own }].into_iter().chain(group).collect()
}

/// The value, if the term says that `key` has exactly this one.
fn value_of<'a>(term: &'a Term, key: &SelectorKey) -> Option<&'a str> {
    let is_plain = term.key == *key && !term.is_negated && term.values.len() == 1;
    term.values.first().filter(|_| is_plain).map(String::as_str)
}
