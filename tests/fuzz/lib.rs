//! The fuzz targets. Each one passes bytes to decoders that process untrusted input; it finds a bug if it panics. `make
//! fuzz` runs the targets with libFuzzer, through the programs in `targets/`. The test `corpus` runs them on every seed
//! and its mutations.
//!
//! The decoder of encrypted gossip datagrams is private to the agent, and the agent's own tests cover it. The targets
//! here cover the decrypted content.

mod samples;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use overlay_api::model::{Bandwidth, ImageLabels, Labels, Level, NodeId, Policy, Prefix, Seconds};
use overlay_api::{ClusterInit, ClusterJoin, EndpointAttach, NetworkCreate, ServiceCreate, ServiceUpdate};
use overlay_core::cluster::codec;
use overlay_core::cluster::facts::{Delta, FactStore, Pull};
use overlay_core::cluster::intent::{Command, State, apply};
use overlay_core::cluster::model::release::{Mark, RELEASE_LABEL};
use overlay_core::config::{AgentUrl, Config, JoinFile};
use overlay_core::containers::catalog::{Catalog, Request};
use overlay_core::containers::cni_chain;
use overlay_core::containers::names::ResolvConf;
use overlay_core::datapath::firewall::{Route, iptables, nftables, node_ports};
use overlay_core::services::declared::{ContainerLabels, Declared, MISSPELLED_LABEL, Members, SERVICE_LABEL};
use overlay_core::services::manifest;
use overlay_deploy::stack::{Deployment, Files};
use overlay_deploy::{compose, policy_files, servers};
use overlay_packet::{arp, ip, vxlan};
use overlayd::containers::gateway;
use overlayd_cluster::gossip::fuzzing;
use overlayd_cluster::store::migrations::format1;
use overlayd_kernel::mtu::too_big;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::samples::{commands, delta, node, owner};
pub use crate::samples::{folder, seeds};

/// A fuzz target: it decodes the bytes, and uses the result.
pub type Target = fn(&[u8]);

/// The targets by name. Each one has a file in `targets/fuzz_targets` and a folder in `corpus`.
pub const TARGETS: [(&str, Target); 18] = [
    ("api", api),
    ("ban_list", ban_list),
    ("command", command),
    ("compose", compose),
    ("config", config),
    ("dns", dns),
    ("docker_api", docker_api),
    ("exchange", exchange),
    ("facts", facts),
    ("firewall", firewall),
    ("format1", format1),
    ("labels", labels),
    ("manifest", manifest),
    ("packet", packet),
    ("resolv_conf", resolv_conf),
    ("stack", stack),
    ("survey", survey),
    ("wireguard", wireguard),
];

/// Reads a list of bans, and stores it as a node does.
pub fn ban_list(bytes: &[u8]) {
    use overlay_core::bans::{BanList, ListFile, read_list, write_list};
    if let Ok(ListFile { prefixes, .. }) = read_list(&overlay_core::text::decode_lossy(bytes)) {
        let stored = BanList::from_stored(String::new(), &write_list(&prefixes));
        assert_eq!(stored.map(|list| list.prefixes), Some(prefixes));
    }
}

