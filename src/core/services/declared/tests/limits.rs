//! What an operator or a container has shut stays shut.

use overlay_api::model::Publish;

use super::*;
use crate::cluster::model::Service;
use crate::cluster::model::release::Mark;
use crate::containers::removal;
use crate::fixtures::{release_labels, set_mark};
use crate::services::manifest;

fn web(ports: &str) -> ServiceDeclaration {
    declare("web", "", "mynet", ports)
}

fn allow(list: &str) -> Labels {
    Labels::from([("overlay.allow-from".to_owned(), list.to_owned())])
}

fn option(key: &str, value: &str) -> ServiceChange {
    let mut change = ServiceChange::default();
    (OPTION_LABELS.iter().find(|it| it.key == key).unwrap().read)(value, &mut change.options).unwrap();
    change
}

fn giving_back(change: ServiceChange) -> ServiceChange {
    let (key, value) = Service::FOLLOWS_LABELS;
    ServiceChange { labels_add: [(key.to_owned(), value.to_owned())].into(), ..change }
}

impl Cluster {
    fn upgraded() -> Self {
        let mut cluster = Self::new();
        cluster.0.intent.cluster.as_mut().unwrap().level = overlay_api::model::Level::EIGHTH;
        cluster
    }

    fn web(&self) -> &Service {
        self.0.intent.service("web").unwrap()
    }

    fn clients(&self) -> String {
        self.web().options.allow_from.to_string()
    }

    fn update(&mut self, mut change: ServiceChange) {
        take_over(&self.members(), self.web(), &mut change).unwrap();
        let id = self.web().id;
        apply(&mut self.0.intent, &Command::UpdateService { id, change }).unwrap();
    }

    /// Applies a manifest with these settings of `web`, and checks that it and the export change nothing afterwards.
    fn apply(&mut self, settings: &str) {
        let batch = |cluster: &Self, file: &str| {
            let file = manifest::read("app.yaml", file).unwrap();
            manifest::plan(&file, false, &cluster.0.intent, &cluster.members(), || [9; 16]).unwrap().batch
        };
        let file = format!("services: {{web: {{{settings}}}}}");
        let command = Command::Batch(batch(self, &file));
        apply(&mut self.0.intent, &command).unwrap();
        for file in [file, manifest::export(&self.0.intent, None)] {
            assert_eq!(batch(self, &file), Default::default(), "{file}");
        }
    }

    /// Lets the node ask for what its containers declare, until it asks for nothing.
    fn reclaim(&mut self) {
        for _ in 0..5 {
            let commands =
                missing(&self.0.intent, self.0.me, self.0.attachments.values().map(|it| &it.endpoint));
            let Some(command) = commands.first() else { return };
            apply(&mut self.0.intent, command).unwrap();
        }
        panic!("the requests do not end");
    }
}

#[test]
fn an_update_takes_over_only_the_option_that_it_names() {
    for (label, value) in OPTION_LABELS.iter().zip(VALUES) {
        let usual = (label.text)(&ServiceOptions::default());
        for (of_operator, of_container) in [(value, usual.as_str()), (&usual, value)] {
            for by_manifest in [false, true] {
                let labels = Labels::from([(label.key.to_owned(), of_container.to_owned())]);
                let mut cluster = Cluster::upgraded();
                cluster.start_with(1, web("8080:80"), labels.clone()).unwrap();
                let written =
                    if of_operator.is_empty() { "[]".to_owned() } else { format!("'{of_operator}'") };
                match by_manifest {
                    true => cluster.apply(&format!("networks: mynet, {}: {written}", &label.key[8..])),
                    false => cluster.update(option(label.key, of_operator)),
                }
                let chosen = cluster.web().options.clone();
                assert_eq!(cluster.ports("web"), "8080:80");
                cluster.stop(1);
                cluster.start_with(2, web("8081:80"), labels).unwrap();
                cluster.reclaim();
                assert_eq!(
                    (cluster.ports("web"), &cluster.web().options),
                    ("8081:80".to_owned(), &chosen),
                    "{}",
                    label.key
                );
                assert_eq!(label.value(&chosen).is_some(), of_operator == value, "{}", label.key);
            }
        }
    }
}

