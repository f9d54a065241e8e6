mod load;
mod udp;

use overlay_api::model::{PublishMode, ServiceOptions};

use super::tracker::FLAPPING;
use super::*;
use crate::fixtures::{bare_service, publish};

/// A backend of a service with the default options that publishes port 80.
struct Backend {
    tracker: Tracker,
    now: Duration,
}

impl Backend {
    fn new() -> Self {
        let publish = Publish::new("8080".parse().unwrap(), 80, Protocol::Tcp, PublishMode::Ingress).unwrap();
        let service = Service { publish: vec![publish], ..bare_service(1, &[]) };
        let now = Duration::from_secs(1_000_000);
        let tracker =
            Tracker::new(Checks::of(&service, None).unwrap(), Some(Health::starting(now.as_secs())));
        Self { tracker, now }
    }

    fn check(&mut self, result: Result<(), Failure>) -> HealthState {
        self.now += Duration::from_secs(1);
        self.tracker.record([result], self.now);
        self.tracker.health().unwrap().state
    }

    fn pass(&mut self) -> HealthState {
        self.check(Ok(()))
    }

    fn time_out(&mut self) -> HealthState {
        self.check(Err(Failure::Failed("no answer".to_owned())))
    }

    fn refuse(&mut self) -> HealthState {
        self.check(Err(Failure::Refused("refused".to_owned())))
    }
}

#[test]
fn the_published_tcp_ports_are_checked_but_not_ranges() {
    let publish = |ports: &str, target, protocol| {
        Publish::new(ports.parse().unwrap(), target, protocol, PublishMode::Ingress).unwrap()
    };
    let range = publish("30000-30099", 30000, Protocol::Tcp);
    let mut service = Service { publish: vec![range], ..bare_service(1, &[]) };
    assert_eq!(Checks::of(&service, None), None);
    service.publish.push(publish("21", 2121, Protocol::Tcp));
    service.publish.push(publish("53", 53, Protocol::Udp));
    assert_eq!(Checks::of(&service, None).unwrap().probes, [Probe::Published(2121)]);
}

#[test]
fn a_backend_whose_only_published_port_is_idle_is_judged_by_the_port_that_a_deployment_has_seen() {
    let checks = |awaited: &str| {
        let awaited = awaited.parse().ok();
        let service = Service { publish: vec![publish("1935", 1935)], awaited, ..bare_service(1, &[]) };
        Checks::of(&service, None).unwrap()
    };
    for awaited in ["any", "1935,9000"] {
        assert_eq!(checks(awaited).probes, [Probe::Published(1935)]);
    }
    let mut tracker = Tracker::new(checks("9000"), Some(Health::starting(0)));
    tracker.record([Err(Failure::Refused("refused".to_owned())), Ok(())], Duration::ZERO);
    let health = tracker.health().unwrap();
    assert_eq!((health.state, &health.closed_ports), (HealthState::Healthy, &[1935].into()));
}

#[test]
fn a_new_backend_is_healthy_after_its_first_success() {
    let mut backend = Backend::new();
    assert_eq!([backend.refuse(), backend.time_out()], [HealthState::Starting; 2]);
    assert!(backend.tracker.delay() <= START_INTERVAL);
    assert_eq!(backend.tracker.health().unwrap().error.as_deref(), Some("no answer"));
    assert_eq!(backend.pass(), HealthState::Healthy);
    assert_eq!(backend.tracker.health().unwrap().error, None);
}

#[test]
fn a_backend_that_never_starts_is_unhealthy_after_the_start_period() {
    let mut backend = Backend::new();
    let start_period = ServiceOptions::default().health_start_period.0;
    for _ in 1..start_period {
        assert_eq!(backend.refuse(), HealthState::Starting);
    }
    assert_eq!(backend.refuse(), HealthState::Unhealthy);
}

#[test]
fn a_refusal_counts_at_once_and_silence_after_several_checks() {
    let mut backend = Backend::new();
    backend.pass();
    backend.now += FLAPPING;
    assert_eq!(backend.refuse(), HealthState::Unhealthy);
    assert_eq!(backend.pass(), HealthState::Healthy);
    let retries = ServiceOptions::default().health_retries.get();
    for _ in 1..retries {
        assert_eq!(backend.time_out(), HealthState::Healthy);
    }
    assert_eq!(backend.pass(), HealthState::Healthy, "only failures in a row count");
    for _ in 1..retries {
        assert_eq!(backend.time_out(), HealthState::Healthy);
    }
    assert_eq!(backend.time_out(), HealthState::Unhealthy);
}

#[test]
fn a_flapping_backend_has_to_pass_more_and_more_checks() {
    let mut backend = Backend::new();
    backend.pass();
    let mut passes = Vec::new();
    for _ in 0..7 {
        backend.refuse();
        passes.push((1..).find(|_| backend.pass() == HealthState::Healthy).unwrap());
    }
    assert_eq!(passes, [2, 4, 8, 16, 32, 32, 32]);
    backend.now += FLAPPING;
    backend.refuse();
    assert_eq!(backend.pass(), HealthState::Healthy, "it was stable for long enough");
}

