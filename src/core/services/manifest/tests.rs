use overlay_api::model::IFNAME_PREFIX_OPTION;
use overlay_api::model::{Level, NetworkOptions, ServiceMembership, ServiceOptions, Weight};
use overlay_api::{ApiError, ApplyResult, NetworkCreate, ServiceCreate};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::settings::fields;
use super::*;
use crate::cluster::intent::{Batch, Command, Intent};
use crate::cluster::intent::{MAX_POLICIES, MAX_RULES};
use crate::cluster::model::{Node, Service};
use crate::fixtures::{apply, attachment, cluster, create, create_service, network, node, publish, service};
use crate::services::declared::Members;

/// It has each option with another value than its default.
const EVERYTHING: &str = r#"
networks:
  a-twin: {subnets: 10.1.0.0/24, allow_overlap: true, internal: true}
  auto:
  front:
    subnets: [fd00:1::/64, 10.1.0.0/16]
    gateways: [10.1.0.254]
    mtu: 1400
    metadata: yes
    multicast: true
    shared_addresses: [10.1.0.250=lb, "fd00:1::fa=lb"]
    constraint: node.role == manager
    labels: {version: 1.10, since: 2024-02-01, empty: , "x-a b": "two\nlines"}
  named: {subnets: [10.0.0.0/20]}
services:
  "007":
    networks: [front, auto]
    publish:
      - 8080:80
      - "[::1]:9000-9003:90/UDP"
      - {published: 7000, target: 70, mode: host, address: 192.0.2.1}
    endpoint_mode: dnsrr
    source_ip: snat
    return_path: ingress
    allow_from: [10.0.0.0/8, "2001:db8::1"]
    affinity: client-ip:1h
    stop_grace_period: 90
    unavailable: drop
    health: http://:80/up
    health_interval: 5s
    health_timeout: 2
    health_retries: 7
    health_start_period: 1m
    prefer: nearest
    constraints: [node.labels.zone==a, node.hostname!=n2]
    labels: [team=web]
"#;

const SHOP: &str = "
name: shop
networks: {front: {subnets: 10.1.0.0/24}}
services:
  web: {networks: front, publish: 80:80}
  api: {networks: front, publish: 81:80}
";

struct Cluster {
    intent: Intent,
    ids: u128,
}

impl Cluster {
    fn new() -> Self {
        let mut intent = cluster(1);
        apply(&mut intent, &Command::PutNode(Node { version: Level::version_of_build("a"), ..node(1) }))
            .unwrap();
        Self { intent, ids: 0 }
    }

    fn with(file: &str) -> Self {
        let mut cluster = Self::new();
        cluster.apply(file).unwrap();
        cluster
    }

    fn plan(&mut self, file: &str, prune: bool) -> Result<Plan, String> {
        let members = Members::of(&self.intent, std::iter::empty());
        let random = || {
            self.ids += 1;
            self.ids.to_be_bytes()
        };
        let planned =
            read("c.yaml", file).and_then(|manifest| plan(&manifest, prune, &self.intent, &members, random));
        planned.map_err(|error| {
            assert!(error.hint.is_some(), "{error}");
            error.error
        })
    }

    /// Returns what has changed, as `NAME RESULT`.
    fn run(&mut self, file: &str, prune: bool) -> Result<String, String> {
        let Plan { batch, objects, policies, .. } = self.plan(file, prune)?;
        apply(&mut self.intent, &Command::RaiseLevel(batch.level())).unwrap();
        let version = self.intent.version + u64::from(batch != Batch::default());
        // A proposal may arrive twice.
        for _ in 0..2 {
            apply(&mut self.intent, &Command::Batch(batch.clone())).unwrap();
            assert_eq!(self.intent.version, version);
        }
        let all = objects
            .iter()
            .map(|it| (&it.name, it.result))
            .chain(policies.iter().map(|it| (&it.name, it.result)));
        let changed = all.filter(|(_, result)| *result != ApplyResult::Unchanged);
        Ok(changed.map(|(name, result)| format!("{name} {result}")).collect::<Vec<_>>().join(", "))
    }

    fn apply(&mut self, file: &str) -> Result<String, String> {
        self.run(file, false)
    }

    fn service(&self, name: &str) -> &Service {
        self.intent.service(name).unwrap()
    }

