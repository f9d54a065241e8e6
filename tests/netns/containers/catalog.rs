//! Docker's API for the whole cluster, as a proxy on a worker reads it. `runtimes/proxy.rs` has the real proxies.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, Topology, command, eventually};
use serde_json::{Value, json};

use crate::steps::{TIMEOUT, create_network};

#[test]
fn a_worker_offers_the_containers_of_other_nodes() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;

        // The container starts between the proxy's list and its request for events.
        let mut proxy = Client::connect(n3)?;
        proxy.send("/v1.44/containers/json")?;
        proxy.read_until("]\n")?;
        let web = lab.attach(n2, "blue", "web", &[])?;
        wait_for_names(n3, &["/web"])?;
        proxy.send("/v1.44/events")?;
        proxy.read_until(r#""Action":"start""#)?;

        let rule = "x".repeat(8000);
        set_labels(
            n2,
            "web",
            &json!({"traefik.rule": rule, "password": "secret", "com.docker.compose.config-hash": "secret"}),
        )?;
        proxy.read_until(&rule)?;
        let details = get(n3, "/containers/web/json")?;
        ensure!(
            details["Config"]["Labels"] == json!({"traefik.rule": rule, "overlay.node": "n2"}),
            "{details}"
        );
        let addresses = &details["NetworkSettings"]["Networks"]["blue"];
        ensure!(
            [&addresses["IPAddress"], &addresses["GlobalIPv6Address"]]
                == [&json!(web.ip4()), &json!(web.ip6())]
        );
        ensure!(!n3.ctl(&["endpoint", "inspect", "web"])?.contains("secret") && !n2.log().contains("secret"));

        set_labels(n2, "web", &json!({"traefik.rule": rule.repeat(3)}))?;
        proxy.read_until(r#""Action":"die""#)?;
        let status = n3.ctl(&["status"])?;
        ensure!(status.contains("blue/web") && status.contains("24012"), "{status}");
        set_labels(n2, "web", &json!({}))?;
        wait_for_names(n3, &["/web"])?;

        // The agent restarts while it can ask no other node. Only after 15 s would it take them for dead.
        let folder = || socket(n3).parent().map(Path::metadata).transpose().map(|it| it.map(|it| it.ino()));
        let before = folder()?;
        n1.kill()?;
        n3.stop()?;
        n2.freeze(true)?;
        n3.start()?;
        let early = command::output(curl(&socket(n3), "/containers/json").args(["--max-time", "0.5"]));
        let lacks_facts = n3.status()?.waiting_for.iter().any(|what| what.starts_with("facts:"));
        ensure!(early.is_err() || !lacks_facts, "an incomplete list: {early:?}");
        n2.freeze(false)?;
        wait_for_names(n3, &["/web"])?;
        ensure!(folder()? == before && socket(n3).metadata()?.mode() & 0o777 == 0o666);

        n3.stop()?;
        ensure!(n3.run_agent(&["cleanup"])?.0 && folder().is_err());
        Ok(())
    });
}

#[test]
fn only_root_and_those_for_whom_root_has_mounted_the_socket_read_it() {
    Lab::run(Topology::of(1), |lab| {
        let [node] = lab.nodes();
        lab.form_cluster()?;
        let (socket, inside) = (socket(node), lab.folder().join("inside"));
        let folder = socket.parent().context("no directory")?;
        fs::create_dir(&inside)?;
        fs::write(inside.join("docker.sock"), "")?;
        for folder in [lab.folder(), &inside, folder.parent().context("no directory")?] {
            fs::set_permissions(folder, Permissions::from_mode(0o755))?;
        }
        let nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups";
        let ask = "curl -sS --unix-socket $2/docker.sock http://localhost/containers/json";
        // $1 is the socket's directory, and $2 the place at which the client looks for the socket.
        let answer = |start: &str, script: &str, place: &Path| {
            let mut command = Command::new("env");
            command::output(
                command
                    .args(start.split_whitespace())
                    .args(["sh", "-ec", script, "sh"])
                    .arg(folder)
                    .arg(place),
            )
        };
        let allowed = [
            answer("", ask, folder)?,
            answer("unshare --mount", &format!("mount --bind $1 $2; {nobody} {ask}"), &inside)?,
            answer(
                "unshare --mount",
                &format!("mount --bind $1/docker.sock $2/docker.sock; {nobody} {ask}"),
                &inside,
            )?,
        ];
        ensure!(allowed.iter().all(|list| list.trim() == "[]"), "{allowed:?}");

        // The second one is like a service that systemd has put into a sandbox.
        let mut refused =
            vec![answer(nobody, ask, folder)?, answer(&format!("unshare --mount {nobody}"), ask, folder)?];
        // Some distributions keep user namespaces from their users.
        let rootless = format!("{nobody} unshare --map-root-user --mount");
        if answer(&rootless, "mount --bind $1 $2", &inside).is_ok() {
            refused.push(answer(&rootless, &format!("mount --bind $1 $2; {ask}"), &inside)?);
        }
        ensure!(refused.iter().all(|text| text.contains("docker_api_group")), "{refused:?}");
        Ok(())
    });
}

