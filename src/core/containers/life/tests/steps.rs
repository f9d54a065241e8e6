//! What each step refuses, and what it keeps.

use std::collections::BTreeSet;

use overlay_api::ErrorCode;
use overlay_api::model::{
    Availability, DefaultRoute, IFNAME_PREFIX_LABEL, IFNAME_PREFIX_OPTION, MacAddr, Preference,
};

use super::*;
use crate::containers::attach;
use crate::fixtures::{attachment, create_service, node_id, publish, service, set_zone, zone_a};

/// One start of a container in one network. The number is its connection and its namespace.
struct Start {
    offer: ContainerOffer,
    admit: ContainerAdmit,
    join: ContainerJoin,
}

impl Start {
    /// As Docker 29 does it.
    fn named(name: &str, number: u8) -> Self {
        let mut start = Self::unnamed(name, number);
        (start.offer.name, start.admit.spec) = (Some(name.to_owned()), Some(spec(name)));
        start
    }

    /// As Docker 28 does it.
    fn unnamed(name: &str, number: u8) -> Self {
        let mut offer = ContainerOffer::new(NETWORK, false);
        offer.candidates = vec![name.to_owned()];
        offer.candidate_names = [(name.to_owned(), name.to_owned())].into();
        let mut join = ContainerJoin::new(number.to_string(), name.to_owned(), number.to_string());
        join.spec = Some(spec(name));
        Self { offer, admit: ContainerAdmit::new(number.to_string(), Vec::new()), join }
    }

    fn declaring(mut self, service: &str) -> Self {
        let (publish, networks) = (BTreeSet::new(), BTreeSet::new());
        let declaration = ServiceDeclaration {
            service: Name::fit(service),
            publish,
            networks,
            project: None,
            prefer: Preference::None,
        };
        for spec in self.admit.spec.iter_mut().chain(&mut self.join.spec) {
            spec.declaration = Some(declaration.clone());
        }
        self
    }

    fn admit(&self, agent: &mut Agent) -> Result<(), ApiError> {
        let offered = agent.step(&ContainerStep::Offer(self.offer.clone()))?.unwrap();
        let mut admit = self.admit.clone();
        admit.addresses = vec![address_of(&offered, false)];
        agent.step(&ContainerStep::Admit(admit)).map(drop)
    }

    fn join(&self, agent: &mut Agent) -> Result<Attachment, ApiError> {
        agent.step(&ContainerStep::Join(self.join.clone())).map(Option::unwrap)
    }

    fn run(&self, agent: &mut Agent) -> Attachment {
        self.admit(agent).unwrap();
        self.join(agent).unwrap();
        let mut step = describe(&self.join.connection, &self.join.container);
        if let ContainerStep::Describe { change, .. } = &mut step {
            change.container_info.as_mut().unwrap().declaration = self.join.spec.clone().unwrap().declaration;
        }
        agent.step(&step).unwrap().unwrap()
    }

    /// The start is refused before `Join`, and leaves the same endpoints behind.
    fn is_refused(&self, agent: &mut Agent, cause: &str) {
        let ids = |agent: &Agent| agent.all().map(|it| it.endpoint.id).collect::<Vec<_>>();
        let before = ids(agent);
        let error = self.admit(agent).unwrap_err();
        assert!(error.error.contains(cause) && error.hint.is_some(), "{error:?}");
        agent.step(&ContainerStep::Cancel { network: self.offer.network }).unwrap();
        assert_eq!(ids(agent), before);
    }
}

fn port_in_use() -> Result<Option<String>, ApiError> {
    Err(ApiError::new(ErrorCode::Conflict, "TCP port 8080 is in use").hint("stop that process"))
}

