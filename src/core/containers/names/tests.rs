use std::sync::Arc;

use overlay_api::model::{
    CONNECTION_LABEL, CONTAINER_LABEL, ContainerInfo, ContainerState, EndpointId, EndpointMode, Health, Name,
    Protocol, ServiceOptions,
};

use super::*;
use crate::cluster::facts::{NodeView, Presence, View};
use crate::cluster::intent::Command;
use crate::cluster::model::Attachment;
use crate::fixtures::{
    World, apply, attachment, create, create_service, membership, network, node_id, publish, service,
};
use crate::projects::{Footprint, HostProjects, ProjectOnHost};

/// What node 1 knows, and what it can look up.
struct Lookups {
    world: World,
    directory: Directory,
}

impl Lookups {
    fn new(world: World) -> Self {
        let mut lookups = Self { world, directory: Directory::default() };
        lookups.update();
        lookups
    }

    fn update(&mut self) {
        let local = self.world.attachments.iter().map(|(id, local)| (*id, local.endpoint.clone())).collect();
        let local = Arc::new(NodeView { endpoints: local, ..NodeView::default() });
        let intent = Arc::new(self.world.intent.clone());
        self.directory.update(&intent, &Arc::new(self.world.view.clone()), self.world.me, &local);
    }

    fn addresses(&self, networks: &[&str], name: &str) -> Option<Vec<String>> {
        self.found_by(&self.client(networks), name)
    }

    fn found_by(&self, asker: &Asker, name: &str) -> Option<Vec<String>> {
        let mut addresses = self.directory.addresses(asker, name)?;
        addresses.sort();
        Some(addresses.iter().map(ToString::to_string).collect())
    }

    fn owners(&self, networks: &[&str], address: &str) -> Owners {
        self.directory.owners(&self.client(networks), address.parse().unwrap())
    }

    /// A container that is in these networks, and no backend.
    fn client(&self, networks: &[&str]) -> Asker {
        let endpoint = |name: &&str| attachment(99, &self.world.network(name), [10, 1, 0, 99]).endpoint;
        let endpoints: Vec<_> = networks.iter().map(endpoint).collect();
        Asker::new(self.world.me, &endpoints.iter().collect::<Vec<_>>(), &self.world.intent)
    }
}

/// An endpoint that Docker has attached. The container's name is the first of `dns_names`, and also its id.
fn of_docker(dns_names: &[&str], mut attachment: Attachment) -> Attachment {
    let labels = [CONTAINER_LABEL, CONNECTION_LABEL].map(|label| (label.to_owned(), dns_names[0].to_owned()));
    let dns_names = dns_names.iter().map(ToString::to_string).collect();
    attachment.endpoint.labels = labels.into();
    attachment.endpoint.container_info = Some(ContainerInfo { dns_names, ..ContainerInfo::default() });
    attachment
}

fn named(name: &str, attachment: Attachment) -> Attachment {
    let endpoint = Endpoint { name: name.parse().unwrap(), ..attachment.endpoint };
    Attachment { endpoint, ..attachment }
}

fn some(addresses: &[&str]) -> Option<Vec<String>> {
    Some(addresses.iter().map(ToString::to_string).collect())
}

