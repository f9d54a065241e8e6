use overlay_api::model::{
    ClusterOptions, ContainerInfo, EndpointId, INHERITED_LABEL, ImageLabels, Labels, NetworkOptions,
    Preference, ServiceDeclaration, ServiceId, ServiceMembership, ServiceOptions, Weight,
};

use super::*;

mod limits;

use crate::cluster::intent::{Command, CreateNetwork, ServiceChange};
use crate::fixtures::{World, apply, attachment, create, create_service, network, service, set_zone, zone_a};

/// A cluster with the networks `mynet`, `other`, `proxy` and the internal `back`.
struct Cluster(World);

fn declare(service: &str, project: &str, networks: &str, ports: &str) -> ServiceDeclaration {
    ServiceDeclaration {
        service: service.parse().unwrap(),
        publish: ports.split_whitespace().map(|port| port.parse().unwrap()).collect(),
        networks: networks.split_whitespace().map(|name| name.parse().unwrap()).collect(),
        prefer: Preference::None,
        project: Some(project.to_owned()).filter(|project| !project.is_empty()),
    }
}

impl Cluster {
    fn new() -> Self {
        let mut world = World::new();
        for (n, name) in [(2, "other"), (3, "proxy"), (4, "back")] {
            let options = NetworkOptions { internal: name == "back", ..NetworkOptions::default() };
            network(&mut world.intent, CreateNetwork { options, ..create(n, name, &[]) }).unwrap();
        }
        Self(world)
    }

    fn members(&self) -> Members<'_> {
        Members::of(&self.0.intent, self.0.view.endpoints_with(self.0.me, &self.0.attachments))
    }

    /// Starts container `n` on a worker, with an endpoint in its first network that is not internal, if it has one.
    fn start(&mut self, n: u8, declaration: ServiceDeclaration) -> Result<Plan, String> {
        self.start_with(n, declaration, Labels::new())
    }

    /// The same for a container whose endpoint has these labels.
    fn start_with(&mut self, n: u8, declaration: ServiceDeclaration, labels: Labels) -> Result<Plan, String> {
        let wanted = wanted_options(&declaration, &labels);
        let plan = plan(&self.members(), &declaration, &wanted, ServiceId::from_bytes([n; 16]))
            .map_err(|error| error.to_string())?;
        for command in plan.commands.iter().chain(&plan.cleanup) {
            if let Command::UpdateService { id, change } = command {
                assert!(
                    is_within_labels(&self.0.intent, *id, change),
                    "a worker may not propose {command:?}"
                );
            }
            apply(&mut self.0.intent, command).map_err(|error| error.to_string())?;
        }
        let networks = declaration.networks.iter().filter_map(|name| self.0.intent.network_named(name));
        let mut container =
            attachment(n, networks.min_by_key(|network| network.options.internal).unwrap(), [10, 1, 0, n]);
        container.endpoint.service =
            Some(ServiceMembership::new(declaration.service.clone(), Weight::default()));
        container.endpoint.container_info =
            Some(ContainerInfo { declaration: Some(declaration), ..ContainerInfo::default() });
        container.endpoint.labels = labels;
        self.0.add_local(container);
        Ok(plan)
    }

    fn stop(&mut self, n: u8) {
        self.0.attachments.remove(&EndpointId::from_bytes([n; 16])).unwrap();
    }

    /// The open ports, as `published:target`.
    fn ports(&self, service: &str) -> String {
        let mut ports = self.members().open_ports(self.0.intent.service(service).unwrap());
        ports.sort();
        ports
            .iter()
            .map(|port| format!("{}:{}", port.published(), port.targets()))
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn networks(&self, service: &str) -> Vec<&str> {
        let networks = &self.0.intent.service(service).unwrap().networks;
        networks.iter().map(|id| self.0.intent.networks[id].name.as_str()).collect()
    }

    fn ignored(&self, n: u8) -> String {
        ignored(&self.0.intent, self.0.me, &self.0.attachments[&EndpointId::from_bytes([n; 16])].endpoint)
            .map(|ignored| ignored.to_string())
            .unwrap_or_default()
    }
}