#[test]
fn the_other_options_go_on_following_the_labels_and_a_named_one_can_be_given_back() {
    let mut cluster = Cluster::upgraded();
    cluster.start_with(1, web("8080:80"), allow("10.0.0.0/8")).unwrap();
    cluster.apply("networks: mynet, prefer: nearest");
    assert_eq!(cluster.clients(), "10.0.0.0/8");
    cluster.start_with(2, web("8080:80"), allow("10.1.0.0/16")).unwrap();
    assert_eq!(cluster.clients(), "10.1.0.0/16");
    cluster.update(option("overlay.allow-from", "any"));
    cluster.reclaim();
    assert_eq!(cluster.clients(), "any");
    cluster.update(giving_back(option("overlay.allow-from", "any")));
    cluster.reclaim();
    assert_eq!(cluster.clients(), "10.1.0.0/16");
}

#[test]
fn an_update_takes_over_only_the_ports_and_networks_that_it_names() {
    let mut cluster = Cluster::upgraded();
    let declared = |ports| declare("web", "", "mynet proxy", ports);
    cluster.start(1, declared("8080:80 2222:22")).unwrap();
    let [ssh, added]: [Publish; 2] = ["2222:22", "9090:90"].map(|it| it.parse().unwrap());
    let [other, proxy] = ["other", "proxy"].map(|it| vec![cluster.0.intent.network(it).unwrap().id]);
    let publish_rm = vec![(ssh.protocol(), ssh.published())];
    cluster.update(ServiceChange {
        publish_rm,
        publish_add: vec![added],
        networks_add: other,
        networks_rm: proxy,
        ..Default::default()
    });
    cluster.reclaim();
    assert_eq!(cluster.ports("web"), "8080:80 9090:90");
    assert!(cluster.web().leads_to(&added, Some(&declared("8080:80"))));
    assert!(cluster.ignored(1).contains("an operator"));
    let reopen = ServiceChange { publish_add: vec![ssh], ..Default::default() };
    assert!(!is_within_labels(&cluster.0.intent, cluster.web().id, &reopen));

    cluster.stop(1);
    assert_eq!(cluster.ports("web"), "");
    cluster.start(2, declared("2222:22")).unwrap();
    assert_eq!(
        (cluster.ports("web"), cluster.networks("web")),
        ("9090:90".to_owned(), vec!["mynet", "other"])
    );
    cluster.update(giving_back(ServiceChange::default()));
    cluster.reclaim();
    assert_eq!(cluster.ports("web"), "2222:22");

    cluster.apply("networks: mynet, publish: ['443:443']");
    cluster.start(3, declared("2222:22 8081:80")).unwrap();
    cluster.reclaim();
    assert_eq!((cluster.ports("web"), cluster.networks("web")), ("443:443".to_owned(), vec!["mynet"]));
}

#[test]
fn a_service_outlives_its_network_only_for_an_operators_restriction() {
    for (key, value, stays) in
        [("overlay.prefer", "nearest", false), ("overlay.allow-from", "10.1.0.0/16", true)]
    {
        let mut cluster = Cluster::upgraded();
        cluster.start_with(1, web("8080:80"), allow("10.0.0.0/8")).unwrap();
        cluster.update(option(key, value));
        cluster.stop(1);
        let removal = removal::commands(&cluster.0.intent, cluster.0.intent.network("mynet").unwrap());
        assert_eq!((removal.is_err(), is_disposable(cluster.web())), (stays, !stays));
        assert_eq!(cluster.ports("web"), "");
    }
}

#[test]
fn the_lists_of_all_containers_hold_in_any_order_and_until_a_start_without_them() {
    for (one, other, both) in [
        ("10.0.0.0/8", "any", "10.0.0.0/8"),
        ("10.0.0.0/8", "10.1.0.0/16", "10.1.0.0/16"),
        ("10.0.0.0/8,192.0.2.7/32,2001:db8::/48", "10.1.0.0/16,2001:db8::/32", "10.1.0.0/16,2001:db8::/48"),
    ] {
        for (first, second) in [(one, other), (other, one)] {
            let mut cluster = Cluster::new();
            cluster.start_with(1, web("8080:80"), allow(first)).unwrap();
            cluster.start_with(2, web("8080:80"), allow(second)).unwrap();
            assert_eq!(cluster.clients(), both);
            cluster.stop(1);
            cluster.reclaim();
            assert_eq!(cluster.clients(), both, "a container that fails opens nothing");
            cluster.start_with(3, web("8080:80"), allow(second)).unwrap();
            assert_eq!(cluster.clients(), second);
        }
    }
}