#[test]
fn a_container_finds_the_endpoints_of_its_networks_on_all_nodes() {
    let mut world = World::new();
    network(&mut world.intent, create(2, "other.net", &["10.2.0.0/24"])).unwrap();
    let (mynet, other) = (world.network("mynet"), world.network("other.net"));
    world.add_local(named("Web", attachment(1, &mynet, [10, 1, 0, 2])));
    let mut db = attachment(2, &mynet, [10, 1, 0, 3]);
    db.endpoint.aliases = vec!["pg.main".parse().unwrap()];
    world.add_remote(2, named("db", db));
    world.add_remote(2, named("web", attachment(3, &other, [10, 2, 0, 2])));
    let mut lookups = Lookups::new(world);

    assert_eq!(lookups.addresses(&["mynet"], "web"), some(&["10.1.0.2"]));
    assert_eq!(lookups.addresses(&["mynet"], "DB"), some(&["10.1.0.3"]));
    assert_eq!(lookups.addresses(&["mynet"], "pg.main.mynet"), some(&["10.1.0.3"]));
    assert_eq!(lookups.addresses(&["mynet"], "web.other.net"), None, "the container is not in this network");
    assert_eq!(lookups.addresses(&["mynet", "other.net"], "web"), some(&["10.1.0.2"]));
    assert_eq!(lookups.addresses(&["mynet", "other.net"], "web.OTHER.net"), some(&["10.2.0.2"]));
    assert_eq!(lookups.addresses(&["mynet"], "nothing"), None);

    assert_eq!(lookups.owners(&["mynet"], "10.1.0.2"), Owners::Names(vec!["Web.mynet".to_owned()]));
    assert_eq!(lookups.owners(&["mynet"], "10.1.0.9"), Owners::Names(Vec::new()));
    assert_eq!(lookups.owners(&["mynet"], "10.2.0.2"), Owners::Outside);

    lookups.world.attachments.clear();
    lookups.world.view = View::default();
    lookups.world.add_remote(3, named("db", attachment(4, &mynet, [10, 1, 0, 4])));
    lookups.update();
    assert_eq!(lookups.addresses(&["mynet"], "web"), None, "a removed endpoint keeps no name");
    assert_eq!(lookups.addresses(&["mynet"], "db"), some(&["10.1.0.4"]));
    assert_eq!(lookups.owners(&["mynet"], "10.1.0.3"), Owners::Names(Vec::new()));
}

#[test]
fn a_name_that_two_nodes_gave_away_leads_to_both_endpoints() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    world.add_local(named("web", attachment(1, &mynet, [10, 1, 0, 2])));
    world.add_local(named("db", attachment(2, &mynet, [10, 1, 0, 3])));
    world.add_remote(2, named("WEB", attachment(3, &mynet, [10, 1, 0, 4])));
    let lookups = Lookups::new(world);
    assert_eq!(lookups.addresses(&["mynet"], "web"), some(&["10.1.0.2", "10.1.0.4"]));
    let local = lookups.world.attachments.values().map(|attachment| (node_id(1), &attachment.endpoint));
    let shared = shared_names(lookups.world.view.endpoints().chain(local));
    let nodes = vec![node_id(2), node_id(1)];
    assert_eq!(shared, [SharedName { network: mynet.id, name: "web".to_owned(), nodes }]);
}

#[test]
fn a_service_is_found_by_its_address_its_backends_and_its_ports() {
    let mut world = World::new();
    let ports = [publish("8080", 80), publish("9000-9001", 90)];
    let shop = service(&mut world.intent, create_service(1, "shop", &[1], &ports)).unwrap();
    let mut rr = create_service(2, "rr", &[1], &[publish("8181", 80)]);
    rr.options = ServiceOptions { endpoint_mode: EndpointMode::Dnsrr, ..rr.options };
    service(&mut world.intent, rr).unwrap();
    let mynet = world.network("mynet");
    for (n, of) in [(2, "shop"), (3, "shop"), (4, "rr")] {
        let mut backend = attachment(n, &mynet, [10, 1, 0, n]);
        backend.endpoint.service = membership(1, 1);
        backend.endpoint.service.as_mut().unwrap().service = of.parse().unwrap();
        world.add_remote(n % 2 + 2, backend);
    }
    let mut lookups = Lookups::new(world);
    let vip = shop.vips[0].address.to_string();
    assert_eq!(lookups.addresses(&["mynet"], "shop"), some(&[&vip]));
    assert_eq!(lookups.addresses(&["mynet"], "tasks.shop"), some(&["10.1.0.2", "10.1.0.3"]));
    assert_eq!(lookups.addresses(&["mynet"], "tasks.shop.mynet"), some(&["10.1.0.2", "10.1.0.3"]));
    assert_eq!(lookups.addresses(&["mynet"], "rr"), some(&["10.1.0.4"]));
    assert_eq!(lookups.owners(&["mynet"], &vip), Owners::Names(vec!["shop.mynet".to_owned()]));

    let ports = |name| lookups.directory.ports(&lookups.client(&["mynet"]), name, Protocol::Tcp);
    let port = |host: &str, port| ServicePort { host: host.to_owned(), port };
    let expected = [80, 90, 91].map(|number| port("shop.mynet", number));
    assert_eq!(ports("shop"), Some(expected.to_vec()));
    assert_eq!(ports("rr.mynet"), Some(vec![port("c4.mynet", 80)]));
    assert_eq!(ports("c4"), None);
    assert_eq!(lookups.directory.ports(&lookups.client(&["mynet"]), "shop", Protocol::Udp), Some(Vec::new()));

    let drained = EndpointId::from_bytes([2; 16]);
    let drain = Command::DrainBackend { service: shop.id, endpoint: drained, since: Some(1) };
    apply(&mut lookups.world.intent, &drain).unwrap();
    lookups.update();
    assert_eq!(lookups.addresses(&["mynet"], "tasks.shop"), some(&["10.1.0.3"]), "a drained backend stays");
}