#[test]
fn the_first_container_creates_the_service_in_all_its_networks_and_the_next_needs_no_manager() {
    let mut cluster = Cluster::new();
    let web = declare("web", "shop", "mynet back shop_default", "8080:80");
    assert_eq!(cluster.start(1, web.clone()).unwrap().commands.len(), 1);
    assert_eq!(
        (cluster.networks("web"), cluster.ports("web")),
        (vec!["mynet", "back"], "8080:80".to_owned())
    );
    assert_eq!(cluster.start(2, web.clone()).unwrap(), Plan::default());
    assert_eq!(cluster.ignored(2), "");

    [1, 2].into_iter().for_each(|n| cluster.stop(n));
    let again = cluster.start(1, web.clone()).unwrap();
    assert_eq!(again, Plan { opens: web.publish.into_iter().collect(), ..Plan::default() });
}

#[test]
fn a_port_is_open_while_a_container_declares_it() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "8080:80")).unwrap();
    cluster.start(2, declare("web", "shop", "mynet other", "8081:80")).unwrap();
    assert_eq!(cluster.ports("web"), "8080:80 8081:80");
    cluster.stop(1);
    assert_eq!(cluster.ports("web"), "8081:80");

    cluster.start(3, declare("web", "shop", "mynet", "8081:81")).unwrap();
    assert_eq!(cluster.ports("web"), "8081:81");
    assert!(cluster.ignored(2).contains("a newer container has another target"));
    let local = cluster.0.attachments.values().map(|attachment| &attachment.endpoint);
    assert_eq!(
        missing(&cluster.0.intent, cluster.0.me, local),
        [],
        "the older container must not take the port back"
    );

    cluster.stop(2);
    cluster.start(4, declare("web", "shop", "mynet", "")).unwrap();
    cluster.stop(3);
    assert_eq!((cluster.networks("web"), cluster.ports("web")), (vec!["mynet"], String::new()));
}

#[test]
fn a_port_on_one_address_goes_and_the_same_on_another_stays() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "192.0.2.1:443:443 192.0.2.2:443:444")).unwrap();
    cluster.stop(1);
    cluster.start(2, declare("web", "shop", "mynet", "192.0.2.2:443:444")).unwrap();
    assert_eq!(cluster.0.intent.service("web").unwrap().publish, ["192.0.2.2:443:444".parse().unwrap()]);
}

#[test]
fn another_application_is_refused_and_told_of_the_first() {
    for (project, networks, ports, is_refused) in [
        ("blog", "other", "9000:80", true),
        ("blog", "other", "8080:80", true),
        ("blog", "other proxy", "8080:80", true),
        ("blog", "mynet proxy", "9000:80", true),
        ("shop", "other", "8080:80", true),
        ("", "other", "", true),
        ("", "proxy", "9000:80", true),
        ("green", "mynet proxy", "8080:80", false),
        ("", "mynet", "", false),
    ] {
        let mut cluster = Cluster::new();
        cluster.start(1, declare("web", "shop", "mynet proxy", "8080:80")).unwrap();
        let before = cluster.0.intent.clone();
        let error = cluster.start(2, declare("web", project, networks, ports)).err();
        assert_eq!(error.is_some(), is_refused, "{project} {networks} {ports}");
        assert!(error.is_none_or(|error| error.contains("the container c1 of the project shop on host-1")));
        assert_eq!(cluster.0.intent, before);
    }
}

#[test]
fn a_project_follows_its_service_into_another_network() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "8080:80")).unwrap();
    let (key, value) = crate::cluster::model::Service::FOLLOWS_LABELS;
    let change = ServiceChange {
        networks_add: vec![cluster.0.intent.network("other").unwrap().id],
        labels_add: [(key.to_owned(), value.to_owned())].into(),
        ..ServiceChange::default()
    };
    apply(&mut cluster.0.intent, &Command::UpdateService { id: ServiceId::from_bytes([1; 16]), change })
        .unwrap();
    cluster.start(2, declare("web", "blog", "other", "8080:80")).unwrap_err();
    cluster.start(2, declare("web", "shop", "other", "8080:80")).unwrap();
    assert_eq!(
        (cluster.networks("web"), cluster.ports("web")),
        (vec!["mynet", "other"], "8080:80".to_owned())
    );
}

