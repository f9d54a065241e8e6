//! `--filter`, as Docker has it: different keys must all match, and of the values of one key, any. Labels must all match.

use std::ffi::OsStr;
use std::marker::PhantomData;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Args, Command};
use ipnet::IpNet;
use overlay_api::model::{Invalid, Labels, Peer, Prefix, Selector};
use overlay_api::text::list;

use crate::parse::with_hint;

/// A row of a list, with the keys by which users filter it.
pub(crate) trait Filtered: Sized + 'static {
    const KEYS: &[Key<Self>];
}

/// A key's name, how its values are compared, and the values that a row has.
pub(crate) struct Key<T>(pub(crate) &'static str, pub(crate) Comparison, pub(crate) fn(&T) -> Vec<String>);

/// How the user's value is compared with those of a row. Only labels tell capitals from small letters.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Comparison {
    Whole,
    Start,
    /// Any part. `^` and `$` stand for the start and the end.
    Part,
    /// The whole value, which is one of these.
    Word(&'static [&'static str]),
    /// An address, or a subnet that contains it.
    Address,
    /// A subnet that has an address in common with the user's address or subnet.
    Overlap,
    /// `KEY=VALUE`, or a key with any value.
    Label,
    /// A selector that has each of the user's conditions.
    Selector,
    /// A selector that has each of the user's conditions, an address in the user's subnet, a DNS name that the user's pattern
    /// matches, `host` or `outside`.
    Peer,
}

/// The values of a row for a key.
pub(crate) fn texts(values: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

/// The values of a row for [`Comparison::Label`].
pub(crate) fn labels(labels: &Labels) -> Vec<String> {
    texts(labels.iter().map(|(key, value)| format!("{key}={value}")))
}

#[derive(Debug, Args)]
pub(crate) struct Filters<T: Filtered> {
    #[arg(
        id = "filter",
        short,
        long,
        value_name = "KEY=VALUE",
        value_parser = ConditionParser(T::KEYS.iter().map(|key| (key.0, key.1)).collect()),
        hide_possible_values = true,
        help = format!(
            "Show only what matches, or with \"!=\" what does not; may be repeated [keys: {}]",
            texts(T::KEYS.iter().map(|key| key.0)).join(", ")
        )
    )]
    conditions: Vec<Condition>,
    #[arg(skip)]
    rows: PhantomData<T>,
}

impl<T: Filtered> Filters<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether the user filters by this key. The values of some keys take further requests.
    pub(crate) fn have(&self, key: &str) -> bool {
        self.conditions.iter().any(|condition| condition.key == key)
    }

    pub(crate) fn pass(&self, row: &T) -> bool {
        T::KEYS.iter().filter(|key| self.have(key.0)).all(|Key(name, comparison, values)| {
            let values = values(row);
            let matches = |it: &&Condition| values.iter().any(|value| comparison.matches(&it.value, value));
            let (unwanted, wanted): (Vec<_>, Vec<_>) =
                self.conditions.iter().filter(|it| it.key == *name).partition(|it| it.is_negated);
            let is_wanted = match comparison {
                Comparison::Label => wanted.iter().all(matches),
                _ => wanted.is_empty() || wanted.iter().any(matches),
            };
            is_wanted && !unwanted.iter().any(matches)
        })
    }

    /// The rows that pass.
    pub(crate) fn select(&self, rows: impl IntoIterator<Item = T>) -> Vec<T> {
        rows.into_iter().filter(|row| self.pass(row)).collect()
    }
}

impl Comparison {
    fn matches(self, wanted: &str, value: &str) -> bool {
        let small_wanted = wanted.to_lowercase();
        let small = value.to_lowercase();
        match self {
            Self::Whole | Self::Word(_) => small == small_wanted,
            Self::Start => small.starts_with(&small_wanted),
            Self::Part => format!("^{small}$").contains(&small_wanted),
            Self::Address => subnet(wanted).zip(subnet(value)).is_some_and(|(net, it)| net.contains(&it)),
            Self::Overlap => subnet(wanted)
                .zip(subnet(value))
                .is_some_and(|(net, it)| net.contains(&it) || it.contains(&net)),
            Self::Label => value == wanted || value.split_once('=').is_some_and(|(key, _)| key == wanted),
            Self::Selector | Self::Peer => {
                peer(wanted).is_ok_and(|wanted| peer(value).is_ok_and(|value| covers(&wanted, &value)))
            }
        }
    }
}