#[test]
fn members_of_a_cluster_find_each_other_before_they_are_healthy() {
    let mut world = World::new();
    let shop = service(&mut world.intent, create_service(1, "shop", &[1], &[])).unwrap();
    let mynet = world.network("mynet");
    let member = |n: u8, health: Option<Health>| {
        let mut member = of_docker(&[&format!("shop-{n}")], attachment(n, &mynet, [10, 1, 0, n]));
        member.endpoint.aliases = vec![Name::fit("db")];
        member.endpoint.service = membership(1, 1);
        let membership = member.endpoint.service.as_mut().unwrap();
        (membership.service, membership.health) = (shop.name.clone(), health);
        member
    };
    let starting = member(2, Some(Health::starting(1)));
    let mut paused = member(4, Some(Health::starting(1)));
    paused.endpoint.container_info.as_mut().unwrap().state = ContainerState::Paused;
    let joining = Asker::new(world.me, &[&starting.endpoint], &world.intent);
    world.add_local(starting);
    world.add_remote(2, member(3, Some(Health::starting(1))));
    world.add_remote(2, paused);
    let mut lookups = Lookups::new(world);
    let (vip, both) = (shop.vips[0].address.to_string(), some(&["10.1.0.2", "10.1.0.3"]));
    for for_clients in [both.clone(), some(&["10.1.0.3"])] {
        for name in ["tasks.shop", "tasks.db"] {
            assert_eq!(lookups.addresses(&["mynet"], name), for_clients, "{name}");
            assert_eq!(lookups.found_by(&joining, name), both, "{name}");
        }
        assert_eq!(lookups.addresses(&["mynet"], "shop"), some(&[&vip]));
        assert_eq!(lookups.found_by(&joining, "shop"), both);
        assert_eq!(lookups.addresses(&["mynet"], "shop-2"), some(&["10.1.0.2"]));
        lookups.world.add_remote(2, member(3, None));
        lookups.update();
    }
    assert_eq!(lookups.addresses(&["mynet"], "tasks.nobody"), None);
}

#[test]
fn the_name_of_a_container_leads_to_the_one_on_the_own_host() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    world.add_local(of_docker(&["web", "_shared"], attachment(2, &mynet, [10, 1, 0, 2])));
    world.add_remote(2, of_docker(&["web", "_shared"], attachment(3, &mynet, [10, 1, 0, 3])));
    world.add_remote(2, of_docker(&["db", "web"], attachment(4, &mynet, [10, 1, 0, 4])));
    world.add_remote(3, of_docker(&["db"], attachment(5, &mynet, [10, 1, 0, 5])));
    let lookups = Lookups::new(world);
    assert_eq!(lookups.addresses(&["mynet"], "web"), some(&["10.1.0.2", "10.1.0.4"]));
    assert_eq!(lookups.addresses(&["mynet"], "_shared"), some(&["10.1.0.2", "10.1.0.3"]));
    assert_eq!(lookups.addresses(&["mynet"], "db"), some(&["10.1.0.4", "10.1.0.5"]));
}