#[test]
fn a_service_without_containers_gives_up_its_name_and_its_ports() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "8080:80 8443:443")).unwrap();
    let error = cluster.start(2, declare("site", "blog", "other", "8080:80")).unwrap_err();
    assert_eq!(error, "TCP port 8080 is published by the service web");
    cluster.stop(1);
    assert!(cluster.start(2, declare("site", "blog", "other", "8080:80")).unwrap().takes_over);
    assert!(cluster.start(3, declare("web", "wiki", "proxy", "9000:80")).unwrap().takes_over);
    assert_eq!((cluster.networks("web"), cluster.ports("web")), (vec!["proxy"], "9000:80".to_owned()));
    assert_eq!(cluster.ports("site"), "8080:80");
}

#[test]
fn a_node_that_was_away_gets_back_what_its_containers_declare() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet other", "8080:80")).unwrap();
    let away = std::mem::take(&mut cluster.0.attachments);
    cluster.start(2, declare("web", "shop", "mynet", "8081:80")).unwrap();
    away.into_values().for_each(|it| cluster.0.add_local(it));
    assert_eq!(cluster.ports("web"), "8081:80");
    for command in
        missing(&cluster.0.intent, cluster.0.me, cluster.0.attachments.values().map(|it| &it.endpoint))
    {
        apply(&mut cluster.0.intent, &command).unwrap();
    }
    assert_eq!(
        (cluster.networks("web"), cluster.ports("web")),
        (vec!["mynet", "other"], "8080:80 8081:80".to_owned())
    );
}

#[test]
fn labels_change_no_service_of_an_operator() {
    let mut cluster = Cluster::new();
    let web = service(&mut cluster.0.intent, create_service(9, "web", &[1], &["8080:80".parse().unwrap()]))
        .unwrap();
    assert_eq!(cluster.ports("web"), "8080:80");
    assert!(cluster.start(1, declare("site", "", "other", "8080:80")).is_err());
    assert!(
        cluster
            .start(1, declare("web", "shop", "other", ""))
            .unwrap_err()
            .ends_with("it is in the network mynet")
    );
    assert_eq!(cluster.start(1, declare("web", "shop", "mynet other", "9000:80")).unwrap(), Plan::default());
    assert!(cluster.ignored(1).contains("--label-add overlay.follows=labels"));
    assert!(cluster.start(2, declare("web", "blog", "mynet", "9001:80")).is_err());
    assert!(!is_within_labels(&cluster.0.intent, web.id, &ServiceChange::default()));
}

#[test]
fn a_worker_changes_only_the_ports_and_networks_of_a_declared_service() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "")).unwrap();
    let mut options = ServiceChange::default();
    options.options.allow_from = Some("any".parse().unwrap());
    for change in
        [options, ServiceChange { labels_rm: vec!["overlay.follows".to_owned()], ..ServiceChange::default() }]
    {
        assert!(!is_within_labels(&cluster.0.intent, ServiceId::from_bytes([1; 16]), &change));
    }
}

#[test]
fn a_container_with_only_internal_networks_publishes_nothing() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("db", "shop", "back", "5432:5432")).unwrap();
    assert_eq!(cluster.0.intent.service("db").unwrap().publish, []);
    assert!(cluster.ignored(1).contains("all its networks are internal"));
}

#[test]
fn the_hint_for_a_port_that_is_taken_names_the_label() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "8080:80")).unwrap();
    for ports in ["8080:80", "2377:80", "7000:80 7000:81"] {
        let site = declare("site", "blog", "other", ports);
        let plan = plan(&cluster.members(), &site, &ServiceOptions::default(), ServiceId::default()).unwrap();
        let hint = check(&cluster.0.intent, &plan.commands).unwrap_err().hint.unwrap();
        assert!(hint.contains("overlay.publish"), "{ports}: {hint}");
    }
}