#[test]
fn what_others_have_is_refused_before_the_join() {
    let mut agent = Agent::new();
    let other = attachment(5, &agent.world.network("both"), [10, 2, 0, 5]);
    agent.world.add_remote(2, other.clone());
    service(&mut agent.world.intent, create_service(1, "site", &[2], &[publish("8080", 80)])).unwrap();

    let mut start = Start::unnamed("web", 1);
    start.offer.chosen = Some([10, 2, 0, 5].into());
    start.is_refused(&mut agent, "the address 10.2.0.5 is taken");
    let mut start = Start::unnamed("web", 2);
    start.admit.mac = Some(other.endpoint.mac);
    start.is_refused(&mut agent, "the MAC address");
    let mut start = Start::unnamed("web", 3);
    start.admit.host_ports = vec![publish("8080", 80)];
    start.is_refused(&mut agent, "the service site publishes port 8080");
    let mut start = Start::unnamed("web", 4);
    start.admit.host_ports = vec!["127.0.0.1:8080:80".parse().unwrap()];
    start.run(&mut agent);
}

#[test]
fn a_service_that_cannot_be_provided_is_refused_before_the_join() {
    let mut agent = Agent::new();
    Start::named("web", 1).declaring("site").run(&mut agent);
    agent.step(&disconnect("1")).unwrap();
    agent.service = port_in_use();
    Start::named("new", 2).declaring("site").is_refused(&mut agent, "8080 is in use");

    let mut while_docker_starts = Start::named("web", 3);
    while_docker_starts.admit.spec = None;
    while_docker_starts.is_refused(&mut agent, "8080 is in use");
}

#[test]
fn a_late_conflict_refuses_the_join_only_if_docker_keeps_the_network() {
    for (start, joins) in [(Start::named("web", 1), true), (Start::unnamed("web", 1), false)] {
        let (mut agent, start) = (Agent::new(), start.declaring("site"));
        start.admit(&mut agent).unwrap();
        agent.service = port_in_use();
        assert_eq!(start.join(&mut agent).ok().map(|it| it.endpoint.service), joins.then_some(None));
    }
}

#[test]
fn a_network_that_overlaps_another_of_the_container_is_refused_before_the_join() {
    let mut agent = Agent::new();
    let mut twin = agent.world.network("both");
    (twin.id, twin.name) = (NetworkId::from_bytes([3; 16]), Name::fit("twin"));
    let mut start = Start::named("web", 2);
    start.offer.network = twin.id;
    agent.world.intent.networks.insert(twin.id, twin);
    Start::named("web", 1).run(&mut agent);
    start.is_refused(&mut agent, "overlap");
}

#[test]
fn a_drained_node_takes_only_its_own_containers_and_a_constraint_none() {
    let mut agent = Agent::new();
    let first = Start::named("web", 1).run(&mut agent);
    agent.step(&disconnect("1")).unwrap();
    agent.world.intent.nodes.get_mut(&node_id(1)).unwrap().availability = Availability::Drain;
    let mut new = Start::named("new", 2);
    new.is_refused(&mut agent, "takes no new endpoints");
    new.offer.chosen = Some([10, 2, 0, 30].into());
    new.is_refused(&mut agent, "takes no new endpoints");
    assert_eq!(Start::named("web", 3).run(&mut agent).endpoint.ip4, first.endpoint.ip4);

    agent.step(&disconnect("3")).unwrap();
    agent.world.intent.networks.get_mut(&NETWORK).unwrap().options.constraints = zone_a();
    set_zone(&mut agent.world.intent, 1, "b");
    Start::named("web", 4).is_refused(&mut agent, "zone");
}