#[test]
fn a_container_of_docker_searches_its_links_then_its_bridges_then_the_cluster() {
    let mut world = World::new();
    network(&mut world.intent, create(2, "front", &["10.2.0.0/24"])).unwrap();
    let (mynet, front) = (world.network("mynet"), world.network("front"));
    world.add_remote(2, of_docker(&["stranger", "db", "cache"], attachment(3, &mynet, [10, 1, 0, 3])));
    world.add_remote(2, of_docker(&["cache"], attachment(4, &front, [10, 2, 0, 4])));
    let app = [attachment(5, &mynet, [10, 1, 0, 5]), attachment(6, &front, [10, 2, 0, 6])];
    let app = app.map(|attachment| of_docker(&["app"], attachment).endpoint);
    let lookups = Lookups::new(world);
    let found = |in_mynet: &DockerConnection, name: &str| {
        let container = |connections: &[(&str, &DockerConnection)]| DockerContainer {
            connections: connections.iter().map(|(name, it)| ((*name).to_owned(), (*it).clone())).collect(),
            has_own_resolvers: false,
        };
        let plain = DockerConnection::default();
        let db = DockerConnection {
            addresses: vec![[172, 18, 0, 2].into()],
            names: vec!["db".to_owned()],
            ..plain.clone()
        };
        let docker = DockerContainers::from([
            ("app".to_owned(), container(&[("mynet", in_mynet), ("front", &plain), ("shop", &plain)])),
            ("db".to_owned(), container(&[("shop", &db)])),
            ("other".to_owned(), container(&[("another", &db)])),
        ]);
        lookups.found_by(
            &Asker::in_docker(lookups.world.me, &app.each_ref(), &lookups.world.intent, &docker),
            name,
        )
    };
    let plain = DockerConnection::default();
    assert_eq!(found(&plain, "db"), some(&["172.18.0.2"]));
    assert_eq!(found(&plain, "db.mynet"), some(&["10.1.0.3"]));
    assert_eq!(found(&plain, "cache"), some(&["10.2.0.4"]), "networks are in the order of their names");
    let first = DockerConnection { priority: 1, ..plain.clone() };
    assert_eq!(found(&first, "db"), some(&["10.1.0.3"]));
    assert_eq!(found(&first, "db.shop"), some(&["172.18.0.2"]));
    let links =
        [("db", "stranger"), ("stranger", "nobody")].map(|(alias, to)| (alias.to_owned(), to.to_owned()));
    let linked = DockerConnection { links: links.into(), ..plain };
    assert_eq!(found(&linked, "DB"), some(&["10.1.0.3"]));
    assert_eq!(found(&linked, "stranger"), None);
}

#[test]
fn a_name_with_names_below_it_is_a_parent() {
    let mut world = World::new();
    network(&mut world.intent, create(2, "other.net", &["10.2.0.0/24"])).unwrap();
    service(&mut world.intent, create_service(1, "api.shop", &[1], &[])).unwrap();
    world.add_remote(2, named("a.pg.Main", attachment(2, &world.network("mynet"), [10, 1, 0, 2])));
    let lookups = Lookups::new(world);
    let is_parent = |network, name| lookups.directory.is_parent(&lookups.client(&[network]), name);
    for name in ["mynet", "main", "PG.main", "main.mynet", "shop", "_tcp", "_udp.mynet"] {
        assert!(is_parent("mynet", name), "{name}");
    }
    for name in ["net", "other.net", "pg", "ain", "mai", "a.pg.main"] {
        assert!(!is_parent("mynet", name), "{name}");
    }
    assert!(
        is_parent("other.net", "net") && !is_parent("other.net", "main") && !is_parent("other.net", "shop")
    );
}

