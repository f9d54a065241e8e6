//! Reads a table as `iptables -S` prints it, and writes the changes for `iptables-restore`.

use std::ops::RangeInclusive;

use super::{
    Action, Hook, Match, OwnRule, OwnRules, Place, Rule, RuleId, TUNNEL_COMMENT, Table, Test, TunnelChange,
    address_range,
};
use crate::containers::exposure::IFNAME_PREFIX;

/// Reads a table. `device` is the one that the agent's rules name. What is not understood may match any packet.
pub fn parse(listing: &str, device: &str) -> Table {
    let mut table = Table::default();
    let mut lines = listing.lines().peekable();
    while let Some(line) = lines.next() {
        let words = words(line);
        let [command, name, rest @ ..] = &words[..] else { continue };
        if !["-P", "-N", "-A"].contains(command) {
            continue;
        }
        // Chains are printed before the first rule.
        let action = action(rest, &table);
        let chain = table.chains.entry((*name).to_owned()).or_default();
        if *command == "-P" {
            chain.policy_drops = rest == ["DROP"];
            chain.is_dnat_hook = *name == "PREROUTING";
            chain.hook = match *name {
                "FORWARD" => Some(Hook::Forward),
                "INPUT" => Some(Hook::Input),
                "PREROUTING" => Some(Hook::Prerouting),
                _ => None,
            };
        } else if *command == "-A" {
            // One rule of a pair alone is somebody else's.
            let pairs = own_rules(device).map(|pair| pair.map(|rule| format!("-A {name} {rule}")));
            let mut pairs = pairs.into_iter();
            if let Some(own) =
                pairs.find(|own| line == own[0] && lines.next_if_eq(&own[1].as_str()).is_some())
            {
                let place = Place { chain: (*name).to_owned(), index: chain.rules.len() };
                table.own.extend(own.map(|line| OwnRule { place: place.clone(), id: RuleId::Line(line) }));
            } else {
                let is_comment =
                    |words: &[&str]| words[0] == "--comment" && words[1].trim_matches('"') == TUNNEL_COMMENT;
                let (id, is_for_tunnel) = (RuleId::Line(line.to_owned()), rest.windows(2).any(is_comment));
                let is_dnat = matches!(split_at_target(rest).1, [_, "DNAT" | "REDIRECT", ..]);
                chain.rules.push(Rule { id, matches: matches(rest), action, is_for_tunnel, is_dnat });
            }
        }
    }
    table
}

/// The input for `iptables-restore --noflush` that moves the agent's rules to these places, in one step.
pub fn script(name: &str, table: &Table, own: OwnRules<'_>, places: &[Place]) -> String {
    let mut script = format!("*{name}\n");
    script.extend(table.own.iter().filter_map(|rule| deletion(&rule.id)));
    for Place { chain, index } in places {
        for (number, rule) in (index + 1..).zip(&own_rules(own.device).as_flattened()[..own.count()]) {
            script += &format!("-I {chain} {number} {rule}\n");
        }
    }
    script + "COMMIT\n"
}

/// Returns the input for `iptables-restore` that changes the tunnel's rules.
pub fn tunnel_script(name: &str, TunnelChange { removed, added, device }: &TunnelChange) -> String {
    let mut script = format!("*{name}\n");
    script.extend(removed.iter().filter_map(|(_, id)| deletion(id)));
    for (chain, port) in added {
        let matches = tunnel_matches(device, *port);
        script += &format!("-I {chain} 1 {matches} -m comment --comment {TUNNEL_COMMENT} -j ACCEPT\n");
    }
    script + "COMMIT\n"
}

/// The part of a rule that selects VXLAN from the tunnel.
pub fn tunnel_matches(device: &str, port: u16) -> String {
    format!("-i {device} -p udp -m udp --dport {port}")
}

fn deletion(rule: &RuleId) -> Option<String> {
    let RuleId::Line(line) = rule else { return None };
    Some(format!("{}\n", line.replacen("-A", "-D", 1)))
}

