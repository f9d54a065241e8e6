//! The verdicts of Cyclonus (<https://github.com/mattfenwick/cyclonus>), which tests the network policies of Kubernetes.
//!
//! `CYCLONUS_VERDICTS` is the path of a file with one step on each line: its `namespaces`, `pods` and `policies`, and in `allowed` a
//! table for each port, whose rows are the senders. `make test-long` runs the comparison whenever that file is there.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{HashMap, Map, MapData};
use overlay_abi::Address;
use overlay_abi::policies::{
    ANYBODY, Guard, RuleKey, SecurityIdentity, SecurityIdentityKey, direction, map, mode,
};
use overlay_api::model::Ports;
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually, pinned_maps};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use crate::steps::TIMEOUT;

const PROTOCOLS: [(&str, u8); 3] = [("tcp", Ports::TCP), ("udp", Ports::UDP), ("sctp", 132)];

/// The places of sender and receiver, the protocol, and the port.
type Probe = (usize, usize, u8, u16);

struct Pod<'a> {
    node: &'a Node,
    endpoint: LabEndpoint,
    address: Ipv4Addr,
    /// A raw socket for each of the protocols.
    sockets: Vec<Socket>,
}

#[test]
#[ignore = "needs CYCLONUS_VERDICTS"]
fn the_maps_and_real_packets_agree_with_the_long_list_of_cyclonus() {
    let steps =
        std::fs::read_to_string(std::env::var_os("CYCLONUS_VERDICTS").expect("CYCLONUS_VERDICTS")).unwrap();
    Lab::run(Topology::of(3).without_capture(), |lab| {
        lab.form_cluster()?;
        let [manager, ..] = lab.nodes::<3>();
        manager.ctl(&["network", "create", "pods", "--subnet", "10.7.0.0/22"])?;
        let (file, mut running) = (lab.folder().join("policies.json"), BTreeMap::new());
        let (mut verdicts, mut tables, mut source_port) = (0, BTreeSet::new(), 20_000);
        for (number, line) in steps.lines().enumerate() {
            let step: Value = serde_json::from_str(line)?;
            let pods = start_pods(lab, &step, &mut running, number)?;
            let policies =
                items(&step["policies"]).enumerate().map(|(place, it)| (format!("p{place}"), policy(it)));
            std::fs::write(
                &file,
                json!({"name": "cyclonus", "policies": Value::from_iter(policies)}).to_string(),
            )?;
            manager.ctl(&["apply", "--prune", "-f", &file.to_string_lossy()])?;
            let (all, allowed) = probes(&step)?;
            let what = format!("step {} of case {}", step["step"], step["case"]);
            let version = manager.status()?.intent_version;
            eventually(&format!("the maps agree in {what}"), TIMEOUT, || {
                ensure!(
                    lab.all_nodes()
                        .iter()
                        .all(|node| node.status().is_ok_and(|it| it.intent_version >= version))
                );
                agree(&allowed, &look_up(&pods, &all)?)
            })?;
            // What a container sends to itself does not leave it.
            let between = |probes: &BTreeSet<Probe>| {
                BTreeSet::from_iter(probes.iter().copied().filter(|it| it.0 != it.1))
            };
            eventually(&format!("packets agree in {what}"), TIMEOUT, || {
                source_port += 1;
                agree(&between(&allowed), &send(&pods, &between(&all), source_port)?)
            })?;
            verdicts += all.len();
            tables.insert(step["allowed"].to_string());
        }
        println!("{verdicts} verdicts in {} distinct tables agree", tables.len());
        ensure!(verdicts > 0);
        Ok(())
    });
}