#[test]
fn a_service_that_labels_have_left_behind_hides_no_container() {
    let mut world = World::new();
    let mut request = create_service(1, "c5", &[1], &[]);
    let (key, value) = crate::cluster::model::Service::FOLLOWS_LABELS;
    request.labels.insert(key.to_owned(), value.to_owned());
    let vip = service(&mut world.intent, request).unwrap().vips[0].address.to_string();
    let mut lookups = Lookups::new(world);
    assert_eq!(lookups.addresses(&["mynet"], "c5").unwrap(), [vip]);
    lookups.world.add_remote(2, attachment(5, &lookups.world.network("mynet"), [10, 1, 0, 5]));
    lookups.update();
    assert_eq!(lookups.addresses(&["mynet"], "c5").unwrap(), ["10.1.0.5"]);
}

#[test]
fn a_node_that_does_not_answer_leaves_the_answers_unless_no_other_is_left() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    service(&mut world.intent, create_service(1, "s1", &[1], &[])).unwrap();
    for n in [2, 3] {
        let mut backend = attachment(n, &mynet, [10, 1, 0, 10 + n]);
        (backend.endpoint.service, backend.endpoint.aliases) =
            (membership(1, 1), vec!["web".parse().unwrap()]);
        world.add_remote(n, backend);
    }
    let mut lookups = Lookups::new(world);
    let mut after = |n, presence| {
        lookups.world.view.set_presence(node_id(n), presence);
        lookups.update();
        ["tasks.s1", "web"].map(|name| lookups.addresses(&["mynet"], name))
    };
    let (both, third) = (some(&["10.1.0.12", "10.1.0.13"]), some(&["10.1.0.13"]));
    assert_eq!(after(2, Presence::Unattended), [third.clone(), both.clone()]);
    assert_eq!(after(2, Presence::Silent), [third.clone(), third]);
    assert_eq!(after(3, Presence::Silent), [both.clone(), both]);
}

/// The service `s1` without a virtual address, with backend `n` on each node `n`. All of them have the alias `web`.
fn replicas(options: ServiceOptions) -> Lookups {
    let mut world = World::new();
    let options = ServiceOptions { endpoint_mode: EndpointMode::Dnsrr, ..options };
    service(
        &mut world.intent,
        crate::cluster::intent::CreateService { options, ..create_service(1, "s1", &[1], &[]) },
    )
    .unwrap();
    for n in 1..=3 {
        let mut backend = attachment(n, &world.network("mynet"), [10, 1, 0, n]);
        (backend.endpoint.service, backend.endpoint.aliases) =
            (membership(1, 1), vec!["web".parse().unwrap()]);
        if n == 1 { world.add_local(backend) } else { world.add_remote(n, backend) }
    }
    Lookups::new(world)
}

#[test]
fn a_backend_outside_the_constraints_of_its_service_keeps_only_its_own_name() {
    let mut lookups =
        replicas(ServiceOptions { constraints: crate::fixtures::zone_a(), ..ServiceOptions::default() });
    crate::fixtures::set_zone(&mut lookups.world.intent, 2, "a");
    lookups.update();
    for name in ["s1", "tasks.s1", "web", "tasks.web"] {
        assert_eq!(lookups.addresses(&["mynet"], name), some(&["10.1.0.2"]), "{name}");
    }
    assert_eq!(lookups.addresses(&["mynet"], "c3"), some(&["10.1.0.3"]));
}

#[test]
fn the_name_of_a_service_leads_to_its_preferred_backends_and_tasks_to_all() {
    let mut lookups =
        replicas(ServiceOptions { prefer: "nearest".parse().unwrap(), ..ServiceOptions::default() });
    let round_trips = [(2, 40), (3, 1)].map(|(n, time)| (node_id(n), std::time::Duration::from_millis(time)));
    lookups.directory.round_trips = Arc::new(round_trips.into());
    assert_eq!(lookups.addresses(&["mynet"], "s1"), some(&["10.1.0.1", "10.1.0.3"]));
    assert_eq!(lookups.addresses(&["mynet"], "tasks.s1"), some(&["10.1.0.1", "10.1.0.2", "10.1.0.3"]));
}