fn own_rules(device: &str) -> [[String; 2]; 2] {
    let pair = |requests: &str, replies: &str, device: &str| {
        [
            format!("{requests} {device} -j ACCEPT"),
            format!("{replies} {device} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
        ]
    };
    [pair("-i", "-o", device), pair("-o", "-i", &format!("{IFNAME_PREFIX}+"))]
}

/// Splits a line at the spaces outside of quotes.
fn words(line: &str) -> Vec<&str> {
    let (mut quoted, mut escaped) = (false, false);
    let is_space = |character| {
        quoted ^= character == '"' && !escaped;
        escaped = character == '\\' && !escaped;
        character == ' ' && !quoted
    };
    line.split(is_space).filter(|word| !word.is_empty()).collect()
}

/// Splits a rule before its target. A comment of one word has no quotes, also if it is `-j`.
fn split_at_target<'a, 'b>(words: &'a [&'b str]) -> (&'a [&'b str], &'a [&'b str]) {
    let is_target =
        |at: &usize| ["-j", "-g"].contains(&words[*at]) && words[..*at].last() != Some(&"--comment");
    words.split_at((0..words.len()).find(is_target).unwrap_or(words.len()))
}

fn action(words: &[&str], table: &Table) -> Action {
    match *split_at_target(words).1 {
        [] => Action::Count,
        ["-g", chain, ..] => Action::Goto(chain.to_owned()),
        [_, "ACCEPT", ..] => Action::Accept,
        [_, "DROP", ..] => Action::Drop,
        [_, "REJECT", ..] => Action::Reject,
        [_, "RETURN", ..] => Action::Return,
        [_, "LOG" | "NFLOG" | "AUDIT", ..] => Action::Log,
        [_, chain, ..] if table.has_chain(chain) => Action::Jump(chain.to_owned()),
        _ => Action::Other,
    }
}

fn matches(words: &[&str]) -> Vec<Match> {
    let mut matches = Vec::new();
    let all = split_at_target(words).0;
    let mut words = all.iter().copied().peekable();
    while let Some(mut option) = words.next() {
        let negated = option == "!";
        if negated {
            option = words.next().unwrap_or_default();
        }
        let value = words.next_if(|word| option == "--comment" || !(word.starts_with('-') || *word == "!"));
        if (option, value) == ("-m", Some("rpfilter")) && !all.contains(&"--loose") {
            matches.push(Match { test: Test::ReversePath, negated: all.contains(&"--invert") });
        } else {
            matches.extend(test(option, value.unwrap_or_default()).map(|test| Match { test, negated }));
        }
    }
    matches
}

/// `None` if the option says nothing about packets.
fn test(option: &str, value: &str) -> Option<Test> {
    let device =
        || vec![value.strip_suffix('+').map_or_else(|| value.to_owned(), |start| format!("{start}*"))];
    let addresses =
        |test: fn(_) -> Test| address_range(value).map_or(Test::Unknown, |range| test(vec![range]));
    Some(match (option, value) {
        ("-m", "comment" | "state" | "conntrack" | "limit" | "pkttype" | "addrtype")
        | ("-m", "tcp" | "udp" | "multiport")
        | ("--comment" | "--limit-burst" | "--validmark" | "--invert", _) => return None,
        ("-i", _) => Test::Input(device()),
        ("-o", _) => Test::Output(device()),
        ("-s", _) => addresses(Test::Source),
        ("-d", _) => addresses(Test::Destination),
        ("-p", _) => Test::Protocol(Some(Vec::from_iter(super::protocol(value)))),
        ("--dport" | "--dports", _) => value
            .split(',')
            .map(ports)
            .collect::<Option<_>>()
            .map_or(Test::Unknown, |ports| Test::Port(None, ports)),
        ("--state" | "--ctstate", _) => Test::State(value.split(',').map(str::to_lowercase).collect()),
        ("--match-set", _) => Test::NamedSet,
        ("--dst-type", "LOCAL") => Test::LocalDestination,
        ("--limit", _) => Test::Limit,
        ("--pkt-type", _) => Test::Unicast(value == "unicast"),
        ("--src-type" | "--dst-type", "BROADCAST" | "MULTICAST" | "ANYCAST") => Test::Unicast(false),
        _ => Test::Unknown,
    })
}

/// Reads a port, or a range such as `80:89`.
fn ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}
