//! Asks the host's systemd whether the host shuts down.

use std::io::ErrorKind;

use super::host_program;

/// What `systemctl is-system-running` prints on a host that stays up. "offline" means that the host has another init system.
const UP: [&str; 6] = ["initializing", "starting", "running", "degraded", "maintenance", "offline"];

/// Whether a shutdown may have begun. In its last phase, systemd no longer answers.
pub fn may_have_begun() -> bool {
    let ask = |program, arguments: &[&str]| {
        host_program::run(program, arguments, "")
            .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let is_up = match ask("systemctl", &["is-system-running"]) {
        Ok(state) => UP.contains(&state.as_str()),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    // A kubelet ends its pods while logind still delays the shutdown.
    let property = [
        "--timeout=5",
        "get-property",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
        "PreparingForShutdown",
    ];
    !is_up || ask("busctl", &property).is_ok_and(|answer| answer == "b true")
}
