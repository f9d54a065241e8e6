//! Reads tables as `nft --json` prints them (libnftables-json(5)), and writes the changes for `nft -f`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::{
    Action, Family, Hook, Match, OwnRule, OwnRules, Place, Rule, RuleId, TUNNEL_COMMENT, Table, Test,
    TunnelChange, address_range,
};
use crate::containers::exposure::IFNAME_PREFIX;

/// The comment of the agent's rules for endpoints.
const COMMENT: &str = "overlayd";

/// The name of a table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableName {
    /// `ip`, `ip6` or `inet`, for example.
    pub family: String,
    /// The name within the family.
    pub name: String,
}

/// A table of nftables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listed {
    /// Its chains.
    pub table: Table,
    /// Whether only the program that made it can change it.
    pub is_owned: bool,
    /// Whether it has a flag that only [`has_flag`] can tell. In JSON, nft 1.0.6 prints another text in the place of a single flag.
    pub has_garbled_flag: bool,
    /// Whether it has rules that only iptables makes.
    pub has_xtables: bool,
}

impl Display for TableName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.family, self.name)
    }
}

impl Listed {
    /// The names of the chains that the kernel calls for packets between endpoints and the outside, or from the tunnel.
    pub fn base_chains(&self) -> BTreeSet<&str> {
        self.table.base_chains().map(|(name, _)| name).collect()
    }

    /// Leaves these base chains to another reader.
    pub fn ignore(&mut self, names: &[&str]) {
        for name in names {
            self.table.chains.remove(*name);
        }
    }
}

/// Reads a list of chains, or a whole ruleset. Tables that are switched off are left out. What is not understood may match any
/// packet.
///
/// # Errors
/// The text is no JSON.
pub fn parse(json: &str) -> Result<BTreeMap<TableName, Listed>, serde_json::Error> {
    let (mut tables, mut dormant) = (BTreeMap::<TableName, Listed>::new(), BTreeSet::new());
    let listing: Value = serde_json::from_str(json)?;
    for (kind, object) in items(&listing["nftables"]).iter().filter_map(tagged) {
        let field = |key: &str| text(&object[key]).to_owned();
        let name = TableName {
            family: field("family"),
            name: field(if kind == "table" { "name" } else { "table" }),
        };
        match kind {
            "table" => {
                let has_flag = |flag| items(&object["flags"]).iter().any(|value| value == flag);
                dormant.extend(has_flag("dormant").then(|| name.clone()));
                let listed = tables.entry(name).or_default();
                listed.is_owned = has_flag("owner");
                listed.has_garbled_flag = object["flags"].is_string() && !listed.is_owned;
            }
            "chain" => {
                let chain = tables.entry(name).or_default().table.chains.entry(field("name")).or_default();
                chain.policy_drops = object["policy"] == "drop";
                chain.is_dnat_hook = object["type"] == "nat" && object["hook"] == "prerouting";
                chain.hook = match (text(&object["type"]), text(&object["hook"])) {
                    ("filter", "forward") => Some(Hook::Forward),
                    ("filter", "input") => Some(Hook::Input),
                    ("filter", "prerouting") => Some(Hook::Prerouting),
                    _ => None,
                };
            }
            "rule" => add_rule(tables.entry(name).or_default(), object),
            _ => {}
        }
    }
    tables.retain(|name, _| !dormant.contains(name));
    Ok(tables)
}

/// The script that moves the agent's rules to these places.
pub fn script(name: &TableName, table: &Table, own: OwnRules<'_>, places: &[Place]) -> String {
    let mut script: String =
        table.own.iter().filter_map(|rule| deletion(name, &rule.place.chain, &rule.id)).collect();
    for place in places {
        let command = match table.rule_at(place).map(|rule| &rule.id) {
            Some(RuleId::Handle(handle)) => format!("insert rule {name} {} position {handle}", place.chain),
            _ => format!("add rule {name} {}", place.chain),
        };
        let (device, replies) = (own.device, "ct state established,related");
        let rules = [
            format!("iifname \"{device}\""),
            format!("oifname \"{device}\" {replies}"),
            format!("oifname \"{IFNAME_PREFIX}*\""),
            format!("iifname \"{IFNAME_PREFIX}*\" {replies}"),
        ];
        script.extend(
            rules[..own.count()].iter().map(|it| format!("{command} {it} accept comment \"{COMMENT}\"\n")),
        );
    }
    script
}

