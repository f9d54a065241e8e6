use std::time::Duration;

use overlay_api::EndpointSockets;

use super::*;

/// Watches a container that has served at second 0, for 5 s. Each look has its second, its count of restarts and its health.
fn watch(is_strict: bool, looks: &[(u64, u32, &str)]) -> Progress {
    let mut wait = Wait::new(ReadinessCriteria::default());
    let mut last = Progress::Serves;
    for (second, restarts, health) in [(0, 7, "healthy")].iter().chain(looks) {
        let state = json!({"Status": "running", "Health": {"Status": health}});
        let container = serde_json::from_value(json!({"RestartCount": restarts, "State": state})).unwrap();
        let now = Duration::from_secs(*second);
        let seen = Observation {
            container: &container,
            age: now,
            endpoints: &[],
            sockets: &EndpointSockets::default(),
        };
        last = if *second == 0 {
            wait.judge(&seen, now)
        } else {
            wait.watch(&seen, now, Duration::from_secs(5), is_strict)
        };
    }
    last
}

#[test]
fn a_replacement_fails_by_its_first_exit_and_any_other_container_may_recover() {
    for (is_strict, looks, expected) in [
        (true, &[(4, 7, "healthy")][..], "Waiting"),
        (true, &[(5, 7, "healthy")], "Serves"),
        (true, &[(500, 8, "healthy")], "Failed"),
        (true, &[(3, 7, "unhealthy")], "Failed"),
        (false, &[(3, 8, "starting"), (4, 8, "healthy"), (13, 8, "healthy")], "Waiting"),
        (false, &[(3, 8, "starting"), (4, 8, "healthy"), (14, 8, "healthy")], "Serves"),
        (false, &[(3, 8, "healthy"), (63, 30, "healthy")], "Failed"),
        (false, &[(3, 7, "unhealthy"), (63, 7, "unhealthy")], "TimedOut"),
    ] {
        let progress = format!("{:?}", watch(is_strict, looks));
        assert!(progress.starts_with(expected), "{is_strict} {looks:?}: {progress}");
    }
}