#[test]
fn the_newest_container_chooses_the_preference_unless_an_operator_has() {
    let mut cluster = Cluster::new();
    let start = |cluster: &mut Cluster, n, prefer| {
        cluster.start(n, ServiceDeclaration { prefer, ..declare("web", "shop", "mynet", "") }).unwrap();
        cluster.0.intent.service("web").unwrap().options.prefer
    };
    for (n, prefer) in
        (1..).zip([Preference::Local, Preference::Nearest, Preference::None, Preference::Local])
    {
        assert_eq!(start(&mut cluster, n, prefer), prefer);
    }
    let exported = crate::services::manifest::export(&cluster.0.intent, None);
    assert!(!exported.contains("web"), "{exported}");

    cluster.0.intent.services.values_mut().for_each(|it| it.options.prefer = Preference::Nearest);
    for (n, prefer) in [(5, Preference::None), (6, Preference::Local)] {
        assert_eq!(start(&mut cluster, n, prefer), Preference::Nearest);
    }
    assert!(cluster.ignored(5).is_empty() && cluster.ignored(6).contains("an operator has chosen"));
}

#[test]
fn no_worker_changes_constraints_and_containers_outside_them_do_not_count() {
    let mut cluster = Cluster::new();
    let web = declare("web", "shop", "mynet", "8080:80");
    cluster.start(1, web.clone()).unwrap();
    cluster.0.intent.services.values_mut().for_each(|it| it.options.constraints = zone_a());
    let mut changes: [ServiceChange; 3] = Default::default();
    changes[0].constraints_rm.extend(zone_a());
    changes[1].constraints_add.extend(zone_a());
    changes[2].options.constraints = Some([].into());
    for change in changes {
        assert!(!is_within_labels(&cluster.0.intent, ServiceId::from_bytes([1; 16]), &change), "{change:?}");
    }
    assert!(check_constraints(&cluster.0.intent, cluster.0.me, &web, &ServiceOptions::default()).is_err());
    assert_eq!(cluster.ports("web"), "");
    set_zone(&mut cluster.0.intent, 1, "a");
    assert_eq!(cluster.ports("web"), "8080:80");
}

/// A value for each option that is not its default, in the order of [`OPTION_LABELS`].
const VALUES: [&str; 16] = [
    "dnsrr",
    "snat",
    "ingress",
    "10.0.0.0/8",
    "client-ip:60",
    "1m",
    "drop",
    "none",
    "5s",
    "2s",
    "7",
    "2m",
    "local",
    "node.hostname!=elsewhere",
    "ignore",
    "blue=0",
];

#[test]
fn labels_choose_each_option_and_give_it_back_but_do_not_overrule_an_operator() {
    assert_eq!(OPTION_LABELS.len(), VALUES.len());
    for (label, value) in OPTION_LABELS.iter().zip(VALUES) {
        let (mut cluster, web) = (Cluster::new(), declare("web", "shop", "mynet", "8080:80"));
        let labels = Labels::from([(label.key.to_owned(), value.to_owned())]);
        let (wanted, usual) = (wanted_options(&web, &labels), ServiceOptions::default());
        assert_ne!(wanted, usual, "{}", label.key);
        let start = |cluster: &mut Cluster, n, labels: &Labels| {
            let plan = cluster.start_with(n, web.clone(), labels.clone()).unwrap();
            (cluster.0.intent.service("web").unwrap().options.clone(), plan.commands.len())
        };
        assert_eq!(start(&mut cluster, 1, &labels), (wanted.clone(), 1));
        let restricts = ["overlay.allow-from", "overlay.constraints"].contains(&label.key);
        if restricts {
            assert_eq!(start(&mut cluster, 5, &Labels::new()), (wanted.clone(), 0));
            assert!(cluster.ignored(5).contains("another container"), "{}", label.key);
            cluster.stop(1);
        }
        assert_eq!(start(&mut cluster, 2, &Labels::new()), (usual, 0));
        assert!(restricts || cluster.ignored(1).contains("another container"), "{}", label.key);
        assert_eq!(start(&mut cluster, 3, &labels), (wanted.clone(), 1));
        assert!(!crate::services::manifest::export(&cluster.0.intent, None).contains("web"));

        cluster.0.intent.services.values_mut().for_each(|it| drop(it.labels.remove(label.key)));
        assert_eq!(start(&mut cluster, 4, &Labels::new()), (wanted, 0));
        let mut reset = ServiceChange { labels_rm: vec![label.key.to_owned()], ..ServiceChange::default() };
        (label.read)(&(label.text)(&ServiceOptions::default()), &mut reset.options).unwrap();
        assert!(
            !is_within_labels(&cluster.0.intent, ServiceId::from_bytes([1; 16]), &reset),
            "{}",
            label.key
        );
    }
}