    /// Adds a service as the labels of a container do, which has stopped since.
    fn declare(&mut self, name: &str, network: &str, port: &str) {
        let (mut request, (key, value)) =
            (create_service(9, name, &[], &[publish(port, 80)]), Service::FOLLOWS_LABELS);
        request.labels.insert(key.to_owned(), value.to_owned());
        request.networks.push(self.intent.network(network).unwrap().id);
        service(&mut self.intent, request).unwrap();
    }
}

#[test]
fn every_option_survives_an_export() {
    let mut cluster = Cluster::with(EVERYTHING);
    let exported = export(&cluster.intent, None);
    for key in fields(&NetworkOptions::default()).keys().chain(fields(&ServiceOptions::default()).keys()) {
        assert!(exported.contains(&format!(" {key}: ")), "the example lacks {key}");
    }
    insta::assert_snapshot!(exported);
    assert_eq!(cluster.apply(EVERYTHING).unwrap(), "");
    assert_eq!(cluster.apply(&exported).unwrap(), "");
    assert_eq!(export(&Cluster::with(&exported).intent, None), exported);
    assert_eq!(Cluster::new().apply(&export(&Intent::default(), None)).unwrap(), "");
}

#[test]
fn a_manifest_takes_constraints_away_but_not_the_preference_that_labels_have_chosen() {
    let mut cluster = Cluster::with("networks: {front: {constraints: node.role==manager}}");
    assert_eq!(cluster.apply("networks: {front: }").unwrap(), "front changed");
    assert!(cluster.intent.network("front").unwrap().options.constraints.is_empty());
    cluster.declare("web", "front", "80");
    for service in cluster.intent.services.values_mut() {
        service.options.prefer = "local".parse().unwrap();
        service.labels.insert(overlay_api::model::PREFER_LABEL.to_owned(), "local".to_owned());
    }
    assert_eq!(
        cluster.apply("services: {web: {networks: front, labels: [overlay.follows=labels]}}").unwrap(),
        ""
    );
}

#[test]
fn values_are_read_as_people_type_them() {
    let file = |keys| format!("networks: {{front: }}\nservices: {{web: {{networks: front, {keys}}}}}");
    let typed = "allow_from: ['10.0.0.0 / 8, 192.0.2.7'], health_interval: 2min, reset_after: 2min, \
                 bandwidth_in: 10Mbps, bandwidth_out: 1Gbps";
    let stored = "allow_from: '10.0.0.0/8 192.0.2.7', health_interval: 2m, reset_after: 2m, \
                  bandwidth_in: 10mbit, bandwidth_out: 1gbit";
    let [typed, stored] = [typed, stored].map(|keys| read("app.yaml", &file(keys)).unwrap());
    assert_eq!(typed.services, stored.services);
    let error = read("app.yaml", &file("allow_from: '10.0.0.5 / 8'")).unwrap_err().error;
    assert!(error.starts_with("app.yaml: line 2: services.web.allow_from: 10.0.0.5/8 may mean"), "{error}");
}

#[test]
fn limits_on_bandwidth_are_keys_or_labels() {
    let file = |keys| format!("networks: {{front: }}\nservices: {{web: {{networks: front, {keys}}}}}");
    let mut cluster = Cluster::with(&file("bandwidth_in: 1.5gbit, labels: [overlay.bandwidth.out=2 Mbit]"));
    let exported = export(&cluster.intent, None);
    assert!(exported.ends_with("bandwidth_in: '1500mbit'\n    bandwidth_out: '2mbit'\n"), "{exported}");
    assert_eq!(cluster.apply(&exported).unwrap(), "");
    assert_eq!(cluster.apply(&file("bandwidth_in: none")).unwrap(), "web changed");
    assert!(cluster.intent.services.values().all(|service| service.labels.is_empty()));
    for keys in ["bandwidth_out: 10M", "labels: [overlay.bandwidth.in=10]"] {
        let error = read("app.yaml", &file(keys)).unwrap_err().error;
        assert!(error.contains("line 2") && error.contains("is not a bandwidth"), "{error}");
    }
    for (keys, cause) in
        [("labels: [overlay.await=http]", "is not a TCP port"), ("reset_after: 1h", "at most 15m")]
    {
        let error = read("app.yaml", &file(keys)).unwrap_err().error;
        assert!(error.contains("line 2") && error.contains(cause), "{error}");
    }
}

