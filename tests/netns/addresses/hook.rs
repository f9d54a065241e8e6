//! Addresses that a program moves.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology, binaries, eventually};

use super::{Running, Site, front, others, wait_for_holder, wait_until_served};
use crate::steps::TIMEOUT;

pub(super) const IP: &str = "203.0.113.7";

/// Gives a node a hook that changes the router's route. It fails while the file `broken-NODE` exists.
pub(super) fn install_hook(lab: &Lab, node: &Node) -> Result<()> {
    let (hook, router) = (lab.folder().join(format!("hook-{}", node.name())), lab.folder().join("router"));
    let script = format!(
        "#!/bin/sh\nif [ -e {folder}/broken-{name} ]; then echo the API is down >&2; exit 1; fi\n\
         ip=\"nsenter --net=$(cat {router}) ip\"\n\
         if [ $1 = claim ]; then $ip route replace $2 via {address}; else $ip route show $2 | grep -q 'via {address} '; fi\n",
        folder = lab.folder().display(),
        name = node.name(),
        router = router.display(),
        address = node.addr(),
    );
    fs::write(&hook, script)?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    Ok(fs::write(node.config(), format!("address_hook = {hook:?}\n{}", fs::read_to_string(node.config())?))?)
}

#[test]
fn a_hook_moves_the_address_corrects_a_late_call_and_hands_over_if_it_fails() {
    Lab::run(Topology::of(3), |lab| {
        lab.all_nodes().iter().try_for_each(|node| install_hook(lab, node))?;
        let ([n1, ..], mut site) = (lab.nodes::<3>(), Site::start(lab)?);
        fs::write(lab.folder().join("router"), site.external.router().path().as_os_str().as_encoded_bytes())?;
        n1.ctl(&["address", "create", "front", IP, "--announce", "hook"])?;
        let first = wait_for_holder(lab, n1, "new", None)?;
        let survivor = others(lab, first)[0];
        site.add_backend(lab, survivor)?;
        let (client, router) = (site.external.client(), site.external.router());
        wait_until_served(client, &[IP])?;

        lab.disconnect(first)?;
        let second = wait_for_holder(lab, survivor, "node-failed", Some(first))?;
        router.ip(&format!("route replace {IP} via {}", first.addr()))?;
        wait_until_served(client, &[IP])?;

        fs::write(lab.folder().join(format!("broken-{}", second.name())), "")?;
        wait_for_holder(lab, survivor, "handed-over", Some(second))?;
        ensure!(front(survivor)?.obstacles[second.name()].contains("address_hook that fails"));
        ensure!(second.log().contains("the API is down"));
        wait_until_served(client, &[IP])
    });
}

/// Hetzner's API as far as the example uses it. An assignment takes one poll. While the file in its argument has lines, each call
/// takes one, and fails with that status and that code of the API.
const MOCK: &str = r#"
import json, pathlib, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
ips = {7: {"id": 7, "ip": "203.0.113.7", "server": 1}, 8: {"id": 8, "ip": "2001:db8:7::/64", "server": None}}
pending = {}
class Api(BaseHTTPRequestHandler):
    def reply(self, body):
        self.send_response(200 if self.headers["Authorization"] == "Bearer secret" else 401)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())
    def fails(self):
        file = pathlib.Path(sys.argv[1])
        lines = file.read_text().splitlines()
        if lines:
            file.write_text("\n".join(lines[1:]))
            status, *code = lines[0].split()
            self.send_response(int(status))
            self.end_headers()
            self.wfile.write(json.dumps({"error": {"code": code[0]}}).encode() if code else b"<html>")
        return bool(lines)
    def do_GET(self):
        if self.fails():
            return
        if self.path.startswith("/v1/actions/"):
            number = int(self.path.split("/")[3])
            ips[number]["server"] = pending.pop(number)
            return self.reply({"action": {"id": number, "status": "success", "error": None}})
        is_first = self.path.endswith("page=1")
        self.reply({"floating_ips": [ips[7 if is_first else 8]], "meta": {"pagination": {"next_page": 2 if is_first else None}}})
    def do_POST(self):
        number = int(self.path.removeprefix("/v1/floating_ips/").removesuffix("/actions/assign"))
        pending[number] = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["server"]
        self.reply({"action": {"id": number, "status": "running", "error": None}})
    def log_message(self, *_):
        pass
HTTPServer(("127.0.0.1", 80), Api).serve_forever()
"#;

#[test]
fn the_example_for_hetzner_claims_and_checks_at_a_mock() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let (host, hook) = (lab.all_nodes()[0].netns(), lab.folder().join("hook"));
        fs::copy(binaries::workspace().join("examples/hetzner-address-hook"), &hook)?;
        fs::write(
            lab.folder().join("hetzner.json"),
            r#"{"token": "secret", "server": 2, "api": "http://127.0.0.1/v1"}"#,
        )?;
        let failures = lab.folder().join("failures");
        fs::write(&failures, "")?;
        let _api = Running(host.start(Command::new("python3").args(["-c", MOCK]).arg(&failures))?);
        let run =
            |verb, ip| host.output(Command::new("python3").arg(&hook).args([verb, ip]).env("no_proxy", "*"));
        let fails_with =
            |verb, ip, text| run(verb, ip).is_err_and(|error| format!("{error:#}").contains(text));
        eventually("the mock answers", TIMEOUT, || {
            ensure!(fails_with("check", IP, "assigned to the server 1"));
            Ok(())
        })?;
        for ip in [IP, "2001:db8:7::1"] {
            run("claim", ip).and_then(|_| run("check", ip))?;
        }
        ensure!(fails_with("claim", "203.0.113.8", "has no Floating IP"));

        for (verb, failure, expected) in [
            ("check", "429 rate_limit_exceeded", 0),
            ("claim", "502", 0),
            ("check", "503 unavailable", 75),
            ("check", "401 unauthorized", 75),
            ("claim", "423 locked", 75),
            ("claim", "403 token_readonly", 1),
        ] {
            fs::write(&failures, failure)?;
            let mut command = Command::new("python3");
            command.arg(&hook).args([verb, IP]).env("no_proxy", "*");
            let code = host.start(&mut command)?.wait()?.code();
            ensure!(code == Some(expected), "{verb} exits with {code:?} after {failure}");
        }
        Ok(())
    });
}