/// Returns the script for `nft` that changes the tunnel's rules.
pub fn tunnel_script(name: &TableName, TunnelChange { removed, added, device }: &TunnelChange) -> String {
    let mut script: String = removed.iter().filter_map(|(chain, id)| deletion(name, chain, id)).collect();
    for (chain, port) in added {
        let matches = tunnel_matches(device, *port);
        script += &format!("insert rule {name} {chain} {matches} accept comment \"{TUNNEL_COMMENT}\"\n");
    }
    script
}

/// The part of a rule that selects VXLAN from the tunnel.
pub fn tunnel_matches(device: &str, port: u16) -> String {
    format!("iifname \"{device}\" udp dport {port}")
}

fn deletion(name: &TableName, chain: &str, rule: &RuleId) -> Option<String> {
    let RuleId::Handle(handle) = rule else { return None };
    Some(format!("delete rule {name} {chain} handle {handle}\n"))
}

/// Finds a rule in the output of `nft --handle list ruleset`.
pub fn rule_text<'a>(ruleset: &'a str, name: &TableName, handle: u64) -> Option<&'a str> {
    let (start, end) = (format!("table {name} {{"), format!(" # handle {handle}"));
    let table = ruleset.lines().skip_while(|line| !line.starts_with(&start)).skip(1);
    table.take_while(|line| *line != "}").find_map(|line| line.trim().strip_suffix(&end))
}

/// Whether a table has a flag, by the output of `nft list ruleset`.
pub fn has_flag(ruleset: &str, name: &TableName, flag: &str) -> bool {
    let start = format!("table {name} {{");
    let table = ruleset.lines().skip_while(|line| !line.starts_with(&start)).take_while(|line| *line != "}");
    // The flags of sets are indented further.
    let mut flags = table.filter_map(|line| line.strip_prefix("\tflags ")).flat_map(|line| line.split(','));
    flags.any(|it| it.trim() == flag)
}

fn add_rule(listed: &mut Listed, rule: &Value) {
    let (name, id) = (text(&rule["chain"]), RuleId::Handle(rule["handle"].as_u64().unwrap_or_default()));
    let rules = &mut listed.table.chains.entry(name.to_owned()).or_default().rules;
    if rule["comment"] == COMMENT {
        listed.table.own.push(OwnRule { place: Place { chain: name.to_owned(), index: rules.len() }, id });
        return;
    }
    let is_for_tunnel = rule["comment"] == TUNNEL_COMMENT;
    let (mut matches, mut last, mut may_end) = (Vec::new(), Action::Count, false);
    for statement in items(&rule["expr"]) {
        let (kind, value) = tagged(statement).unwrap_or(("", statement));
        listed.has_xtables |= kind == "xt";
        match (kind, text(&value["type"]), text(&value["name"])) {
            ("counter", ..) | ("xt", "match", "comment") => {}
            ("match", ..) => {
                let (operator, left, right) = (text(&value["op"]), &value["left"], &value["right"]);
                let is_known = ["==", "!=", "in", "!"].contains(&operator);
                let test = if is_known { test(left, right) } else { Test::Unknown };
                // `missing` and 0 stand for no route.
                let is_opposite = test == Test::ReversePath && *right != true;
                matches.push(Match { test, negated: operator.starts_with('!') != is_opposite });
            }
            ("limit", ..) => matches.push(Match { test: Test::Limit, negated: value["inv"] == true }),
            // Each element of a map of verdicts is like a rule.
            ("vmap", ..) if value["data"]["set"].is_array() => {
                for element in items(&value["data"]["set"]) {
                    let key = Match { test: test(&value["key"], &element[0]), negated: false };
                    let matches = matches.iter().cloned().chain([key]).collect();
                    rules.push(Rule {
                        id: id.clone(),
                        matches,
                        action: action(&element[1]),
                        is_for_tunnel,
                        is_dnat: false,
                    });
                }
                return;
            }
            _ => {
                let next = action(statement);
                // A statement such as a quota ends the rule for some packets.
                if may_end {
                    matches.push(Match { test: Test::Unknown, negated: false });
                }
                may_end = next == Action::Other && kind != "mangle";
                if last != Action::Other || next != Action::Log {
                    last = next;
                }
            }
        }
    }
    let is_dnat = matches!(items(&rule["expr"]).last().and_then(tagged), Some(("dnat" | "redirect", _)));
    rules.push(Rule { id, matches, action: last, is_for_tunnel, is_dnat });
}