#[test]
fn a_list_without_a_common_client_is_refused_unless_a_release_brings_it() {
    for project in ["", "shop"] {
        let (mut cluster, web) = (Cluster::new(), declare("web", project, "mynet", "8080:80"));
        cluster.start_with(1, web.clone(), allow("192.0.2.7")).unwrap();
        let started = cluster.start_with(2, web, allow("192.0.2.8"));
        if project.is_empty() {
            assert!(started.unwrap_err().contains("admits none of the clients"));
            assert_eq!(cluster.clients(), "192.0.2.7/32");
            continue;
        }
        cluster.reclaim();
        assert_eq!(cluster.clients(), NOBODY);
        for (left, clients) in cluster.0.attachments.values().zip(["192.0.2.7/32", "192.0.2.8/32"]) {
            let change = restrict_to(cluster.web(), &[&left.endpoint]);
            assert_eq!(change.options_of(cluster.web()).allow_from.to_string(), clients);
        }
    }
}

#[test]
fn a_service_takes_a_restricting_label_only_with_its_option_and_for_its_containers() {
    let mut cluster = Cluster::new();
    cluster.start_with(1, web("8080:80"), allow("192.0.2.7")).unwrap();
    cluster.start_with(2, web("8080:80"), allow("192.0.2.0/24")).unwrap();
    let wider = &cluster.0.attachments.values().next_back().unwrap().endpoint;
    let ServiceChange { options, mut labels_add, .. } = restrict_to(cluster.web(), &[wider]);
    assert!(check_service_labels(&labels_add, &options).is_err());
    let (key, value) = Service::FOLLOWS_LABELS;
    labels_add.insert(key.to_owned(), value.to_owned());
    assert!(check_service_labels(&labels_add, &options).is_ok());
    assert!(check_service_labels(&labels_add, &Default::default()).is_err());
}

#[test]
fn a_node_that_was_not_seen_gets_its_restriction_back() {
    let mut cluster = Cluster::new();
    cluster.start_with(1, web("8080:80"), allow("10.0.0.0/8")).unwrap();
    let away = std::mem::take(&mut cluster.0.attachments);
    assert!(cluster.start(2, web("8080:80")).unwrap().is_wider);
    assert_eq!(cluster.clients(), "any");
    away.into_values().for_each(|it| cluster.0.add_local(it));
    cluster.reclaim();
    assert_eq!(cluster.clients(), "10.0.0.0/8");
}

#[test]
fn a_restriction_that_an_operators_choice_would_hide_is_refused_unless_it_was_overruled() {
    let mut cluster = Cluster::new();
    service(&mut cluster.0.intent, create_service(9, "web", &[1], &["8080:80".parse().unwrap()])).unwrap();
    assert!(
        cluster
            .start_with(1, web(""), allow("10.1.0.0/16"))
            .unwrap_err()
            .contains("allow more than the label")
    );
    cluster.update(option("overlay.allow-from", "10.1.2.0/24"));
    cluster.start_with(1, web(""), allow("10.1.0.0/16")).unwrap();
    cluster.update(option("overlay.allow-from", "10.0.0.0/8"));
    cluster.start_with(2, web(""), allow("10.1.0.0/16")).unwrap();
    cluster.start_with(3, web(""), allow("10.1.2.0/24")).unwrap_err();
}

#[test]
fn an_outdated_container_opens_only_current_ports_and_restricts_nothing() {
    let mut cluster = Cluster::new();
    let with = |release, list| release_labels(release).into_iter().chain(allow(list)).collect();
    cluster.start_with(1, web("8080:80 2222:22"), with("r1/amd64/a", "192.0.2.7")).unwrap();
    assert_eq!(cluster.ports("web"), "2222:22 8080:80");
    set_mark(&mut cluster.0.intent, 1, Mark::REMOVED);
    assert_eq!(cluster.ports("web"), "");
    set_mark(&mut cluster.0.intent, 1, "r2/amd64/a new-settings 8080:80/tcp");
    assert_eq!(cluster.ports("web"), "8080:80");
    cluster.start_with(2, web("8080:80"), with("r2/amd64/a", "192.0.2.8")).unwrap();
    cluster.reclaim();
    assert_eq!((cluster.web().publish.len(), cluster.clients()), (1, "192.0.2.8/32".to_owned()));
}
