//! nginx behind a published port, and ten tables of clients that never say goodbye.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::{FlowRow, FlowScope, FlowState};
use overlay_harness::{ExternalNetwork, Lab, Node, Tunnel, eventually};
use socket2::{Domain, SockRef, Socket, Type};

use super::vanish;
use crate::datapath::encryption::turn;
use crate::datapath::handover::set_max_flows;
use crate::services::full_table::{Pair, connect, hearing, listen};
use crate::services::mesh::{Hook, cluster_with_client};
use crate::steps::{Running, TIMEOUT};

const FLOWS: u32 = 16_384;
const NGINX: &str = "daemon off; master_process off; pid pid; events { worker_connections 16000; }
    http { access_log off; server { listen 80;
        location /sleep { keepalive_timeout 0; return 200; }
        location /reset { reset_timedout_connection on; return 444; }
        location /vanish { keepalive_timeout 200ms; return 200; } } }";
/// Each client has an address of this network.
const CLIENTS: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 0);

/// nginx on the second node. The idle connections are those of another server there, which speaks first.
struct Site<'a> {
    nodes: [&'a Node; 3],
    external: ExternalNetwork,
    idle: Vec<Pair>,
    clients: u32,
    _nginx: Running,
}

impl<'a> Site<'a> {
    fn start(lab: &'a Lab) -> Result<Self> {
        let nodes @ [n1, n2, _] = lab.nodes();
        nodes.iter().try_for_each(|node| set_max_flows(node, FLOWS))?;
        let external = cluster_with_client(lab)?;
        external.client().ip(&format!("route add local {CLIENTS}/10 dev lo"))?;
        external.router().ip(&format!("route add {CLIENTS}/10 via {}", external.address(false)))?;
        let silence =
            "table ip asleep { chain out { type filter hook output priority 0; tcp flags rst drop; }; }";
        external.client().output(Command::new("nft").arg(silence))?;
        n1.ctl(&["service", "create", "web", "--network", "blue", "--publish", "8080:80"])?;
        n1.ctl(&["service", "create", "push", "--network", "blue", "--publish", "8081:81"])?;
        let listener = listen(&lab.attach(n2, "blue", "push1", &["--service", "push"])?.netns, 81)?;
        let mut idle = Vec::new();
        for node in nodes.iter().cycle().take(100) {
            let to = SocketAddr::new(node.address(false), 8081);
            idle.extend(eventually("the server answers", 2 * TIMEOUT, || {
                connect(external.client(), to, &listener, 1)
            })?);
        }
        let web = lab.attach(n2, "blue", "web1", &["--service", "web"])?;
        fs::write(lab.folder().join("nginx.conf"), NGINX)?;
        let mut nginx = Command::new("/usr/sbin/nginx");
        let nginx = Running(
            web.netns.start(nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(lab.folder()))?,
        );
        let mut site = Self { nodes, external, idle, clients: 0, _nginx: nginx };
        eventually("nginx answers on all nodes", 2 * TIMEOUT, || site.serve(9))?;
        Ok(site)
    }

    /// Lets clients come one after the other, to each node and with each ending in turn.
    fn serve(&mut self, count: u32) -> Result<()> {
        let (targets, first) =
            (self.nodes.map(|node| SocketAddr::new(node.address(false), 8080)), self.clients + 1);
        self.clients += count;
        self.external.client().run(|| {
            (first..first + count).try_for_each(|n| {
                let (to, path) = (targets[n as usize % 3], ["sleep", "reset", "vanish"][n as usize / 3 % 3]);
                if n % FLOWS == 0 {
                    println!("{n} clients");
                }
                visit(Ipv4Addr::from_bits(CLIENTS.to_bits() + n).into(), to, path)
                    .with_context(|| format!("client {n} of {to}/{path}"))
            })
        })
    }

    /// Waits until the backend's node has flows only for the idle connections, and checks these.
    fn expect_only_the_living(&self) -> Result<()> {
        eventually("the dead connections have no flows", Duration::from_mins(2), || {
            let flows: Vec<FlowRow> =
                self.nodes[1].ctl_json(&["flow", "ls", "--service", "web", "--limit", "1000"])?;
            let is_open =
                |flow: &&FlowRow| flow.scope == FlowScope::Reply && flow.state == FlowState::Established;
            ensure!(flows.iter().filter(is_open).count() == 0, "{} flows are left", flows.len());
            Ok(())
        })?;
        let heard = hearing(&self.idle)?;
        ensure!(heard == 100, "{heard} of 100 idle clients hear their server");
        Ok(())
    }
}

fn visit(from: IpAddr, to: SocketAddr, path: &str) -> Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::new(from, 0).into())?;
    socket.connect_timeout(&to.into(), TIMEOUT)?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET /{path} HTTP/1.1\r\nHost: web\r\n\r\n").as_bytes())?;
    let mut status = [0; 12];
    match stream.read_exact(&mut status) {
        Err(error) if path == "reset" && error.kind() == ErrorKind::ConnectionReset => return Ok(()),
        read => read?,
    }
    ensure!(&status == b"HTTP/1.1 200");
    if path == "sleep" {
        stream.read_to_end(&mut Vec::new())?;
    }
    SockRef::from(&stream).set_tcp_quickack(true)?;
    vanish(stream)
}

fn ten_tables_of_clients_pass(hook: Hook, is_encrypted: bool) {
    Lab::run(hook.three_nodes().without_capture(), |lab| {
        let _tunnels = is_encrypted.then(|| Tunnel::on_all(lab)).transpose()?;
        let mut site = Site::start(lab)?;
        if is_encrypted {
            turn(&site.nodes, true)?;
        }
        site.serve(5 * FLOWS)?;
        site.nodes.iter().try_for_each(|node| node.stop())?;
        site.serve(2 * FLOWS).context("without agents")?;
        site.nodes.iter().try_for_each(|node| node.start())?;
        site.serve(3 * FLOWS)?;
        hook.verify_on(site.nodes[0])?;
        let evicted = site.nodes[0].status()?.evicted_flows;
        ensure!(evicted.is_empty(), "an ingress node has lost flows in use: {evicted:?}");
        site.expect_only_the_living()
    });
}

#[test]
fn dead_clients_keep_nobody_out_in_tc() {
    ten_tables_of_clients_pass(Hook::Tc, false);
}

#[test]
fn dead_clients_keep_nobody_out_in_xdp() {
    ten_tables_of_clients_pass(Hook::Xdp, false);
}

#[test]
fn dead_clients_keep_nobody_out_of_an_encrypted_cluster() {
    ten_tables_of_clients_pass(Hook::Tc, true);
}