#[test]
fn a_stop_keeps_name_and_addresses_and_frees_the_service_and_the_mac_address() {
    let mut agent = Agent::new();
    service(&mut agent.world.intent, create_service(1, "site", &[2], &[])).unwrap();
    agent.service = Ok(Some("site".to_owned()));
    let mut start = Start::named("web", 1).declaring("site");
    start.admit.mac = Some(MacAddr::locally_administered([6; 6]));
    let running = start.run(&mut agent).endpoint;
    assert!(running.service.is_some() && agent.all().all(|it| it.lease.is_none()));
    assert_eq!(Some(running.mac), start.admit.mac);

    let stopped = agent.step(&disconnect("1")).unwrap().unwrap();
    assert!(stopped.netns.is_reservation() && stopped.endpoint.addresses().eq(running.addresses()));
    assert!(stopped.endpoint.service.is_none() && stopped.endpoint.mac.is_derived_from_ip());
    assert_eq!(stopped.endpoint.name, running.name);
}

#[test]
fn a_static_address_is_offered_to_nobody_else() {
    let mut agent = Agent::new();
    let mut start = Start::unnamed("db", 1);
    start.offer.chosen = Some([10, 2, 0, 30].into());
    let db = start.run(&mut agent);
    agent.step(&disconnect("1")).unwrap();
    let mut other = Start::unnamed("web", 2);
    other.offer.candidates = vec!["db".to_owned(), "web".to_owned()];
    assert_ne!(other.run(&mut agent).endpoint.ip4, db.endpoint.ip4);
}

#[test]
fn two_starts_cannot_choose_one_address() {
    let mut agent = Agent::new();
    let [mut first, mut second] = [Start::named("one", 1), Start::named("two", 2)];
    first.offer.chosen = Some([10, 2, 0, 30].into());
    second.offer.chosen = first.offer.chosen;
    first.admit(&mut agent).unwrap();
    second.is_refused(&mut agent, "another container is starting with the address 10.2.0.30");
    first.join(&mut agent).unwrap();
}

#[test]
fn a_container_with_ports_has_its_default_route_in_its_first_network() {
    for (ports, other, expected) in [
        (None, "mynet", DefaultRoute::ByRuntime),
        (Some(vec![53]), "mynet", DefaultRoute::Preferred { runtime_udp_ports: vec![53] }),
        (Some(vec![53]), "z_bridge", DefaultRoute::Fallback),
    ] {
        let mut start = Start::named("web", 1);
        start.join.runtime_udp_ports = ports;
        start.join.spec.as_mut().unwrap().gateway_priorities =
            ["both", other].map(|name| (name.to_owned(), 0)).into();
        assert_eq!(start.run(&mut Agent::new()).default_route, expected);
    }
}

/// A driver of 0.1.0 attaches the namespace with the addresses that it finds in a reservation.
#[test]
fn the_former_request_replaces_a_reservation() {
    let mut agent = Agent::new();
    Start::named("web", 1).admit(&mut agent).unwrap();
    let reserved = &agent.all().next().unwrap().endpoint;
    let request = overlay_api::EndpointAttach {
        ip: reserved.ip4,
        ..overlay_api::EndpointAttach::new("1", "both", Name::fit("web"))
    };
    assert!(reserved.is_joined_by_docker() && attach::replaces(&request, reserved, &agent.world.intent));
}

#[test]
fn an_interface_is_named_by_its_user_or_by_its_network() {
    let mut agent = Agent::new();
    for number in 3..8 {
        let mut request = create(number, &format!("net{number}"), &[&format!("10.{number}.0.0/20")]);
        request.labels.insert(IFNAME_PREFIX_OPTION.to_owned(), "eth".to_owned());
        network(&mut agent.world.intent, request).unwrap();
    }
    let start = |network, chosen: Option<&str>| {
        let mut start = Start::named("web", network);
        (start.offer.network, start.join.netns) = (NetworkId::from_bytes([network; 16]), "1".to_owned());
        start.admit.ifname = chosen.map(str::to_owned);
        start
    };
    for (network, chosen, ifname, prefix) in [
        (2, None, "ovl0", None),
        (3, Some("eth1"), "eth1", Some("ovl3_")),
        (4, None, "eth0", Some("eth")),
        // Docker would take eth1.
        (5, None, "eth2", Some("ovl5_")),
        (6, Some("wan0"), "wan0", Some("wan")),
    ] {
        let attached = start(network, chosen).run(&mut agent);
        let told = attached.endpoint.labels.get(IFNAME_PREFIX_LABEL).map(String::as_str);
        assert_eq!((attached.ifname.as_str(), told), (ifname, prefix));
    }
    start(7, Some("wan0")).is_refused(&mut agent, "wan0");
    assert!(start(7, Some("a/b")).admit(&mut agent).unwrap_err().error.contains("must not contain"));
}