#[test]
fn an_alias_leads_others_to_the_service_that_stands_in_for_its_containers() {
    let mut world = World::new();
    let created = service(&mut world.intent, create_service(1, "s1", &[1], &[])).unwrap();
    let replica = |n: u8, name: &str| {
        let mut replica = of_docker(&[name], attachment(n, &World::new().network("mynet"), [10, 1, 0, n]));
        replica.endpoint.aliases = ["api", name].map(|alias| alias.parse().unwrap()).into();
        replica.endpoint.service = membership(1, 1);
        replica
    };
    world.add_local(replica(20, "api-1"));
    world.add_remote(2, replica(21, "api-2"));
    let (mut lookups, containers) = (Lookups::new(world), some(&["10.1.0.20", "10.1.0.21"]));
    assert_eq!(lookups.addresses(&["mynet"], "api"), containers);

    lookups.world.intent.services.get_mut(&created.id).unwrap().takes_aliases = true;
    lookups.update();
    assert_eq!(lookups.addresses(&["mynet"], "api"), some(&[&created.vips[0].address.to_string()]));
    assert_eq!(lookups.addresses(&["mynet"], "api-2"), some(&["10.1.0.21"]));
    assert_eq!(lookups.addresses(&["mynet"], "tasks.api"), containers);
    let member = Asker::new(lookups.world.me, &[&replica(20, "api-1").endpoint], &lookups.world.intent);
    assert_eq!(lookups.found_by(&member, "api"), containers);
}

#[test]
fn the_nearest_wildcard_answers_for_names_that_nothing_has() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let names = [&["any", "*.test", "*.mynet"][..], &["app", "*.App.test"], &["www", "www.app.test"]];
    for (number, names) in (1..).zip(names) {
        world.add_remote(2, of_docker(names, attachment(number, &mynet, [10, 1, 0, number])));
    }
    let lookups = Lookups::new(world);
    for (name, last) in
        [("app.test", 1), ("a.app.test", 2), ("a.b.APP.test", 2), ("www.app.test", 3), ("www.mynet", 3)]
    {
        assert_eq!(lookups.addresses(&["mynet"], name), some(&[&format!("10.1.0.{last}")]), "{name}");
    }
    assert_eq!([lookups.addresses(&["mynet"], "test"), lookups.addresses(&[], "a.test")], [None, None]);
}

#[test]
fn names_lead_to_an_outdated_container_only_if_no_current_one_serves() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let [current, old] = [(2, "r2/amd64/a"), (3, "r1/amd64/a")].map(|(n, release)| {
        let mut attachment = of_docker(&["shop-web-1", "web"], attachment(n, &mynet, [10, 1, 0, n]));
        crate::fixtures::set_release(&mut attachment.endpoint, release);
        attachment
    });
    let itself = Asker::new(world.me, &[&old.endpoint], &world.intent);
    world.add_remote(2, current);
    world.add_local(old);
    let mut lookups = Lookups::new(world);
    assert_eq!(lookups.addresses(&["mynet"], "web"), some(&["10.1.0.2", "10.1.0.3"]));

    crate::fixtures::set_mark(&mut lookups.world.intent, 1, "r2/amd64/a");
    lookups.update();
    for name in ["web", "tasks.web", "shop-web-1"] {
        assert_eq!(lookups.addresses(&["mynet"], name), some(&["10.1.0.2"]), "{name}");
    }
    assert_eq!(lookups.addresses(&["mynet"], "c3"), some(&["10.1.0.3"]));
    assert_eq!(lookups.found_by(&itself, "shop-web-1"), some(&["10.1.0.3"]));

    lookups.world.view.set_presence(node_id(2), Presence::Silent);
    lookups.update();
    for name in ["web", "tasks.web"] {
        assert_eq!(lookups.addresses(&["mynet"], name), some(&["10.1.0.3"]), "{name}");
    }
}