fn agree(expected: &BTreeSet<Probe>, found: &BTreeSet<Probe>) -> Result<()> {
    ensure!(found == expected, "too many: {:?}; too few: {:?}", found - expected, expected - found);
    Ok(())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn pairs(labels: &Value) -> impl Iterator<Item = (&String, &str)> {
    labels.as_object().into_iter().flatten().map(|(key, value)| (key, text(value)))
}

/// All probes of a step, and the allowed ones.
fn probes(step: &Value) -> Result<(BTreeSet<Probe>, BTreeSet<Probe>)> {
    let (mut all, mut allowed) = (BTreeSet::new(), BTreeSet::new());
    for ((name, protocol), port) in
        PROTOCOLS.into_iter().flat_map(|protocol| [(protocol, 80), (protocol, 81)])
    {
        for (from, row) in
            step["allowed"][format!("{port}/{name}")].as_array().context("no table")?.iter().enumerate()
        {
            for (to, verdict) in text(row).chars().enumerate() {
                all.insert((from, to, protocol, port));
                allowed.extend((verdict == '1').then_some((from, to, protocol, port)));
            }
        }
    }
    Ok((all, allowed))
}

/// Replaces the pods that differ. They are known by the flags of `endpoint attach`: their labels and those of their namespaces are tags.
fn start_pods<'a, 'r>(
    lab: &'a Lab,
    step: &Value,
    running: &'r mut BTreeMap<Vec<String>, Pod<'a>>,
    number: usize,
) -> Result<Vec<&'r Pod<'a>>> {
    let flags = |pod: &Value| {
        let namespace = text(&pod["namespace"]);
        let own = pairs(&pod["labels"]).map(|(key, value)| format!("pod.{key}={value}"));
        let inherited = pairs(&step["namespaces"][namespace]).map(|(key, value)| format!("ns.{key}={value}"));
        let tags = own
            .chain(inherited)
            .chain([format!("namespace={namespace}")])
            .map(|tag| format!("--label=overlay.tag.{tag}"));
        Vec::from_iter(["--ip", text(&pod["ip"])].map(str::to_owned).into_iter().chain(tags))
    };
    let wanted = Vec::from_iter(items(&step["pods"]).map(flags));
    for (_, pod) in running.extract_if(.., |flags, _| !wanted.contains(flags)) {
        pod.node.ctl(&["endpoint", "detach", pod.endpoint.row.endpoint.name.as_str()])?;
    }
    for (place, flags) in wanted.iter().enumerate() {
        if !running.contains_key(flags) {
            let address: Ipv4Addr = flags[1].parse()?;
            let node = &lab.all_nodes()[usize::from(address.octets()[2])];
            let endpoint = lab.attach(
                node,
                "pods",
                &format!("s{number}p{place}"),
                &Vec::from_iter(flags.iter().map(String::as_str)),
            )?;
            let open = |(_, protocol): &(_, u8)| {
                Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(i32::from(*protocol).into()))
            };
            let sockets =
                endpoint.netns.run(|| Ok(PROTOCOLS.iter().map(open).collect::<Result<_, _>>()?))?;
            running.insert(flags.clone(), Pod { node, endpoint, address, sockets });
        }
    }
    Ok(wanted.iter().map(|flags| &running[flags]).collect())
}

/// A policy of Kubernetes as one of a manifest.
fn policy(theirs: &Value) -> Value {
    let (spec, own) = (&theirs["spec"], format!("tag.namespace={}", text(&theirs["metadata"]["namespace"])));
    let mut policy =
        json!({"for": selector([own.clone()].into_iter().chain(terms("pod", &spec["podSelector"])))});
    for kind in items(&spec["policyTypes"]) {
        let (direction, key, end) =
            if kind == "Ingress" { ("in", "ingress", "from") } else { ("out", "egress", "to") };
        let mut rules = Vec::new();
        for rule in items(&spec[key]) {
            let ports =
                items(&rule["ports"]).next().map(|_| Vec::from_iter(items(&rule["ports"]).filter_map(ports)));
            let peers = items(&rule[end])
                .map(|it| peer(it, &own))
                .chain(items(&rule[end]).next().is_none().then(|| "any".to_owned()));
            rules.extend(peers.filter_map(|peer| match &ports {
                None => Some(json!({end: peer})),
                Some(ports) => (!ports.is_empty()).then(|| json!({end: peer, "ports": ports})),
            }));
        }
        policy[direction] = rules.into();
    }
    policy
}

fn peer(theirs: &Value, own_namespace: &str) -> String {
    let block = &theirs["ipBlock"];
    if block.is_object() {
        let except = Vec::from_iter(items(&block["except"]).map(text)).join(",");
        return format!(
            "{}{}{except}",
            text(&block["cidr"]),
            if except.is_empty() { "" } else { " except " }
        );
    }
    let own = theirs["namespaceSelector"].is_null().then(|| own_namespace.to_owned());
    selector(
        own.into_iter()
            .chain(terms("ns", &theirs["namespaceSelector"]))
            .chain(terms("pod", &theirs["podSelector"])),
    )
}

fn selector(terms: impl Iterator<Item = String>) -> String {
    terms.reduce(|all, term| format!("{all},{term}")).unwrap_or_else(|| "all".to_owned())
}