#[test]
fn a_container_without_ipv6_has_no_ipv6_address() {
    let (mut agent, mut start) = (Agent::new(), Start::named("web", 1));
    start.admit.without_ipv6 = true;
    let first = start.run(&mut agent).endpoint;
    assert_eq!(first.ip6, None);
    agent.step(&disconnect("1")).unwrap();
    let second = Start::named("web", 2).run(&mut agent).endpoint;
    assert!(second.ip4 == first.ip4 && second.ip6.is_some(), "{second:?}");
}

#[test]
fn a_recreated_container_gets_the_addresses_of_its_predecessor() {
    for (start, is_swept) in
        [Start::named, Start::unnamed].into_iter().flat_map(|it| [(it, true), (it, false)])
    {
        let mut agent = Agent::new();
        let old = start("api", 1).run(&mut agent).endpoint;
        agent.step(&disconnect("1")).unwrap();
        if is_swept {
            agent.step(&ContainerStep::Forget { endpoints: vec![old.id] }).unwrap();
        }
        (2..4).for_each(|number| drop(start(&format!("job{number}"), number).run(&mut agent)));
        let mut new = start("api", 4);
        (new.offer.candidates, new.join.container) = (vec!["new".to_owned()], "new".to_owned());
        new.offer.candidate_names = [("new".to_owned(), "api".to_owned())].into();
        new.admit.spec = None;
        assert!(new.run(&mut agent).endpoint.addresses().eq(old.addresses()), "{is_swept}");
    }
}

#[test]
fn vacated_addresses_cost_no_grant_and_are_not_taken_back() {
    let mut agent = Agent::new();
    let mut grants = None;
    for number in 1..100 {
        let job = Start::named(&format!("job{number}"), number).run(&mut agent).endpoint;
        agent.step(&disconnect(&number.to_string())).unwrap();
        agent.step(&ContainerStep::Forget { endpoints: vec![job.id] }).unwrap();
        assert_eq!(
            grants.get_or_insert_with(|| agent.world.intent.grants.clone()),
            &agent.world.intent.grants
        );
    }
    let mut other = Start::named("other", 100);
    other.offer.chosen = agent.vacated.of(NETWORK, "job99").map(|addresses| addresses[0]);
    let taken = other.run(&mut agent).endpoint.ip4;
    agent.step(&disconnect("100")).unwrap();
    assert_ne!(Start::named("job99", 101).run(&mut agent).endpoint.ip4, taken);
}

#[test]
fn a_container_that_starts_with_docker_has_the_options_of_its_last_run() {
    let (mut agent, mut first) = (Agent::new(), Start::unnamed("web", 1).declaring("site"));
    let labels = Labels::from([("overlay.health".to_owned(), "none".to_owned())]);
    first.join.spec.as_mut().unwrap().labels = labels;
    first.admit(&mut agent).unwrap();
    first.join(&mut agent).unwrap();
    agent.step(&disconnect("1")).unwrap();
    let mut second = Start::unnamed("web", 2);
    second.join.spec = None;
    second.admit(&mut agent).unwrap();
    assert_eq!(second.join(&mut agent).unwrap().endpoint.labels["overlay.health"], "none");
}