/// Decodes the JSON body of a request to the local API, and encodes it again.
pub fn api(bytes: &[u8]) {
    fn body<T: DeserializeOwned + Serialize>(bytes: &[u8]) {
        if let Ok(body) = serde_json::from_slice::<T>(bytes) {
            serde_json::to_vec(&body).expect("a decoded body can be encoded");
        }
    }
    body::<ClusterInit>(bytes);
    body::<ClusterJoin>(bytes);
    body::<NetworkCreate>(bytes);
    body::<EndpointAttach>(bytes);
    body::<ServiceCreate>(bytes);
    body::<ServiceUpdate>(bytes);
    body::<overlay_api::EventQuery>(bytes);
    body::<Policy>(bytes);
    drop(String::from_utf8_lossy(bytes).parse::<overlay_core::diagnosis::trace::Target>());
    let text = String::from_utf8_lossy(bytes);
    for prefix in Prefix::list(&text).unwrap_or_default() {
        assert_eq!(prefix.canonical().to_string().parse().map(Prefix::net), Ok(prefix.canonical()));
    }
    if let Ok(time) = text.parse::<Seconds>() {
        assert_eq!(Seconds::from_stored(&time.to_string()), Ok(time));
    }
    if let Ok(limit) = text.parse::<Bandwidth>() {
        assert_eq!(Bandwidth::from_stored(&limit.to_string()), Ok(limit));
    }
    if let Ok(constraint) = String::from_utf8_lossy(bytes).parse::<overlay_api::model::Constraint>() {
        assert_eq!(constraint.to_string().parse(), Ok(constraint));
    }
    if let Ok(rule) = String::from_utf8_lossy(bytes).parse::<overlay_api::model::Rule>() {
        assert_eq!(rule.to_string().parse(), Ok(rule));
    }
    if let Ok(rule) = overlay_api::model::Rule::read(&String::from_utf8_lossy(bytes)) {
        assert_eq!(overlay_api::model::Rule::read(&rule.to_string()), Ok(rule));
    }
}

/// Decodes a command for the managers, and applies it to the state of a small cluster.
pub fn command(bytes: &[u8]) {
    let _ = codec::decode::<serde_json::Value>(bytes);
    let Ok(command) = codec::decode_exact::<Command>(bytes) else { return };
    let _ = apply(&mut small_cluster(), &command);
}

fn small_cluster() -> State {
    let mut state = State::default();
    for seed in commands() {
        // Some of the seeds are invalid in this state. Their errors do not matter here.
        let _ = apply(&mut state, &seed);
    }
    state
}

/// Reads a manifest, applies it to a small cluster, and exports the result.
pub fn manifest(bytes: &[u8]) {
    let Ok(file) = manifest::decode("", bytes).and_then(|text| manifest::read("", &text)) else { return };
    let mut intent = small_cluster().intent;
    intent.cluster.iter_mut().for_each(|cluster| cluster.level = Level::SUPPORTED);
    let mut ids = 0_u128;
    let random = || {
        ids += 1;
        ids.to_be_bytes()
    };
    let members = Members::of(&intent, std::iter::empty());
    if let Ok(plan) = manifest::plan(&file, file.name.is_some(), &intent, &members, random) {
        manifest::export(&plan.batch.result(&intent).expect("the plan was checked"), None);
    }
}

/// Parses a configuration file, and the URL of an agent.
pub fn config(bytes: &[u8]) {
    JoinFile::parse(&format!("overlayctl cluster join --token {}", String::from_utf8_lossy(bytes)));
    let installed = cni_chain::Installed { chain: bytes, programs: &[].into() };
    for name in ["10-pods.conf", "10-pods.conflist"] {
        drop(cni_chain::build(name, bytes, installed, &[], Path::new("/socket")));
    }
    for start in ["", "ssh://"] {
        let url = format!("{start}{}", String::from_utf8_lossy(bytes)).parse::<AgentUrl>();
        if let Some(host) = url.ok().and_then(|url| url.host) {
            assert_eq!(host.to_string().parse(), Ok(host));
        }
    }
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Err(error) = Config::from_toml(text)
    {
        let _ = (error.to_string(), error.hint());
    }
}

/// Merges stack files, between which there is a zero byte, converts them, and prints the result. It also checks their
/// policies as those of Compose files, each of which may include the last one.
pub fn stack(bytes: &[u8]) {
    let deployment = Deployment { folder: "shop".to_owned(), ..Deployment::default() };
    let contents: Vec<&[u8]> = bytes.split(|byte| *byte == 0).collect();
    let files = Files { contents: &contents, stem: "", read: &|_| contents.last().map(|last| last.to_vec()) };
    if let Ok(converted) = overlay_deploy::stack::convert_files(files, &deployment) {
        let _ = converted.to_string();
    }
    let surroundings = policy_files::Surroundings {
        folder: Path::new("/p"),
        read: &|path| contents.last().filter(|_| path == Path::new("/p/last")).map(|last| last.to_vec()),
        config: &|| None,
        environment: &|| Some(BTreeMap::from([("A".to_owned(), "a".to_owned())])),
    };
    let named = Vec::from_iter(contents.iter().map(|content| ("file".to_owned(), content.to_vec())));
    drop(policy_files::check_project(&named, surroundings));
}