#[test]
fn a_container_must_meet_the_constraints_of_its_own_label() {
    let (Cluster(world), web) = (Cluster::new(), declare("web", "shop", "mynet", ""));
    let wanted = ServiceOptions { constraints: zone_a(), ..ServiceOptions::default() };
    assert!(check_constraints(&world.intent, world.me, &web, &wanted).is_err());
}

#[test]
fn labels_from_an_image_are_reported_until_somebody_decides_about_them() {
    let mut cluster = Cluster::new();
    let labels = Labels::from([(INHERITED_LABEL.to_owned(), PUBLISH_LABEL.to_owned())]);
    cluster.start_with(1, declare("web", "", "mynet", "9999:80"), labels).unwrap();
    let mut endpoint = cluster.0.attachments.values().next().unwrap().endpoint.clone();
    let mut reports = |option: &str, endpoint: &_| {
        let intent = &mut cluster.0.intent;
        intent.cluster.as_mut().unwrap().set_options(ClusterOptions::parse("image_labels", option).unwrap());
        (used_from_image(intent, endpoint).is_some(), ignored(intent, cluster.0.me, endpoint).is_some())
    };
    let all = ["warn", "use", "ignore"];
    assert_eq!(all.map(|it| reports(it, &endpoint)), [(true, false), (false, false), (false, true)]);
    endpoint.labels.insert(IMAGE_LABELS_LABEL.to_owned(), "use".to_owned());
    assert_eq!(all.map(|it| reports(it, &endpoint)), [(false, false); 3]);
}

#[test]
fn a_misspelled_label_is_reported() {
    let Cluster(world) = Cluster::new();
    let given = Labels::from([("overlay.publsh".to_owned(), "80:80".to_owned())]);
    let read = ContainerLabels::new(&given, &Labels::new()).read("web", [].into_iter(), ImageLabels::Ignore);
    let network = world.intent.networks.values().next().unwrap();
    let mut endpoint = attachment(1, network, [10, 1, 0, 2]).endpoint;
    endpoint.labels = read.unwrap().labels;
    let report = ignored(&world.intent, world.me, &endpoint).unwrap();
    assert!(report.cause.contains(r#"did you mean "overlay.publish"?"#), "{report:?}");
}

#[test]
fn a_service_that_awaits_its_containers_keeps_the_target_of_an_open_port() {
    let mut cluster = Cluster::new();
    cluster.start(1, declare("web", "shop", "mynet", "8080:80")).unwrap();
    let labels_add = [(crate::services::stand_in::AWAIT_LABEL.to_owned(), "any".to_owned())].into();
    let change = ServiceChange { labels_add, ..ServiceChange::default() };
    apply(&mut cluster.0.intent, &Command::UpdateService { id: ServiceId::from_bytes([1; 16]), change })
        .unwrap();

    cluster.start(2, declare("web", "shop", "mynet", "8080:88 8081:81")).unwrap();
    assert_eq!(cluster.ports("web"), "8080:80 8081:81");
    cluster.stop(1);
    cluster.start(3, declare("web", "shop", "mynet", "8080:88")).unwrap();
    assert_eq!(cluster.ports("web"), "8080:88 8081:81");
}