#[test]
fn a_new_warning_does_not_make_a_running_container_choose_the_options_again() {
    for (key, expected) in [(declared::HOST_BITS_LABEL, "s1"), ("overlay.allow-from", "s2")] {
        let mut agent = Agent::new();
        service(&mut agent.world.intent, create_service(1, "s1", &[2], &[])).unwrap();
        service(&mut agent.world.intent, create_service(2, "s2", &[2], &[])).unwrap();
        agent.service = Ok(Some("s1".to_owned()));
        let info = Start::named("web", 1).declaring("s1").run(&mut agent).endpoint.container_info;
        // Another answer shows whether the service is asked for again.
        agent.service = Ok(Some("s2".to_owned()));
        let change = overlay_api::EndpointUpdate { container_info: info, ..Default::default() };
        let labels = Labels::from([(key.to_owned(), "10.0.0.0/8".to_owned())]);
        let step = ContainerStep::Describe { connection: "1".to_owned(), change: change.into(), labels };
        assert_eq!(agent.step(&step).unwrap().unwrap().endpoint.service.unwrap().service.as_str(), expected);
    }
}

#[test]
fn only_a_successor_gets_the_addresses_and_the_id_of_a_held_endpoint() {
    for start in [Start::named, Start::unnamed] {
        for (name, is_removed) in
            [("shop-db-3", false), ("shop-db-3", true), ("shop-db-1", false), ("shop-db-1", true)]
        {
            let mut agent = Agent::new();
            let former = start("shop-db-3", 1).run(&mut agent).endpoint;
            agent.vacated.hold(vec![former.clone()]);
            agent.step(&disconnect("1")).unwrap();
            if is_removed {
                agent.step(&ContainerStep::Forget { endpoints: vec![former.id] }).unwrap();
            }
            // These use up the node's first block.
            for number in 2..70 {
                let other = start(&format!("shop-db-run-{number}"), number).run(&mut agent).endpoint;
                assert!(other.ip4 != former.ip4 && other.ip6 != former.ip6);
            }
            let successor = start(name, 70).run(&mut agent).endpoint;
            assert_eq!((successor.id, successor.ip4, successor.ip6), (former.id, former.ip4, former.ip6));
        }
    }
}

#[test]
fn an_outdated_container_joins_its_service_without_changing_it() {
    for (mark, is_provided) in [("r1/amd64/a", true), ("r2/amd64/a", false)] {
        let mut agent = Agent::new();
        service(&mut agent.world.intent, create_service(1, "s1", &[2], &[])).unwrap();
        crate::fixtures::set_mark(&mut agent.world.intent, 1, mark);
        let mut start = Start::named("web", 1).declaring("s1");
        for spec in start.admit.spec.iter_mut().chain(&mut start.join.spec) {
            spec.labels = crate::fixtures::release_labels("r1/amd64/a");
        }
        start.admit(&mut agent).unwrap();
        // This agent answers each request for a service with none.
        assert_eq!(start.join(&mut agent).unwrap().endpoint.service.is_none(), is_provided, "{mark}");
    }
}

#[test]
fn a_container_that_has_never_run_starts_with_the_addresses_that_were_reserved_for_it() {
    for start in [Start::named("spare", 1), Start::unnamed("spare", 1)] {
        let mut agent = Agent::new();
        let reserve = ContainerStep::Reserve { network: NETWORK, container: spec("spare") };
        let reserved = agent.step(&reserve).unwrap().unwrap();
        assert_eq!(agent.step(&reserve).unwrap().as_ref(), Some(&reserved));
        let other = Start::named("other", 2).run(&mut agent);
        assert_ne!(other.endpoint.ip4, reserved.endpoint.ip4);

        let version = agent.world.intent.version;
        let overlay_api::model::Endpoint { name, ip4, ip6, .. } = start.run(&mut agent).endpoint;
        assert_eq!((name.as_str(), ip4, ip6), ("spare", reserved.endpoint.ip4, reserved.endpoint.ip6));
        agent.step(&reserve).unwrap();
        assert_eq!((agent.world.intent.version, agent.all().count()), (version, 2));
    }
}