fn action(statement: &Value) -> Action {
    let Some((kind, value)) = tagged(statement) else { return Action::Other };
    match (kind, text(&value["name"])) {
        ("accept", _) => Action::Accept,
        ("drop", _) => Action::Drop,
        ("reject", _) | ("xt", "REJECT") => Action::Reject,
        ("return", _) => Action::Return,
        ("continue", _) => Action::Count,
        ("log", _) | ("xt", "LOG" | "NFLOG") => Action::Log,
        ("jump", _) => Action::Jump(text(&value["target"]).to_owned()),
        ("goto", _) => Action::Goto(text(&value["target"]).to_owned()),
        _ => Action::Other,
    }
}

fn test(left: &Value, right: &Value) -> Test {
    let values = items(right.get("set").unwrap_or(right));
    // An element with a comment or a counter is wrapped.
    let values = || values.iter().map(|value| value.get("elem").map_or(value, |element| &element["val"]));
    // The elements of a named set are never read: there may be a million.
    let name = |value: &Value| value.as_str().filter(|name| !name.starts_with('@')).map(str::to_owned);
    let names = || values().map(name).collect::<Option<Vec<_>>>();
    let ranges = || values().map(range).collect::<Option<Vec<_>>>();
    let Some((kind, what)) = tagged(left) else { return Test::Unknown };
    let test = match (kind, text(&what["protocol"]), text(what.get("key").unwrap_or(&what["field"]))) {
        ("meta", _, "iif" | "iifname") => names().map(Test::Input),
        ("meta", _, "oif" | "oifname") => names().map(Test::Output),
        ("meta", _, "nfproto" | "protocol") => match text(right) {
            "ipv4" | "ip" => Some(Test::Family(Family::V4)),
            "ipv6" | "ip6" => Some(Test::Family(Family::V6)),
            _ => None,
        },
        ("meta", _, "pkttype") => {
            names().map(|types| Test::Unicast(types.iter().any(|name| name == "host" || name == "unicast")))
        }
        ("meta", _, "l4proto") => {
            // nft prints the number of a protocol that the host's `/etc/protocols` does not name.
            let word = |value: &Value| name(value).or_else(|| Some(value.as_u64()?.to_string()));
            let words = values().map(word).collect::<Option<Vec<_>>>();
            let known = words.map(|words| words.iter().filter_map(|word| super::protocol(word)).collect());
            Some(Test::Protocol(known))
        }
        // These also test the family.
        ("payload", "ip", "protocol") | ("payload", "ip6", "nexthdr") => Some(Test::Protocol(None)),
        ("payload", header @ ("tcp" | "udp" | "th"), "dport") => {
            values().map(ports).collect::<Option<_>>().map(|ports| Test::Port(super::protocol(header), ports))
        }
        ("fib", ..) if right == "local" && items(&what["flags"]) == ["daddr"] => Some(Test::LocalDestination),
        ("fib", ..) => {
            let has_flags =
                ["saddr", "iif"].iter().all(|flag| items(&what["flags"]).iter().any(|it| it == flag));
            let asks_for_any = right.is_boolean() || *right == 0 || *right == "0";
            (what["result"] == "oif" && has_flags && asks_for_any).then_some(Test::ReversePath)
        }
        ("ct", _, "state") => names().map(Test::State),
        ("payload", "ip" | "ip6", "saddr") => ranges().map(Test::Source),
        ("payload", "ip" | "ip6", "daddr") => ranges().map(Test::Destination),
        _ => None,
    };
    let is_named_set = text(right).starts_with('@');
    test.unwrap_or(if is_named_set { Test::NamedSet } else { Test::Unknown })
}

fn range(value: &Value) -> Option<RangeInclusive<IpAddr>> {
    match tagged(value) {
        Some(("prefix", prefix)) => address_range(&format!("{}/{}", text(&prefix["addr"]), prefix["len"])),
        Some(("range", ends)) => Some(text(&ends[0]).parse().ok()?..=text(&ends[1]).parse().ok()?),
        _ => address_range(text(value)),
    }
}

fn ports(value: &Value) -> Option<RangeInclusive<u16>> {
    let port = |value: &Value| u16::try_from(value.as_u64()?).ok();
    match tagged(value) {
        Some(("range", ends)) => Some(port(&ends[0])?..=port(&ends[1])?),
        _ => Some(port(value)?..=port(value)?),
    }
}

/// The key and the value of an object that has one key.
fn tagged(value: &Value) -> Option<(&str, &Value)> {
    value.as_object()?.iter().next().map(|(key, value)| (key.as_str(), value))
}

/// nft prints a list of one value as that value.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(values) => values,
        Value::Null => &[],
        value => std::slice::from_ref(value),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