/// Reads the other end of a rule in small letters. `dns:` alone stands for all names.
fn peer(text: &str) -> Result<Peer, Invalid> {
    match text.trim().to_lowercase().as_str() {
        "dns:" => "dns:*".parse(),
        text => text.parse(),
    }
}

fn covers(wanted: &Peer, peer: &Peer) -> bool {
    match (wanted, peer) {
        // The selector `all` has no conditions, and matches only itself.
        (Peer::Containers(wanted), Peer::Containers(selector)) if *wanted != Selector::default() => {
            wanted.terms().all(|term| selector.terms().any(|other| other == term))
        }
        (Peer::Subnet(wanted, except), Peer::Subnet(net, _)) => {
            wanted.contains(net) && !except.iter().any(|excepted| excepted.contains(net))
        }
        (Peer::Dns(wanted), Peer::Dns(name)) => wanted.matches(name.as_str()),
        _ => wanted == peer,
    }
}

fn subnet(text: &str) -> Option<IpNet> {
    text.parse().ok().map(Prefix::net)
}

#[derive(Debug, Clone)]
struct Condition {
    key: &'static str,
    is_negated: bool,
    value: String,
}

/// Takes the keys of one list.
#[derive(Clone)]
struct ConditionParser(Vec<(&'static str, Comparison)>);

impl ConditionParser {
    fn condition(&self, text: &str) -> Result<Condition, String> {
        if text.contains("{{") {
            return Err(with_hint("there are no templates", "send the output of `-o json` through jq"));
        }
        let keys = format!("the keys are {}", list(&texts(self.0.iter().map(|key| key.0)), usize::MAX));
        let (name, value) = text
            .split_once('=')
            .filter(|(_, value)| !value.is_empty())
            .ok_or_else(|| with_hint("expected KEY=VALUE", &keys))?;
        let (name, is_negated) = name.strip_suffix('!').map_or((name, false), |name| (name, true));
        let (key, comparison) = *(self.0.iter().find(|key| key.0.eq_ignore_ascii_case(name.trim())))
            .ok_or_else(|| with_hint(format!("unknown key {name:?}"), &keys))?;
        let invalid = |error: Invalid| {
            with_hint(
                error.to_string(),
                &format!("{key} takes whole conditions, as in {key}=project=shop,service=db"),
            )
        };
        match comparison {
            Comparison::Word(words) if !words.iter().any(|word| word.eq_ignore_ascii_case(value)) => Err(
                with_hint(format!("{key} cannot be {value:?}"), &format!("use one of {}", words.join(", "))),
            ),
            Comparison::Address | Comparison::Overlap if subnet(value).is_none() => {
                Err("expected an address such as 10.1.0.2, or a subnet such as 10.1.0.0/24".to_owned())
            }
            Comparison::Selector => value.to_lowercase().parse::<Selector>().map(drop).map_err(invalid),
            Comparison::Peer => peer(value).map(drop).map_err(invalid),
            _ => Ok(()),
        }?;
        Ok(Condition { key, is_negated, value: value.to_owned() })
    }
}

impl TypedValueParser for ConditionParser {
    type Value = Condition;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Condition, clap::Error> {
        let parser = self.clone();
        (move |text: &str| parser.condition(text)).parse_ref(command, arg, value)
    }

    /// The shell offers these.
    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().flat_map(|(key, comparison)| {
            let words = if let Comparison::Word(words) = comparison { *words } else { &[""] };
            words.iter().map(move |word| PossibleValue::new(format!("{key}={word}")))
        })))
    }
}
