//! Look-ups of names from a container: the agent's answers beside those of dnsmasq and unbound, which run in containers on
//! the same node.

use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::dns::DnsClient;
use overlay_harness::{Lab, LabEndpoint, Node, Topology, eventually};

use crate::Effort;
use crate::report::{median, percentile, progress};

const NAME: &str = "client.overlay.internal.";

/// The queries per second that a node must answer without a loss.
const RATE: u32 = 10_000;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A DNS server that runs while this exists.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

pub(crate) fn print(effort: &Effort) -> Result<()> {
    let lab = Lab::new(Topology::of(1).default_flow_table().without_capture())?;
    let [node] = lab.nodes();
    lab.form_cluster()?;
    node.ctl(&["network", "create", "bench"])?;
    let client = lab.attach(node, "bench", "client", &[])?;
    let record = format!("{NAME} A {}", client.ip4());
    let (_dnsmasq, dnsmasq) = start(&lab, node, "dnsmasq", &dnsmasq(client.ip4()))?;
    let config = lab.folder().join("unbound.conf");
    std::fs::write(&config, unbound_config(&record))?;
    let (_unbound, unbound) = start(&lab, node, "unbound", &format!("unbound -d -c {}", config.display()))?;
    let gateway = node.network("bench")?.network.subnets[0].gateway;
    let servers = [("overlayd", gateway), ("dnsmasq", dnsmasq), ("unbound", unbound)];
    let clients =
        servers.map(|(_, server)| connect(&client, server)).into_iter().collect::<Result<Vec<_>>>()?;
    for ((name, _), dns) in servers.iter().zip(&clients) {
        eventually(&format!("{name} answers"), TIMEOUT, || {
            ensure!(!dns.addresses(NAME)?.is_empty(), "no address");
            Ok(())
        })?;
    }

    let mut rounds = [const { [Vec::new(), Vec::new()] }; 3];
    for round in 1..=effort.rounds {
        progress(&format!("look-ups: round {round} of {}", effort.rounds));
        for (dns, rounds) in clients.iter().zip(&mut rounds) {
            let times = (0..effort.lookups).map(|_| time(dns)).collect::<Result<Vec<_>>>()?;
            for (rounds, percent) in rounds.iter_mut().zip([50, 99]) {
                rounds.push(percentile(&times, percent));
            }
        }
    }
    progress("");
    let title = "look-up of a name";
    println!("\n{title:<36}{:>10}{:>10}{:>10}{:>22}", "overlayd", "dnsmasq", "unbound", "ratio to dnsmasq");
    for (at, figure) in ["p50, us", "p99, us"].into_iter().enumerate() {
        let [overlayd, dnsmasq, unbound] = [0, 1, 2].map(|server| median(&rounds[server][at]));
        println!("{figure:<36}{overlayd:>10.1}{dnsmasq:>10.1}{unbound:>10.1}{:>22.2}", overlayd / dnsmasq);
    }
    let (sent, lost) = send_at_rate(&clients[0], effort.idle)?;
    println!("{:<36}{sent:>10}", format!("queries at {RATE} per second"));
    println!("{:<36}{lost:>10}", "of these, without a response");
    Ok(())
}

fn connect(client: &LabEndpoint, server: IpAddr) -> Result<DnsClient> {
    DnsClient::new(&client.netns, SocketAddr::new(server, 53), TIMEOUT)
}

/// Starts a DNS server in a container, and returns its address.
fn start(lab: &Lab, node: &Node, name: &str, command: &str) -> Result<(Server, IpAddr)> {
    let container = lab.attach(node, "bench", name, &[])?;
    let mut words = command.split(' ');
    let server = container.netns.start(Command::new(words.next().unwrap_or_default()).args(words))?;
    Ok((Server(server), container.ip4()))
}

fn dnsmasq(address: IpAddr) -> String {
    let name = NAME.trim_end_matches('.');
    format!(
        "dnsmasq --keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --user=root --pid-file= \
         --host-record={name},{address}"
    )
}

fn unbound_config(record: &str) -> String {
    format!(
        "server:\n interface: 0.0.0.0\n access-control: 0.0.0.0/0 allow\n username: \"\"\n chroot: \"\"\n \
         pidfile: \"\"\n logfile: /dev/null\n do-daemonize: no\n local-zone: \"overlay.internal.\" static\n \
         local-data: \"{record}\"\n"
    )
}

/// Returns the time of one look-up in microseconds. The gateway accepts only 20,000 packets a second from one endpoint, so
/// there is a pause after each.
fn time(dns: &DnsClient) -> Result<f64> {
    let start = Instant::now();
    dns.addresses(NAME)?;
    let time = start.elapsed();
    std::thread::sleep(Duration::from_secs(1) / RATE);
    Ok(time.as_secs_f64() * 1e6)
}

/// Sends queries at [`RATE`], whether they are answered or not. Returns how many were sent and how many were lost.
fn send_at_rate(dns: &DnsClient, duration: Duration) -> Result<(u32, u32)> {
    let (start, total) = (Instant::now(), RATE * u32::try_from(duration.as_secs())?);
    let (mut sent, mut answered) = (0, 0);
    while sent < total {
        let due = (start.elapsed().as_secs_f64() * f64::from(RATE)) as u32;
        while sent < due.min(total) {
            dns.send(NAME, 0)?;
            sent += 1;
        }
        while answered < sent && dns.has_response()? {
            dns.receive()?;
            answered += 1;
        }
    }
    while answered < sent && dns.receive().is_ok() {
        answered += 1;
    }
    Ok((sent, sent - answered))
}
