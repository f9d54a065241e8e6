//! The agent's log says who has changed what.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::TIMEOUT;

fn expect_line(node: &Node, words: &str) -> Result<()> {
    eventually(&format!("the log has {words:?} with its author"), 3 * TIMEOUT, || {
        let log = node.log();
        ensure!(log.lines().any(|line| line.contains(words) && line.contains("user=root")), "{log}");
        Ok(())
    })
}

#[test]
fn changes_are_logged_with_their_author_also_after_an_interruption() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        let manifest = lab.folder().join("shop.yaml");
        std::fs::write(
            &manifest,
            "networks: {blue: }\nservices: {web: {networks: blue, bandwidth_out: 5mbit}}",
        )?;
        n1.ctl(&["apply", "-f", &manifest.to_string_lossy()])?;
        expect_line(n1, "service web was created: --bandwidth-out 5mbit; --network blue")?;
        n1.ctl(&["service", "update", "web", "--bandwidth-out", "1mbit"])?;
        expect_line(n1, "service web was changed: --bandwidth-out 5mbit -> 1mbit")?;

        // The callers hang up before, while and after their changes commit.
        for number in 0..20 {
            let body = format!(r#"{{"name": "net{number}"}}"#);
            let request = format!(
                "POST /v1/networks HTTP/1.1\r\nHost: n1\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            let mut socket = UnixStream::connect(n1.socket())?;
            socket.write_all(request.as_bytes())?;
            sleep(Duration::from_millis(number));
        }
        expect_line(n1, "the caller left before the response")?;
        let networks = n1.ctl(&["network", "ls"])?;
        let mut names = networks.split_whitespace().filter(|word| word.starts_with("net"));
        names.try_for_each(|name| expect_line(n1, &format!("network {name} was created")))
    });
}