#[test]
fn a_backend_that_was_never_checked_keeps_its_traffic_until_it_fails() {
    let checks =
        Checks::of(&Service { publish: vec![publish("80", 80)], ..bare_service(1, &[]) }, None).unwrap();
    let now = Duration::from_secs(1_000_000);
    let silent = || Err(Failure::Failed("no answer".to_owned()));
    let mut tracker = Tracker::new(checks, None);
    tracker.record([silent()], now);
    assert_eq!(tracker.health(), None);
    tracker.record([Ok(())], now);
    assert_eq!(tracker.health().unwrap().state, HealthState::Healthy);
}

#[test]
fn each_published_port_counts_by_itself() {
    let service = Service { publish: vec![publish("80", 80), publish("443", 443)], ..bare_service(1, &[]) };
    let checks = Checks::of(&service, None).unwrap();
    let now = Duration::from_secs(1_000_000);
    let refused = || Err(Failure::Refused("443 refuses".to_owned()));
    let mut tracker = Tracker::new(checks.clone(), Some(Health::starting(now.as_secs())));
    tracker.record([Ok(()), refused()], now);
    let partly = tracker.health().cloned().unwrap();
    assert_eq!((partly.state, &partly.closed_ports), (HealthState::Healthy, &[443].into()));
    assert_eq!(partly.error.as_deref(), Some("443 refuses"));

    let mut restarted = Tracker::new(checks, Some(partly.clone()));
    restarted.record([Ok(()), refused()], now + FLAPPING);
    assert_eq!(restarted.health(), Some(&partly));
    restarted.record([Ok(()), Ok(())], now + FLAPPING);
    assert_eq!(restarted.health(), Some(&Health { error: None, closed_ports: [].into(), ..partly }));
}

#[test]
fn a_check_that_could_not_be_made_changes_nothing() {
    let mut backend = Backend::new();
    backend.pass();
    assert!((0..100).all(|_| backend.check(Err(Failure::Unknown)) == HealthState::Healthy));
    backend.refuse();
    assert!((0..100).all(|_| backend.check(Err(Failure::Unknown)) == HealthState::Unhealthy));
}

#[test]
fn a_very_slow_backend_is_back_with_its_first_answer() {
    let passes_after = |failure: Failure| {
        let mut backend = Backend::new();
        backend.pass();
        let outage = |_| {
            while backend.check(Err(failure.clone())) == HealthState::Healthy {}
            (1..).find(|_| backend.pass() == HealthState::Healthy).unwrap()
        };
        [0; 3].map(outage)
    };
    assert_eq!([passes_after(Failure::Stuck), passes_after(Failure::Silent)], [[1, 1, 1], [2, 4, 8]]);
}

#[test]
fn other_nodes_can_tell_silent_ports_from_refusing_ones() {
    let ports = [80, 81, 443].map(|port| publish(&port.to_string(), port));
    let checks = Checks::of(&Service { publish: ports.into(), ..bare_service(1, &[]) }, None).unwrap();
    let now = Duration::from_secs(1_000_000);
    let mut tracker = Tracker::new(checks.clone(), None);
    for _ in 0..checks.retries {
        let refused = Failure::Refused("443 refuses".to_owned());
        tracker.record([Failure::Silent, Failure::Stuck, refused].map(Err), now);
    }
    let health = tracker.health().cloned().unwrap();
    assert_eq!(health.describe().unwrap(), "443 refuses; TCP ports 80, 81 accept no connection in time");
    assert_eq!((&health.faults.silent, health.closed_ports.len()), (&[80, 81].into(), 3));

    let mut restarted = Tracker::new(checks, Some(health.clone()));
    restarted.record([const { Err(Failure::Unknown) }; 3], now);
    assert_eq!(restarted.health(), Some(&health));
    restarted.record([Ok(()), Err(Failure::Silent), Ok(())], now);
    let health = restarted.health().unwrap();
    assert_eq!(health.describe().unwrap(), "TCP port 81 accepts no connection in time");
    assert_eq!((health.state, &health.faults.silent), (HealthState::Healthy, &[81].into()));
}

#[test]
fn neither_a_users_check_nor_a_backend_that_starts_is_only_suspected() {
    let mut checked = Backend::new();
    checked.pass();
    while checked.check(Err(Failure::Failed("no answer".to_owned()))) == HealthState::Healthy {}
    assert_eq!(checked.tracker.health().unwrap().faults, PortFaults::default());
    let mut backend = Backend::new();
    assert_eq!(backend.check(Err(Failure::Silent)), HealthState::Starting);
    assert_eq!(backend.tracker.health().unwrap().faults, PortFaults::default());
}