#[test]
fn ejection_takes_at_most_half_of_the_backends_out_of_an_answer() {
    let mut world = World::new();
    service(&mut world.intent, create_service(1, "s1", &[1], &[])).unwrap();
    for n in 11..15 {
        let mut backend = attachment(n, &world.network("mynet"), [10, 1, 0, n]);
        backend.endpoint.service = membership(1, 1);
        world.add_remote(2, backend);
    }
    let mut lookups = Lookups::new(world);
    for (ejected, offered) in [(11, 3), (12, 2), (13, 4)] {
        let fact = lookups.world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap();
        fact.ejected.insert(EndpointId::from_bytes([ejected; 16]));
        lookups.update();
        assert_eq!(lookups.addresses(&["mynet"], "tasks.s1").unwrap().len(), offered, "{ejected}");
    }
}

#[test]
fn the_askers_project_comes_first_and_no_stranger_stands_in_for_it() {
    let mut world = World::new();
    let networks =
        [world.network("mynet"), network(&mut world.intent, create(2, "own", &["10.2.0.0/24"])).unwrap()];
    let of = |identity: &str, n: u8, at: usize| {
        let mut container = attachment(n, &networks[at], [10, 1 + at as u8, 0, n]);
        container.endpoint.labels.insert(overlay_api::model::IDENTITY_LABEL.to_owned(), identity.to_owned());
        container.endpoint.aliases = vec![identity.rsplit('/').next().unwrap().parse().unwrap()];
        container
    };
    let mut request = create_service(1, "s1", &[1], &[]);
    let (key, value) = crate::services::stand_in::ALIASES_LABEL;
    request.labels.insert(key.to_owned(), value.to_owned());
    let vip = service(&mut world.intent, request).unwrap().vips[0].address.to_string();
    let mut blog = of("blog/app", 11, 0);
    blog.endpoint.service = membership(1, 1);
    for container in [blog, of("shop/app", 12, 1), of("wiki/app", 13, 0), of("blog/db", 14, 0)] {
        world.add_remote(2, container);
    }
    let mut lookups = Lookups::new(world);
    let found = |lookups: &Lookups, identity, name| {
        let own = [0, 1].map(|at| of(identity, 99, at).endpoint);
        lookups.found_by(&Asker::new(lookups.world.me, &own.each_ref(), &lookups.world.intent), name)
    };
    assert_eq!(found(&lookups, "plain", "app"), some(&["10.1.0.11", "10.1.0.13"]));
    for name in ["app", "tasks.app", "APP"] {
        assert_eq!(found(&lookups, "shop/web", name), some(&["10.2.0.12"]));
        assert_eq!(found(&lookups, "wiki/web", name), some(&["10.1.0.13"]));
    }
    assert_eq!(found(&lookups, "blog/web", "app"), some(&[&vip]));
    assert_eq!(found(&lookups, "shop/web", "app.mynet"), some(&["10.1.0.11", "10.1.0.13"]));
    assert_eq!(found(&lookups, "shop/web", "db"), some(&["10.1.0.14"]));

    let footprint = Footprint { services: ["db".to_owned()].into(), ..Footprint::default() };
    let row = ProjectOnHost { footprint: Some(footprint), ..ProjectOnHost::default() };
    let rows = HostProjects { projects: [("shop".to_owned(), row)].into(), ..HostProjects::NONE };
    lookups.world.intent.project_table.hosts.insert(node_id(2), rows);
    lookups.update();
    assert_eq!(["db", "tasks.db"].map(|name| found(&lookups, "shop/web", name)), [None, None]);
    assert_eq!(found(&lookups, "wiki/web", "db"), some(&["10.1.0.14"]));
}
