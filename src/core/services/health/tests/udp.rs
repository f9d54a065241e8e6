//! Closed UDP ports.

use std::net::IpAddr;

use super::*;

const OWN: [u8; 4] = [10, 1, 0, 9];

/// A backend with its kernel.
struct Container {
    service: Service,
    watch: UdpWatch,
    sockets: UdpSockets,
    /// The port that a rule of NAT leads port 53 to.
    target: u16,
    sends_icmp: bool,
    knocks: usize,
    now: Duration,
}

impl Container {
    fn new(ports: &[&str], open: &[u16]) -> Self {
        let publish = ports.iter().map(|port| port.parse().unwrap()).collect();
        let (service, now) = (Service { publish, ..bare_service(1, &[]) }, Duration::from_secs(1_000_000));
        let watch = UdpWatch::new(UdpChecks::of(&service, None).unwrap(), vec![OWN.into()], None, now);
        let sockets = UdpSockets::default();
        let mut container = Self { service, watch, sockets, target: 53, sends_icmp: true, knocks: 0, now };
        container.listen(open);
        container
    }

    fn listen(&mut self, ports: &[u16]) {
        self.sockets.unconnected = ports.iter().map(|port| (IpAddr::from([0; 4]), *port)).collect();
    }

    /// Lets seconds pass, in each of which so many datagrams of clients are refused. Returns the error.
    fn after(&mut self, seconds: u32, refusals: u64) -> String {
        let healthy = Health { state: HealthState::Healthy, ..Health::starting(0) };
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.sockets.refusals += refusals;
            let ports = self.watch.look(self.sockets.clone(), Some(&healthy), self.now);
            let results: Vec<_> = ports.into_iter().map(|port| (port, self.knock(port))).collect();
            self.watch.knocked(&results, Some(self.sockets.refusals), self.now);
        }
        self.watch.add_to(None).and_then(|health| health.describe()).unwrap_or_default()
    }

    fn knock(&mut self, port: u16) -> Knock {
        let port = if port == 53 { self.target } else { port };
        let is_open = self.sockets.unconnected.contains(&([0; 4].into(), port));
        self.knocks += 1;
        self.sockets.refusals += u64::from(!is_open);
        if !is_open && self.sends_icmp { Knock::Refused } else { Knock::Unanswered }
    }

    fn shown_state(&self) -> HealthState {
        self.watch.add_to(None).map_or(HealthState::Healthy, |it| shown_state(&self.service, None, &it))
    }
}

const CLOSED: &str = "UDP port 53 is closed";

#[test]
fn a_port_is_closed_while_its_socket_is_gone() {
    for (ports, state) in
        [(&["53:53/udp"][..], HealthState::Unhealthy), (&["53:53/udp", "53:53"], HealthState::Healthy)]
    {
        for sends_icmp in [true, false] {
            let mut backend = Container { sends_icmp, ..Container::new(ports, &[53]) };
            assert_eq!((backend.after(5, 9).as_str(), backend.knocks), ("", 0));
            backend.listen(&[]);
            assert_eq!([backend.after(1, 0), backend.after(100, 0)], [CLOSED; 2]);
            assert_eq!(backend.shown_state(), state);
            backend.listen(&[53]);
            assert_eq!(backend.after(1, 0), "");
        }
    }
}

#[test]
fn a_port_that_never_opens_is_awaited_for_the_start_period() {
    let mut backend = Container::new(&["53:53/udp"], &[9000]);
    backend.sockets.unconnected.insert(([127, 0, 0, 1].into(), 53));
    assert_eq!(backend.after(29, 0), "UDP port 53 is not open yet");
    assert_eq!(backend.shown_state(), HealthState::Starting);
    assert_eq!(backend.after(1, 0), CLOSED);
}

#[test]
fn a_port_behind_nat_follows_its_program_and_gets_few_knocks() {
    let mut backend = Container { target: 5353, ..Container::new(&["53:53/udp"], &[5353]) };
    assert_eq!((backend.after(60, 3).as_str(), backend.knocks), ("", 2));
    backend.listen(&[]);
    assert_eq!(backend.after(1, 0), CLOSED);
    backend.listen(&[5353]);
    assert_eq!(backend.after(2, 0), "");
}

#[test]
fn a_connected_or_raw_socket_may_serve_a_port() {
    let mut connected = Container::new(&["53:53/udp"], &[]);
    connected.sockets.connected.insert((OWN.into(), 53));
    let mut raw = Container::new(&["53:53/udp"], &[]);
    raw.sockets.has_raw_socket = true;
    assert_eq!([connected.after(60, 3), raw.after(60, 3)], ["", ""]);
    // Somebody runs tcpdump.
    connected.sockets = UdpSockets { has_raw_socket: true, ..UdpSockets::default() };
    assert_eq!(connected.after(1, 0), CLOSED);
}

#[test]
fn a_port_that_opens_at_times_is_closed_only_when_clients_are_refused() {
    let mut backend = Container::new(&["53:53", "53:53/udp"], &[]);
    for _ in 0..3 {
        assert_eq!(backend.after(60, 0), "");
        backend.listen(&[53]);
        backend.after(10, 0);
        backend.listen(&[]);
        assert_eq!(backend.after(2, 5), "", "the last datagrams of an exchange");
    }
    assert_eq!((backend.knocks, backend.after(1, 1).as_str()), (0, CLOSED));
}

#[test]
fn a_port_of_the_virtual_address_is_closed_when_clients_are_refused() {
    for (ports, expected) in [(&[][..], CLOSED), (&["50-59:50-59/udp"], "")] {
        let mut backend = Container::new(ports, &[53, 40_000]);
        backend.after(1, 0);
        backend.listen(&[]);
        assert_eq!([backend.after(60, 0), backend.after(2, 1)], ["", expected]);
        assert_eq!(backend.shown_state(), HealthState::Healthy);
    }
}

#[test]
fn the_verdict_outlasts_a_restart_and_leaves_the_tcp_ports_alone() {
    let mut backend = Container::new(&["53:53", "53:53/udp"], &[53]);
    backend.after(1, 0);
    backend.listen(&[]);
    backend.after(1, 0);
    let checked = Health { state: HealthState::Healthy, ..Health::starting(7) };
    let health = backend.watch.add_to(Some(checked.clone())).unwrap();
    let faults = PortFaults { closed_udp: [53].into(), ..PortFaults::default() };
    assert_eq!(health, Health { faults, ..checked.clone() });

    let tracker = Tracker::new(Checks::of(&backend.service, None).unwrap(), Some(health.clone()));
    let checks = UdpChecks::of(&backend.service, None).unwrap();
    let restarted = UdpWatch::new(checks, vec![OWN.into()], Some(&health), backend.now);
    assert_eq!((tracker.health(), restarted.add_to(Some(checked.clone()))), (Some(&checked), Some(health)));
}

#[test]
fn a_check_of_the_users_choice_counts_for_udp_ports_too() {
    for health in [HealthCheck::None, HealthCheck::Tcp(80)] {
        let options = ServiceOptions { health, ..ServiceOptions::default() };
        assert_eq!(UdpChecks::of(&Service { options, ..bare_service(1, &[]) }, None), None);
    }
}