#[cfg(feature = "long")]
#[test]
fn long_containers_of_a_drained_or_unreachable_node_are_not_offered() {
    Lab::run(Topology::of(2).config("docker_api_group = 'daemon'\nlabel_prefixes = ['stage']\n"), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let metadata = socket(n1).metadata()?;
        ensure!(metadata.gid() != 0 && metadata.mode() & 0o777 == 0o660, "{metadata:?}");
        lab.attach(n2, "blue", "web", &["--label", "stage=test", "--label", "traefik.enable=true"])?;
        wait_for_names(n1, &["/web"])?;
        let labels = &get(n1, "/containers/json")?[0]["Labels"];
        ensure!(*labels == json!({"stage": "test", "overlay.node": "n2"}), "{labels}");

        // Readers that take nothing, and more than may be open, keep nobody else from reading.
        let stalled =
            (0..300).map(|_| Client::connect(n1).and_then(|mut it| it.send("/events").map(|()| it)));
        let _stalled = stalled.collect::<Result<Vec<_>>>()?;
        for (availability, names) in [("drain", &[][..]), ("active", &["/web"])] {
            n1.ctl(&["node", "update", "n2", "--availability", availability])?;
            wait_for_names(n1, names)?;
        }
        crate::datapath::reachability::filter(lab, n1, n2)?;
        wait_for_names(n1, &[])?;

        wait_for_names(n2, &["/web"])?;
        n2.ctl(&["cluster", "leave", "--force"])?;
        wait_for_names(n2, &[])
    });
}

fn socket(node: &Node) -> PathBuf {
    node.socket().with_file_name("overlayd-docker/docker.sock")
}

fn curl(socket: &Path, path: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--unix-socket"])
        .arg(socket)
        .arg(format!("http://localhost{path}"));
    curl
}

fn get(node: &Node, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&command::output(&mut curl(&socket(node), path))?)?)
}

pub(crate) fn wait_for_names(node: &Node, expected: &[&str]) -> Result<()> {
    eventually(&format!("{} offers {expected:?}", node.name()), 3 * TIMEOUT, || {
        let list = get(node, "/containers/json")?;
        let names = list.as_array().context("no list")?.iter().map(|container| &container["Names"][0]);
        ensure!(names.eq(expected), "{list}");
        Ok(())
    })
}

fn set_labels(node: &Node, endpoint: &str, labels: &Value) -> Result<()> {
    set_container_info(node, endpoint, &json!({"labels": labels}))
}

/// Tells the agent about an endpoint's container, as Docker's driver does.
pub(crate) fn set_container_info(node: &Node, endpoint: &str, info: &Value) -> Result<()> {
    let body = json!({"container_info": info}).to_string();
    command::output(curl(&node.socket(), &format!("/v1/endpoints/{endpoint}")).args(["--data", &body]))
        .map(drop)
}

/// A client that sends its requests on one connection, as those in Go do.
struct Client(BufReader<UnixStream>);

impl Client {
    fn connect(node: &Node) -> Result<Self> {
        let stream = UnixStream::connect(socket(node))?;
        stream.set_read_timeout(Some(3 * TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn send(&mut self, path: &str) -> Result<()> {
        Ok(self.0.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nHost: docker\r\n\r\n").as_bytes())?)
    }

    fn read_until(&mut self, text: &str) -> Result<()> {
        let mut read = String::new();
        while !read.contains(text) {
            let length = self.0.read_line(&mut read).with_context(|| format!("no {text} in {read}"))?;
            ensure!(length > 0, "the connection has ended without {text}: {read}");
        }
        Ok(())
    }
}