#[test]
fn a_restricting_label_that_would_not_hold_is_refused() {
    for (more, cause) in [
        ("labels: {overlay.allow-from: 10.0.0.0/8}", "only on a container"),
        ("labels: {overlay.constraint: node.role==worker}", "only on a container"),
        ("labels: {overlay.bandwith.in: 1mbit}", "Overlay has no label"),
        ("bandwidth_in: 1gbit, labels: {overlay.bandwidth.in: 1mbit}", "differ"),
    ] {
        let file = format!("networks: {{a: }}\nservices: {{web: {{networks: a, {more}}}}}");
        let refusal = Cluster::new().apply(&file).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn a_network_takes_the_driver_options_of_compose() {
    let file = |prefix| {
        let options = format!("{IFNAME_PREFIX_OPTION}: {prefix}, com.docker.network.driver.mtu: 1400");
        format!("networks: {{front: {{driver_opts: {{{options}}}, labels: [team=web]}}}}")
    };
    let cluster = Cluster::with(&file("eth"));
    let front = cluster.intent.network("front").unwrap();
    assert_eq!((front.ifname_prefix(), front.options.mtu, front.labels.len()), (Some("eth"), Some(1400), 2));
    assert!(read("app.yaml", &file("a/b")).unwrap_err().error.contains("not a valid interface name"));
}

#[test]
fn an_error_names_the_file_the_line_and_the_key() {
    let errors = [
        "",
        "- a",
        "networks: [a]",
        "networks:\n  a: {\n",
        "network:\n  a:\nnetworks:\n  b:",
        "name: a\n---\nname: b",
        "  name: a\nservices:",
        "name: a\nvolumes: {}",
        "networks:\n  a/b:",
        "networks:\n  a:\n  a:",
        "networks:\n  a:\n    subents: []",
        "networks:\n  a:\n    subnets:\n      - fd00::/64\n      - 10.1.0.0",
        "networks:\n  a:\n    internal: maybe",
        "networks:\n  a:\n    mtu: 70000",
        "networks:\n  a:\n    driver: bridge",
        "networks:\n  a:\n    internal: no\n    mtu: 100",
        "networks:\n  a:\n    mtu: 1400\n    subnet: 10.1.0.0/16",
        "networks:\n  a:\n    subnet: 10.2.0.0/16\n    gateway: 10.3.0.1",
        "services:\n  s:\n    publish: 90:80",
        "services:\n  s:\n    networks:\n      - front\n      - back",
        "services:\n  s:\n    networks: front\n    ports:\n      - 90:80\n      - 81:80",
        "services:\n  s:\n    networks: front\n    publish:\n      - 90:80\n      - 90",
        "services:\n  s:\n    networks: front\n    publish:\n      - {published: 90, port: 80}",
        "services:\n  s:\n    networks: front\n    health-timeout: 0",
        "services:\n  s:\n    networks: front\n    health_interval: 500ms",
        "services:\n  s:\n    networks: front\n    labels: {a: [b]}",
        "x-s: &s {networks: front, affinity: cookie}\nservices:\n  s:\n    <<: *s",
        "services:\n  WEB: {networks: front}",
        "name: blog\nservices:\n  web: {networks: front}",
    ];
    let mut cluster = Cluster::with(SHOP);
    insta::assert_snapshot!(errors.map(|file| cluster.apply(file).unwrap_err()).join("\n"));
}

#[test]
fn policies_are_applied_exported_and_pruned() {
    let file = "name: shop\npolicies:\n  db:\n    for: service=db\n    out: []\n    in:\n      - service=backup port 5432\n      \
                - {from: [service=api, 'project=shop,tag.tier!=test'], ports: [5432, 8000-8999/udp]}\n  \
                api: {for: service=api, mode: audit, out: [{to: 'dns:*.example.com'}, {to: 10.0.0.0/8 except 10.1.0.0/16}]}\n";
    let mut cluster = Cluster::new();
    assert_eq!(cluster.apply(file).unwrap(), "db created, api created");
    assert_eq!(cluster.intent.policy("db").unwrap().all_rules().count(), 3);
    assert_eq!(Cluster::with(&export(&cluster.intent, None)).intent.policies, cluster.intent.policies);
    assert_eq!(cluster.apply(&file.replace("audit", "enforce")).unwrap(), "api changed");
    assert_eq!(cluster.run("name: blog", true).unwrap(), "");
    assert_eq!(cluster.run("name: shop", true).unwrap(), "api removed, db removed");
}

#[test]
fn a_policy_that_may_allow_more_than_its_author_means_is_refused() {
    let errors = [
        "in: []",
        "for: service=db",
        "for: db\n    in: []",
        "for: all\n    ingress: [{to: any}]",
        "for: all\n    in: [{ports: [80]}]",
        "for: all\n    in: [{from: project=shop,service=web}]",
        "for: all\n    in: [project=shop,service=web port 80]",
        "for: all\n    in: [{from: [project=shop,service=web]}]",
        "for: all\n    in: [{from: any, prots: [80]}]",
        "for: all\n    in: [{from: any, ports: [70000]}]",
        "for: all\n    in: [{from: 'dns:example.com'}]",
        "for: all\n    out: [{to: example.com}]",
        "for: all\n    out: [{to: 'dns:a.*.com'}]",
        "for: all\n    out: []\n    mode: learn",
    ];
    let mut cluster = Cluster::new();
    let refuse = |policy| cluster.apply(&format!("policies:\n  p:\n    {policy}")).unwrap_err();
    insta::assert_snapshot!(errors.map(refuse).join("\n"));
    let many = String::from_iter((0..=MAX_POLICIES).map(|n| format!("  p{n}: {{for: all, in: []}}\n")));
    assert!(cluster.apply(&format!("policies:\n{many}")).unwrap_err().contains(&MAX_POLICIES.to_string()));
}

fn with_rules(rules: &str) -> String {
    format!("x-list: &list [project=a,name=b]\npolicies:\n  p:\n    for: all\n    out: {rules}\n")
}

fn rules_of(rules: &str) -> Result<Vec<String>, ApiError> {
    let policy = read("c.yaml", &with_rules(rules))?.policies.remove(0);
    Ok(policy.all_rules().map(|(_, rule)| rule.to_string()).collect())
}

#[test]
fn a_rule_that_yaml_has_cut_is_refused_with_a_spelling_that_is_read_as_one() {
    let except = "203.0.113.0/24 except 203.0.113.1,203.0.113.2,203.0.113.3";
    for (written, meant) in [
        (&*format!("[{except}]"), except),
        (&format!("[{}]", except.replace(',', ",\n      ")), except),
        (&format!("[{{to: {except}}}]"), except),
        (&format!("[{{to: [{except}]}}]"), except),
        ("[service!=api,service!=web]", "service!=api,service!=web"),
        ("[project=a, service!=web]", "project=a,service!=web"),
        ("[project=a,service=b,tag.c=d port 80,443]", "project=a,service=b,tag.c=d port 80,443"),
        ("[service=api port 80, 53/udp]", "service=api port 80,53/udp"),
        ("[{to: project=a,service=b}]", "project=a,service=b"),
        ("*list", "project=a,name=b"),
        ("[{<<: [{ports: 80}, {to: *list}]}]", "project=a,name=b"),
    ] {
        let hint = rules_of(written).unwrap_err().hint.unwrap();
        assert!(hint.contains(&format!("\"{meant}\"")), "{written}: {hint}");
        assert_eq!(rules_of(&format!("[\"{meant}\"]")).unwrap(), [meant]);
    }
}

#[test]
fn other_slips_in_rules_are_refused_and_right_lists_are_not() {
    for (written, words) in [
        ("[10.0.0.0/8 except 10.0.0.1,192.0.2.1]", "put a space"),
        ("[dns:a.example,dns:b.example port 443]", "give each item its ports"),
        ("[{to: service=a,service=b}]", "`to: [service=a, service=b]`"),
        ("[{to: host, ports: 80,443}]", "`ports: [80, 443]`"),
        ("[{to: host, ports: }]", "give it one"),
        ("[{to: ['service!=web', 'service!=api']}]", "'service!=api|web'"),
        ("[any, service!=web]", "remove `any`"),
        ("[! 10.0.0.0/8]", "no rule denies"),
        ("[service=api:5432]", "'service=api port 5432'"),
        ("[{to: 'service=api:5432'}]", "'service=api', and beside it `ports: [5432]`"),
        ("[{service: api}]", "`to: service=api`"),
        ("[{from: host}]", "write `to`"),
        ("[none]", "`out: []`"),
    ] {
        let hint = rules_of(written).unwrap_err().hint.unwrap();
        assert!(hint.contains(words), "{written}: {hint}");
    }
    for written in [
        "[service=web,service=api]",
        "[service=web port 80,project=blog port 81]",
        "[project=blog, service=web]",
        "['project=blog','service!=web']",
        "[service!=web, service=web port 443]",
        "[10.0.0.0/8 except 10.1.0.0/16, 10.1.0.1]",
        "[10.0.0.0/8 except 10.1.0.0/16, 192.0.2.1]",
        "[192.0.2.1,192.0.2.2]",
        "\n      - project=blog\n      - service!=web",
    ] {
        assert_eq!(rules_of(written).map(|rules| rules.len()), Ok(2), "{written}");
    }
}

#[test]
fn policies_in_another_place_or_language_are_named_as_such() {
    let policies = "{db: {for: all, in: []}}";
    let theirs = |version, kind| format!("{{apiVersion: {version}, kind: {kind}, spec: {{}}}}");
    let plain = theirs("networking.k8s.io/v1", "NetworkPolicy");
    for (file, words) in [
        (
            format!("services: {{db: {{image: db}}}}\nx-overlay-policies: {policies}"),
            "line 2: x-overlay-policies: policies",
        ),
        (format!("x-policies: {policies}"), "would be ignored"),
        (format!("services: {{db: {{networks: a, x-overlay-policy: {policies}}}}}"), "would be ignored"),
        ("policies: {db: {for: project=a,service=b, in: []}}".to_owned(), "\"service=b\" has no value"),
        (format!("{}\n---\n{plain}", theirs("v1", "Service")), "line 3: this is a Kubernetes NetworkPolicy,"),
        (format!("apiVersion: v1\nkind: List\nitems: [{plain}]"), "a Kubernetes NetworkPolicy,"),
        ("policies: {db: {podSelector: {}}}".to_owned(), "a Kubernetes NetworkPolicy,"),
        (theirs("cilium.io/v2", "CiliumNetworkPolicy"), "a Kubernetes CiliumNetworkPolicy,"),
        (theirs("projectcalico.org/v3", "GlobalNetworkPolicy"), "GlobalNetworkPolicy of Calico"),
    ] {
        let error = read("c.yaml", &file).unwrap_err().error;
        assert!(error.contains(words), "{file}: {error}");
    }
    let anchored = format!("x-overlay-policies: &all {policies}\npolicies: *all");
    assert_eq!(read("c.yaml", &anchored).unwrap().policies.len(), 1);
}

#[test]
fn a_slip_that_the_cluster_has_survives_an_export() {
    let mut cluster = Cluster::with(&with_rules("[service=api:5432]\n    x-as-written: true"));
    assert_eq!(cluster.apply(&export(&cluster.intent, None)).unwrap(), "");
}

/// Each file ends in a mistake, which a reader that goes on past the limit would report.
#[test]
fn reading_stops_at_the_first_limit() {
    let numbers = |count: usize| Vec::from_iter((1..=count).map(|it| it.to_string())).join(",");
    let hosts = |count: usize| "host, ".repeat(count);
    for (rules, cause) in [
        (
            format!("[{{to: [{}], ports: '{}'}}, wrong]", hosts(MAX_RULES), numbers(65_535)),
            "it has 65535 ports",
        ),
        (
            format!("[&a {{to: [{}]}}, {}wrong]", hosts(MAX_RULES / 4), "*a, ".repeat(4)),
            "at most 20000 rules",
        ),
    ] {
        let error = rules_of(&rules).unwrap_err().error;
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn files_past_a_limit_are_refused() {
    let many: String = (0..2001).map(|n| format!("  n{n}:\n")).collect();
    for (file, cause) in [
        ("- ".repeat(100), "64 levels"),
        (format!("networks:\n{many}"), "2000"),
        (format!("networks: {{a: {{labels: {{b: {}}}}}}}", "c".repeat(1 << 20)), "1 MB"),
    ] {
        assert!(Cluster::new().apply(&file).unwrap_err().contains(cause), "{cause}");
    }
}

#[test]
fn a_batch_that_fails_at_its_end_changes_nothing() {
    let mut cluster = Cluster::with(SHOP);
    let file = "networks: {back: }\nservices: {web: {networks: back}, db: {networks: back, publish: 99:80}}";
    let batch = cluster.plan(file, false).unwrap().batch;
    cluster.declare("faster", "front", "99");
    let before = cluster.intent.clone();
    apply(&mut cluster.intent, &Command::Batch(batch)).unwrap_err();
    assert_eq!(cluster.intent, before);
}

#[test]
fn only_a_change_is_refused_beside_an_old_member() {
    let mut cluster = Cluster::with(SHOP);
    cluster.intent.cluster.as_mut().unwrap().level = Level::SIXTH;
    let old = Node { version: "0.5.0+ce2c40d.level6".to_owned(), ..node(2) };
    apply(&mut cluster.intent, &Command::PutNode(old)).unwrap();
    assert_eq!(cluster.plan(SHOP, false).unwrap().batch, Batch::default());
    assert!(cluster.apply("networks: {b: }").unwrap_err().ends_with("do not support: host-2"));
}

#[test]
fn services_swap_their_ports_and_keep_their_addresses() {
    let mut cluster = Cluster::with(SHOP);
    let before = cluster.service("web").clone();
    let swapped = SHOP.replace("web", "tmp").replace("api", "web").replace("tmp", "api");
    assert_eq!(cluster.apply(&swapped).unwrap(), "api changed, web changed");
    assert_eq!(*cluster.service("web"), Service { publish: vec![publish("81", 80)], ..before });
}

#[test]
fn only_a_change_of_its_addresses_or_isolation_replaces_a_network() {
    for (settings, is_replaced) in [
        ("mtu: 1300, metadata: true, labels: [a]", false),
        ("subnets: 10.2.0.0/24", true),
        ("subnets: fd00::/64", true),
        ("gateways: 10.1.0.9", true),
        ("internal: true", true),
    ] {
        let (mut cluster, file) = (Cluster::with(SHOP), SHOP.replace("subnets: 10.1.0.0/24", settings));
        assert_eq!(cluster.plan(&file, false).unwrap().removed_networks.len(), usize::from(is_replaced));
        assert!(cluster.apply(&file).unwrap().starts_with("front changed"));
        assert_eq!(cluster.apply(&file).unwrap(), "", "{settings}");
        let front = cluster.intent.network("front").unwrap();
        assert!(cluster.service("web").vips.iter().all(|vip| front.subnet_of(vip.address).is_some()));
    }
    let error = Cluster::with(SHOP).apply("networks: {front: {internal: true}}").unwrap_err();
    assert!(error.contains("networks.front.internal") && error.contains("in use by the service"), "{error}");
}

#[test]
fn prune_removes_only_what_a_manifest_of_that_name_has_created() {
    let mut cluster = Cluster::with(SHOP);
    network(&mut cluster.intent, create(7, "by-hand", &[])).unwrap();
    cluster.apply("name: blog\nnetworks: {blog: , front: }").unwrap();
    cluster.apply("networks: {nameless: }").unwrap();
    let adopting = "name: shop\nnetworks: {by-hand: {mtu: 1300}}";
    assert_eq!(cluster.apply(adopting).unwrap(), "by-hand changed");
    assert_eq!(
        export(&cluster.intent, Some(&"shop".parse().unwrap())),
        export(&Cluster::with(SHOP).intent, Some(&"shop".parse().unwrap()))
    );

    assert!(cluster.run("networks: {}", true).unwrap_err().contains("needs a name"));
    assert!(
        cluster
            .run("name: shop\nservices: {web: {networks: front}}", true)
            .unwrap_err()
            .contains("would remove")
    );
    assert_eq!(cluster.run("name: blog", true).unwrap(), "blog removed");
    let renamed = "name: shop\nnetworks: {new: {subnets: 10.1.0.0/24}}\nservices: {www: {networks: new, publish: 80:80}}";
    assert_eq!(
        cluster.run(renamed, true).unwrap(),
        "new created, www created, api removed, web removed, front removed"
    );
    assert_eq!(cluster.intent.networks.len(), 3);

    cluster
        .apply("name: blog\nservices: {www: {networks: nameless, labels: {overlay.apply: blog}}}")
        .unwrap();
    assert_eq!(cluster.run("name: blog", true).unwrap(), "www removed");
}

#[test]
fn services_that_follow_labels_stay_with_their_containers() {
    let mut cluster = Cluster::with(SHOP);
    cluster.declare("app", "front", "90");
    assert!(!export(&cluster.intent, None).contains("app:"));

    let tuned = "services: {app: {networks: front, health: none, labels: {overlay.follows: labels}}}";
    assert_eq!(cluster.apply(tuned).unwrap(), "app changed");
    assert_eq!(cluster.service("app").publish.len(), 1);
    let exported = export(&cluster.intent, None);
    assert!(exported.contains("health: none") && !exported.contains("90"), "{exported}");
    assert_eq!(cluster.apply(&exported).unwrap(), "");

    assert_eq!(
        cluster.apply("services: {taker: {networks: front, publish: 90:80}}").unwrap(),
        "taker created"
    );
    assert!(cluster.service("app").publish.is_empty());
    assert_eq!(cluster.apply("services: {app: {networks: front}}").unwrap(), "app changed");
    assert!(cluster.service("app").follows_labels());
    cluster.apply("name: shop\nservices: {taker: {networks: front, labels: [overlay.apply=shop]}}").unwrap();
    assert!(cluster.run("name: shop", true).unwrap().ends_with("front removed, app removed"));
}

#[test]
fn a_service_that_loses_running_backends_is_a_warning() {
    let Cluster { intent, .. } = Cluster::with(SHOP);
    let mut backend = attachment(1, intent.network("front").unwrap(), [10, 1, 0, 9]).endpoint;
    backend.service = Some(ServiceMembership::new("web".parse().unwrap(), Weight::default()));
    let members = Members::of(&intent, std::iter::once((node(1).id, &backend)));
    let warnings = |services: &str| {
        let file = format!(
            "name: shop\nnetworks: {{front: {{subnets: 10.1.0.0/24}}, back: }}\nservices: {{{services}}}"
        );
        plan(&read("c.yaml", &file).unwrap(), true, &intent, &members, || [7; 16]).unwrap().warnings
    };
    let lost = [format!("the service web loses 1 of its running backends, such as {}", backend.name)];
    assert_eq!(warnings("web: {networks: [front, back]}"), [""; 0]);
    assert_eq!(warnings("web: {networks: back}"), lost);
    assert_eq!(warnings(""), lost);
}

#[test]
fn what_exists_is_compared_with_a_request() {
    let cluster = Cluster::with(SHOP);
    let front = |settings: &str| -> NetworkCreate {
        read("", &format!("networks: {{front: {{{settings}}}}}")).unwrap().networks.remove(0)
    };
    let check = |settings| check_network(cluster.intent.network("front").unwrap(), &front(settings));
    assert_eq!([check(""), check("subnet: 10.1.0.0/24, gateway: 10.1.0.1")], [Ok(()), Ok(())]);
    assert_eq!(
        check("mtu: 1400, internal: true").unwrap_err().error,
        r#"the network front exists, but differs: internal is "false" instead of "true"; mtu is none instead of "1400""#
    );
    let mut web: ServiceCreate = read("", SHOP).unwrap().services.remove(0);
    web.networks = vec![cluster.intent.network("front").unwrap().id.to_string()];
    assert_eq!(check_service(&cluster.intent, cluster.service("web"), &web), Ok(()));
    assert!(
        check_service(&cluster.intent, cluster.service("api"), &web).unwrap_err().error.contains("publish")
    );
}

fn any_file() -> impl Strategy<Value = String> {
    let network = select(
        &[
            "",
            "subnets: 10.0.0.0/20",
            "subnets: [10.0.0.0/8, fd00::/64], allow_overlap: true",
            "mtu: 1300",
            "internal: true",
        ][..],
    );
    let service =
        (subsequence(&["a", "b", "c"], 1..3), subsequence(&["80:80", "81:80", "80-81:80/udp"], 0..2))
            .prop_map(|(networks, ports)| format!("networks: {networks:?}, publish: {ports:?}"));
    let names = || select(&["a", "b", "c"][..]);
    let networks = prop::collection::btree_map(names(), network.prop_map(str::to_owned), 1..4);
    (networks, prop::collection::btree_map(names(), service, 0..3)).prop_map(|(networks, services)| {
        let [networks, services] = [networks, services].map(|all| {
            all.iter().map(|(name, settings)| format!("\n  {name}: {{{settings}}}")).collect::<String>()
        });
        format!("name: m\nnetworks:{networks}\nservices:{services}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_second_run_changes_nothing_nor_does_an_export(files in prop::collection::vec((any_file(), any::<bool>()), 1..6)) {
        let mut cluster = Cluster::new();
        for (file, prune) in files {
            if cluster.run(&file, prune).is_ok() {
                prop_assert_eq!(cluster.run(&file, prune).unwrap(), "");
                let exported = export(&cluster.intent, None);
                prop_assert_eq!(cluster.apply(&exported).unwrap(), "");
                prop_assert_eq!(export(&Cluster::with(&exported).intent, None), exported);
            }
        }
    }
}

#[test]
fn a_chosen_virtual_address_is_checked_and_two_services_can_swap_theirs() {
    let file = |web, api| {
        format!(
            "networks: {{front: {{subnets: 10.1.0.0/24}}}}\nservices:\n  api: {{networks: front, {api}}}\n  web: {{networks: front, {web}}}"
        )
    };
    let vips = |cluster: &Cluster| {
        ["web", "api"].map(|name| cluster.intent.service(name).unwrap().vips[0].address.to_string())
    };
    // The first address that a service gets by itself.
    let mut cluster = Cluster::with(&file("vip: 10.1.0.127", ""));
    assert_eq!(vips(&cluster), ["10.1.0.127", "10.1.0.126"]);
    cluster.apply(&file("vip: [10.1.0.126]", "vip: 10.1.0.127")).unwrap();
    assert_eq!(vips(&cluster), ["10.1.0.126", "10.1.0.127"]);
    assert_eq!(cluster.apply(&export(&cluster.intent, None)).unwrap(), "");
    for (web, words) in [
        ("vip: 10.1.0.127", "is the virtual address of the service api"),
        ("vip: 10.1.0.1", "that of the gateway"),
        ("vip: 10.2.0.9", "is in no subnet"),
        ("vip: [10.1.0.8, 10.1.0.9]", "the second in one"),
        ("vip: 10.1.0.9, endpoint_mode: dnsrr", "has no virtual address"),
        ("vip: ten", "is no IP address"),
        ("egress: front", "no floating IP is called"),
    ] {
        let error = cluster.apply(&file(web, "vip: 10.1.0.127")).unwrap_err();
        assert!(error.contains(words), "{web}: {error}");
    }
    cluster.apply(&file("vip: auto", "")).unwrap();
    assert_eq!(vips(&cluster), ["10.1.0.126", "10.1.0.127"]);
}

#[test]
fn an_empty_restriction_is_refused_in_each_spelling() {
    let service = "services:\n a:\n  networks: a\n  ";
    let port = format!("{service}publish:\n  - published: 80\n    target: 80\n    ");
    for (start, keys) in [
        (service, "allow_from allow-from constraints constraint egress bandwidth_in bandwidth-out"),
        (&port, "address mode"),
        ("networks:\n a:\n  ", "internal constraints"),
        ("addresses:\n a:\n  ips: 192.0.2.1\n  ", "constraints"),
    ] {
        for key in keys.split(' ') {
            let with = |value: &str| read("f", &format!("{start}{key}: {value}\n"));
            for empty in ["\n#   - a", "~", "null", "''", "' '", "','", "['']", "[~]", "{}"] {
                assert!(with(empty).is_err(), "{key}: {empty}");
            }
            let hint = with("").unwrap_err().hint.unwrap();
            let (_, open) = hint.split('`').nth(1).unwrap().split_once(": ").unwrap();
            with(open).unwrap();
            assert_eq!(with("[]").is_ok(), open == "[]", "{key}");
        }
    }
}

#[test]
fn no_empty_part_of_a_policy_allows_more() {
    let with = |settings: &str| read("f", &format!("policies: {{a: {{{settings}}}}}"));
    for empty in ["", "''", "' '", "','", "[]", "['']", "[~]", "{}"] {
        for settings in
            ["in: [], for: @", "for: all, in: [{from: @}]", "for: all, in: [{from: any, ports: @}]"]
        {
            assert!(with(&settings.replace('@', empty)).is_err(), "{settings}: {empty}");
        }
        if let Ok(manifest) = with(&format!("for: all, out: [], in: {empty}")) {
            assert_eq!(manifest.policies[0].incoming, Some(Vec::new()), "{empty}");
        }
    }
    for rule in [
        "any port",
        "any port ",
        "any port ,",
        "10.0.0.0/8 except ",
        "10.0.0.0/8 except ,",
        "name=a,",
        "name=",
        "dns:",
    ] {
        assert!(with(&format!("for: all, out: ['{rule}']")).is_err(), "{rule}");
    }
}

#[test]
fn an_empty_key_that_opens_nothing_gets_its_default() {
    let file = "
networks: {internal: , address: {mtu: , metadata: , multicast: , labels: {internal: }}}
services: {egress: {networks: internal, publish: , health: , vip: , labels: }}
policies: {a: {for: all, egress: , mode: }}
addresses:";
    assert_eq!(read("f", file).unwrap().policies[0].outgoing, Some(Vec::new()));
}