fn terms<'a>(of: &'a str, selector: &'a Value) -> impl Iterator<Item = String> + 'a {
    let expressions = items(&selector["matchExpressions"]).map(move |it| {
        let sign = if it["operator"] == "In" { "=" } else { "!=" };
        format!(
            "tag.{of}.{}{sign}{}",
            text(&it["key"]),
            Vec::from_iter(items(&it["values"]).map(text)).join("|")
        )
    });
    pairs(&selector["matchLabels"])
        .map(move |(key, value)| format!("tag.{of}.{key}={value}"))
        .chain(expressions)
}

/// The name of a port, such as `serve-80-tcp`, stands for nothing in another protocol.
fn ports(theirs: &Value) -> Option<String> {
    let protocol = theirs["protocol"].as_str().unwrap_or("TCP").to_lowercase();
    Some(match (&theirs["port"], &theirs["endPort"]) {
        (Value::Null, _) => protocol,
        (Value::String(name), _) => {
            format!("{}/{protocol}", name.strip_prefix("serve-")?.strip_suffix(&format!("-{protocol}"))?)
        }
        (port, Value::Null) => format!("{port}/{protocol}"),
        (first, last) => format!("{first}-{last}/{protocol}"),
    })
}

/// The probes that the kernel's maps allow at both ends.
fn look_up(pods: &[&Pod<'_>], probes: &BTreeSet<Probe>) -> Result<BTreeSet<Probe>> {
    let mut allowed = probes.clone();
    for (place, pod) in pods.iter().enumerate() {
        let open = |name| MapData::from_pin(pinned_maps(&pod.node.bpf_dir()).join(name));
        let guards = HashMap::<_, u32, Guard>::try_from(Map::HashMap(open(map::GUARDS)?))?;
        let security_identities =
            LpmTrie::<_, SecurityIdentityKey, SecurityIdentity>::try_from(Map::LpmTrie(open(map::CLASSES)?))?;
        let rules = LpmTrie::<_, RuleKey, u32>::try_from(Map::LpmTrie(open(map::RULES)?))?;
        let container = std::os::unix::fs::MetadataExt::ino(&pod.endpoint.netns.path().metadata()?);
        let Some((_, guard)) =
            guards.iter().flatten().find(|(_, guard)| u64::from(guard.container) == container)
        else {
            continue;
        };
        let passes = |direction: u8, other: usize, protocol, port: u16| {
            let address = Address::v4(pods[other].address.octets());
            let security_identity = security_identities
                .get(&whole(SecurityIdentityKey { epoch: guard.epoch, vni: guard.vni, address }), 0)
                .map(|security_identity| security_identity.id);
            let key = |peer| RuleKey {
                policy_set: guard.policy_set,
                peer,
                direction,
                protocol,
                port: port.to_be_bytes(),
            };
            guard.modes[usize::from(direction)] != mode::ENFORCE
                || security_identity
                    .into_iter()
                    .chain([ANYBODY])
                    .any(|peer| rules.get(&whole(key(peer)), 0).is_ok())
        };
        allowed.retain(|&(from, to, protocol, port)| {
            (from != place || passes(direction::OUT, to, protocol, port))
                && (to != place || passes(direction::IN, from, protocol, port))
        });
    }
    Ok(allowed)
}

fn whole<K: aya::Pod>(key: K) -> Key<K> {
    Key::new(8 * size_of::<K>() as u32, key)
}

/// Sends the first packet of each connection, and returns those that arrive.
fn send(pods: &[&Pod<'_>], probes: &BTreeSet<Probe>, source_port: u16) -> Result<BTreeSet<Probe>> {
    let mut arrived = BTreeSet::new();
    for &(from, to, protocol, port) in probes {
        let socket = PROTOCOLS.iter().position(|(_, it)| *it == protocol).context("no such protocol")?;
        // A length for UDP, and a header's length and the flag SYN for TCP.
        let rest = [0, 20, 0, 0, 0, 0, 0, 0, 0x50, 0x02, 0, 0, 0, 0, 0, 0];
        let packet = [&source_port.to_be_bytes()[..], &port.to_be_bytes(), &rest].concat();
        pods[from].sockets[socket].send_to(&packet, &SocketAddr::from((pods[to].address, 0)).into())?;
        let mut received = [0; 128];
        while (&pods[to].sockets[socket]).read(&mut received).is_ok() {
            let sender = pods.iter().position(|pod| received[12..16] == pod.address.octets());
            if let Some(sender) = sender.filter(|_| received[20..22] == source_port.to_be_bytes()) {
                arrived.insert((sender, to, protocol, u16::from_be_bytes([received[22], received[23]])));
            }
        }
    }
    Ok(arrived)
}
