use std::time::Duration;

use overlay_api::EndpointSockets;

use super::*;
use overlay_core::services::stand_in::Awaited;

fn replacing() -> ReadinessCriteria {
    ReadinessCriteria { awaited: Awaited::Ports([80].into()), replaces: true, ..ReadinessCriteria::default() }
}

fn judge(criteria: &ReadinessCriteria, state: &Value, ports: &[u16], seconds: u64) -> String {
    let (container, mut sockets) =
        (serde_json::from_value(json!({"State": state})).unwrap(), EndpointSockets::default());
    sockets.tcp.extend(ports);
    let age = Duration::from_secs(seconds);
    format!(
        "{:?}",
        criteria.judge(
            &Observation { container: &container, age, endpoints: &[], sockets: &sockets },
            age,
            0
        )
    )
}

#[test]
fn a_health_check_counts_before_ports_and_those_before_time() {
    let (running, health) =
        (json!({"Status": "running"}), |status| json!({"Status": "running", "Health": {"Status": status}}));
    let any = ReadinessCriteria { awaited: Awaited::AnyPort, ..replacing() };
    for (criteria, state, ports, seconds, start) in [
        (&replacing(), &health("healthy"), &[][..], 0, "Serves"),
        (&replacing(), &health("starting"), &[80], 600, "Waiting"),
        (&replacing(), &health("unhealthy"), &[80], 1, "TimedOut"),
        (&ReadinessCriteria { may_write: true, ..replacing() }, &health("unhealthy"), &[80], 59, "Waiting"),
        (&ReadinessCriteria { may_write: true, ..replacing() }, &health("unhealthy"), &[80], 60, "TimedOut"),
        (&replacing(), &running, &[80], 0, "Serves"),
        (&replacing(), &running, &[81], 59, "Waiting"),
        (&replacing(), &running, &[81], 60, r#"TimedOut("after 60 s, it does not listen on TCP port 80"#),
        (&any, &running, &[], 9, "Waiting"),
        (&any, &running, &[], 10, "Serves"),
        (&ReadinessCriteria { udp_ports: [53].into(), ..any.clone() }, &running, &[80], 10, "Waiting"),
        (&any, &json!({"Status": "restarting", "ExitCode": 1}), &[], 1, "Waiting"),
        (&any, &json!({"Status": "restarting", "ExitCode": 127}), &[], 1, "Failed"),
        (&ReadinessCriteria { is_backend: true, ..replacing() }, &running, &[80], 1, "Waiting"),
    ] {
        assert!(judge(criteria, state, ports, seconds).starts_with(start), "{state} {ports:?} {seconds}");
    }
}

#[test]
fn an_end_is_a_success_only_for_a_job_or_without_a_container_before_it() {
    let ended = |code| json!({"Status": "exited", "ExitCode": code});
    let (job, first) = (
        ReadinessCriteria { must_complete: true, ..replacing() },
        ReadinessCriteria { replaces: false, ..replacing() },
    );
    assert_eq!([&job, &first].map(|criteria| judge(criteria, &ended(0), &[], 1)), ["Completed"; 2]);
    assert!(judge(&replacing(), &ended(0), &[], 1).starts_with("Failed"));
    assert!(judge(&job, &ended(3), &[], 1).contains("with code 3"));
    assert!(judge(&job, &json!({"Status": "running"}), &[80], 600).starts_with("Waiting"));
}

#[test]
fn each_client_of_a_pause_has_repeated_its_syn_after_the_retry_time() {
    for pause in (0..600).map(|tenths| Duration::from_millis(100 * tenths)) {
        let syns = [0, 1, 3, 7, 15, 31, 63].map(Duration::from_secs);
        let longest_wait = syns.windows(2).filter(|it| it[0] <= pause).map(|it| it[1].abs_diff(it[0])).max();
        assert_eq!(Some(retry_time(pause)), longest_wait, "{pause:?}");
    }
}