/// Reads Compose's output, plans its deployment on one host, and writes the files for Compose.
pub fn compose(bytes: &[u8]) {
    drop(compose::Outline::read(&String::from_utf8_lossy(bytes)));
    drop(compose::Dependencies::read(&String::from_utf8_lossy(bytes)));
    drop(compose::FileSums::read(&String::from_utf8_lossy(bytes)).to_string());
    let text = String::from_utf8_lossy(bytes);
    let access = compose::Access::Answered(Box::default());
    let host = compose::SurveyedHost {
        node: node(),
        projects: Default::default(),
        records: Default::default(),
        footprint: Default::default(),
        record: Default::default(),
        access,
    };
    host.clone().read_records("p", &format!("/h/p.json\t{text}"));
    let Ok(project) = compose::Project::read(&text, "", Path::new("/p")) else { return };
    let hosts = vec![host];
    let cluster = compose::ClusterSurvey { hosts, ..Default::default() };
    let options =
        compose::UpOptions { services: project.select(&[], true).unwrap_or_default(), ..Default::default() };
    let render_input = compose::RenderInput {
        folder: Path::new("/h"),
        image: "",
        copies: &cluster.copies,
        joined: &BTreeMap::new(),
        held_on: None,
    };
    for service in compose::plan(&project, &cluster, &options).map(|plan| plan.services).unwrap_or_default() {
        let (file, name) = (compose::render(&project, &service, &render_input), &service.service.name);
        drop(compose::Hook::of_rendered(&file, name, "pre_stop"));
        let labels = serde_json::json!({"Config": {"Labels": {compose::SERVICE_LABEL: name}}});
        let created = serde_json::from_value(labels).expect("Docker's other fields are optional");
        for (number, hook) in service.service.pre_start.iter().enumerate() {
            drop(compose::PreStart { hook, number, created: &created }.file(&file));
        }
    }
}

/// Answers a frame that an endpoint sends to its gateway.
pub fn dns(bytes: &[u8]) {
    gateway::fuzzing::answer(bytes);
}

/// Reads the URL of a request to Docker's API, and answers it.
pub fn docker_api(bytes: &[u8]) {
    let url = String::from_utf8_lossy(bytes);
    let (path, parameters) = url.split_once('?').unwrap_or((&url, ""));
    if let Ok(Request::Query(query)) = Request::parse("GET", path, parameters) {
        let _ = query.answer(&Catalog::default()).map(Iterator::count);
    }
}

/// Reads the rules of a host's firewall, and judges them.
pub fn firewall(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let inside = "240.0.0.0/8".parse().expect("a subnet");
    let routes = [Route { device: "overlay0".to_owned(), inside, outside: Some("eth0".to_owned()) }];
    let listed = nftables::parse(&text).unwrap_or_default().into_values().map(|listed| listed.table);
    for table in listed.chain([iptables::parse(&text, "overlay0")]) {
        table.blockers(&routes[0], &table.places(&routes));
        table.dnats([192, 0, 2, 1].into());
    }
    node_ports(&text);
}

/// Reads a container's labels, one `KEY=VALUE` on each line. The options that they declare must be valid labels again.
pub fn labels(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let all: Labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let read = |all: &Labels| {
        ContainerLabels::new(all, &Labels::new()).read("web", ["blue"].into_iter(), ImageLabels::Ignore)
    };
    if let Ok(Declared { declaration: Some(_), mut labels }) = read(&all) {
        // These tell how a label was written.
        labels.remove(MISSPELLED_LABEL);
        labels.remove(RELEASE_LABEL);
        labels.remove(overlay_core::services::families::LABEL);
        let again = labels.clone().into_iter().chain([(SERVICE_LABEL.to_owned(), "web".to_owned())]);
        assert_eq!(read(&again.collect()).map(|declared| declared.labels), Ok(labels));
    }
    for mark in all.values().filter_map(|text| Mark::parse(text)) {
        assert_eq!(Mark::parse(&mark.to_string()).as_ref(), Some(&mark));
    }
}

/// Reads a host's `resolv.conf`.
pub fn resolv_conf(bytes: &[u8]) {
    assert!(!ResolvConf::parse(bytes, "n1").servers.is_empty());
}

/// Reads what a server says of itself, and plans a cluster of two such servers, and their upgrade.
pub fn survey(bytes: &[u8]) {
    let output = String::from_utf8_lossy(bytes);
    let Ok(survey) = servers::Survey::parse(&output) else { return };
    let server = servers::Server {
        login: None,
        reached_at: Vec::new(),
        source: servers::route_source(&output),
        survey,
    };
    let named = [server.clone(), server];
    let packages = servers::Packages::default();
    drop(servers::upgrade::plan(&named, &packages, false));
    let Ok(cluster) = servers::Prospect::of_founder(&named[0], &named[1..], Some(true), &[]) else { return };
    for named in [&named[..1], &named] {
        drop(
            servers::Enrolment { cluster: &cluster, named, others: &[], wishes: &[], packages: &packages }
                .plan(),
        );
    }
}

/// Reads the response of a WireGuard in user space.
pub fn wireguard(bytes: &[u8]) {
    drop(overlay_core::datapath::tunnel::uapi::parse(&String::from_utf8_lossy(bytes)));
}

/// Runs a gossip exchange with a peer that sends these bytes. The node is once the initiator and once the responder.
pub fn exchange(bytes: &[u8]) {
    fuzzing::exchange(bytes);
}

/// Decodes the facts that gossip datagrams and exchanges contain, merges them into a store, and reads them in all ways.
pub fn facts(bytes: &[u8]) {
    if let Ok(pull) = postcard::from_bytes::<Pull>(bytes) {
        let mut owner = owner();
        owner.merge(delta());
        owner.own_chunks(pull.from, pull.to, 1300);
    }
    let Ok(delta) = postcard::from_bytes::<Delta>(bytes) else { return };
    let alive = BTreeSet::from([delta.owner]);
    let mut store = FactStore::new(NodeId::from_bytes([9; 16]), 1);
    for _ in 0..2 {
        store.merge(delta.clone());
        store.view(&alive).backends().for_each(|(_, backend)| {
            drop(backend.service.as_ref().and_then(|it| it.health.as_ref()?.describe()));
        });
        store.digest(&alive);
        store.deltas(u64::MAX, &[], &alive);
        store.gaps().for_each(drop);
    }
}

/// Converts a log entry or the state in a backup from format 1.
pub fn format1(bytes: &[u8]) {
    let _ = format1::log::convert_entry(bytes);
    if let Ok(mut state) = serde_json::from_slice(bytes) {
        format1::json::convert_backup(&mut state);
    }
}

/// Parses the headers of a frame from the underlay or from an endpoint.
pub fn packet(bytes: &[u8]) {
    if let Some(frame) = bytes.first_chunk()
        && let Some(request) = arp::parse(frame)
    {
        arp::reply(&request, [2; 6]);
    }
    if let Some(header) = bytes.first_chunk() {
        vxlan::vni(header);
    }
    if let Some(header) = bytes.first_chunk() {
        vxlan::udp_destination(header);
    }
    for ipv6 in [false, true] {
        too_big::parse(bytes, ipv6);
    }
    let mut header = ip::Header::EMPTY;
    if let Some(first) = bytes.first_chunk() {
        *header.bytes_mut() = *first;
        for v4 in [true, false] {
            if header.is_valid(v4) {
                let _ = (header.source(), header.destination(), header.protocol(), header.length());
                let _ = (header.total_length(), header.is_fragment(), header.is_later_fragment());
            }
        }
    }
}
