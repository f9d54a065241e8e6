//! The plugin for CNI, called as container runtimes do.

mod calico;
mod installer;
mod pods;
pub(crate) mod runtime;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{Conversation, ExpectedSource, is_closed};
use overlay_harness::dns::DnsClient;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::{EchoServer, Lab, Netns, Topology, binaries, eventually};
use serde_json::{Value, json};

use crate::steps::{TIMEOUT, create_network};
use runtime::{Container, Runtime, is_refused};

/// The addresses in the result of an ADD.
pub(crate) fn addresses(result: &Value) -> Result<Vec<IpAddr>> {
    let ips = result["ips"].as_array().context("the result has no addresses")?;
    let address = |ip: &Value| ip["address"].as_str()?.split('/').next()?.parse().ok();
    ips.iter().map(|ip| address(ip).with_context(|| ip.to_string())).collect()
}

/// In each version of the specification, a container reaches one on another node with both address families, and is gone
/// after DEL, which may be repeated.
#[test]
fn a_container_is_added_and_deleted() {
    Lab::run(Topology::of(2), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        n1.ctl(&["network", "create", "mynet", "--subnet", "10.7.0.0/16", "--subnet", "fd07::/64"])?;
        let other = lab.attach(n2, "mynet", "other", &[])?;
        for version in ["0.4.0", "1.0.0", "1.1.0"] {
            let runtime = Runtime::new(lab, n1, version, &json!({}))?;
            let container = Container::new(lab, &format!("web-{}", version.replace('.', "-")))?;
            let result = runtime.add(&container)?;
            ensure!(result["cniVersion"] == version, "{result}");
            let from_outside = addresses(&result)?.into_iter().map(|address| (&other.netns, address));
            let from_inside = [other.ip4(), other.ip6()].map(|address| (&container.netns, address));
            for (from, address) in from_outside.chain(from_inside) {
                eventually("the nodes know both containers", TIMEOUT, || {
                    Ping::to(address).all_answered(from)
                })?;
            }
            runtime.check(&container, &result)?;
            runtime.del(&container, &result)?;
            ensure!(container.netns.interfaces()? == ["lo"], "{:?}", container.netns.interfaces()?);
            ensure!(n1.endpoints()? == ["mynet/other"], "{:?}", n1.endpoints()?);
            ensure!(is_refused(runtime.check(&container, &result))?, "CHECK finds a container that is gone");
            runtime.del(&container, &result)?;
        }
        Ok(())
    });
}

/// The container gets the addresses, the MAC address, the name and the published port that the runtime asks for.
#[test]
fn capabilities_are_provided() {
    Lab::run(Topology::of(2), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1, n2])?;
        let other = lab.attach(n2, "mynet", "other", &[])?;
        let capabilities = ["ips", "mac", "dns", "aliases", "portMappings"];
        let capabilities: Value =
            capabilities.map(|capability| (capability.to_owned(), json!(true))).into_iter().collect();
        let runtime = Runtime::new(lab, n1, "1.1.0", &json!({ "capabilities": capabilities }))?;
        let mut container = Container::new(lab, "web")?;
        container.capabilities = json!({
            "ips": ["10.77.0.9/24", "fd77::9"],
            "mac": "02:00:00:00:00:09",
            "aliases": ["www"],
            "dns": { "servers": ["10.77.0.53"] },
            "portMappings": [{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }],
        });
        let result = runtime.add(&container)?;
        let expected: [IpAddr; 2] = ["10.77.0.9".parse()?, "fd77::9".parse()?];
        ensure!(addresses(&result)? == expected, "{result}");
        ensure!(result["dns"]["nameservers"] == json!(["10.77.0.53"]), "{result}");
        ensure!(container.netns.ip("link show eth0")?.contains("02:00:00:00:00:09"));
        let resolver = DnsClient::new(&other.netns, "10.77.0.1:53".parse()?, TIMEOUT)?;
        eventually("the alias leads to the container", TIMEOUT, || {
            let found = resolver.addresses("www.overlay.internal.")?;
            ensure!(found == [Ipv4Addr::new(10, 77, 0, 9)], "{found:?}");
            Ok(())
        })?;

        let _server = EchoServer::start(&container.netns, "web", 80)?;
        let ask = |from: &Netns, target: SocketAddr, source| {
            from.run(|| Conversation::open(Protocol::Tcp, target, TIMEOUT)?.expecting(source).ask(b"hello"))
        };
        let published = SocketAddr::new(n1.addr(), 8080);
        ensure!(ask(n2.netns(), published, ExpectedSource::Client)? == "web");
        let from_host = ExpectedSource::Address(n1.addr());
        ensure!(ask(n1.netns(), "127.0.0.1:8080".parse()?, from_host)? == "web");
        let delete = || runtime.del(&container, &result);
        let collect_garbage = || runtime.collect_garbage(&[]);
        for remove in [&delete as &dyn Fn() -> Result<()>, &collect_garbage] {
            ensure!(ask(n2.netns(), published, ExpectedSource::Client)? == "web");
            remove()?;
            ensure!(is_closed(n2.netns(), Protocol::Tcp, published)?, "the port is still published");
            runtime.add(&container)?;
        }
        Ok(())
    });
}

/// A host starts many containers together, and stops them together.
#[test]
fn a_hundred_containers_start_at_once() {
    Lab::run(Topology::of(1), |lab| {
        lab.form_cluster()?;
        let [n1] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1])?;
        let runtime = Runtime::new(lab, n1, "1.0.0", &json!({}))?;
        let containers: Vec<Container> =
            (0..100).map(|number| Container::new(lab, &format!("c{number}"))).collect::<Result<_>>()?;
        let at_once = |work: &(dyn Fn(&Container) -> Result<()> + Sync)| -> Result<()> {
            std::thread::scope(|scope| {
                let threads: Vec<_> =
                    containers.iter().map(|container| scope.spawn(|| work(container))).collect();
                threads.into_iter().try_for_each(|thread| thread.join().expect("no thread panics"))
            })
        };
        at_once(&|container| {
            let address = *addresses(&runtime.add(container)?)?.first().context("no address")?;
            Ping::to(address).all_answered(&container.netns)
        })?;
        ensure!(n1.endpoints()?.len() == 100);
        at_once(&|container| runtime.del(container, &Value::Null))?;
        ensure!(n1.endpoints()?.is_empty(), "{:?}", n1.endpoints()?);
        Ok(())
    });
}

/// The runtime is killed at different moments of an ADD. Afterwards, it deletes the container, or collects garbage.
#[test]
fn a_killed_add_leaves_nothing() {
    Lab::run(Topology::of(1), |lab| {
        lab.form_cluster()?;
        let [n1] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1])?;
        let runtime = Runtime::new(lab, n1, "1.1.0", &json!({}))?;
        let survivor = Container::new(lab, "survivor")?;
        runtime.add(&survivor)?;
        let (mut attached, container) = (0, Container::new(lab, "web")?);
        // On a busy machine, an ADD needs more than the first steps give it.
        for step in (0..40).chain((1..50).map(|tenths| tenths * 100)) {
            if step >= 40 && attached > 0 {
                break;
            }
            let mut child = runtime.start("ADD", runtime.plugin(), Some(&container), &Value::Null)?;
            std::thread::sleep(Duration::from_millis(step));
            child.kill()?;
            child.wait()?;
            attached += n1.endpoints()?.len() - 1;
            if step % 2 == 0 {
                runtime.del(&container, &Value::Null)?;
            } else {
                runtime.collect_garbage(&[&survivor])?;
            }
            ensure!(n1.endpoints()? == ["mynet/survivor"], "after {step} ms: {:?}", n1.endpoints()?);
            ensure!(container.netns.interfaces()? == ["lo"], "after {step} ms");
        }
        ensure!(attached > 0, "each ADD was killed before it did anything");
        Ok(())
    });
}

/// STATUS tells a runtime whether it can start containers, and CHECK whether one still has its network.
#[test]
fn problems_are_reported() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let runtime = Runtime::new(lab, n1, "1.1.0", &json!({}))?;
        let container = Container::new(lab, "web")?;
        let status_fails = |code: u32, cause: &str| {
            let error = format!("{:#}", runtime.status().expect_err("STATUS succeeds"));
            ensure!(error.contains(&format!(r#""code":{code},"#)) && error.contains(cause), "{error}");
            Ok(())
        };
        status_fails(50, "overlayd is not running")?;
        n1.start()?;
        status_fails(50, "in no cluster")?;
        runtime.del(&container, &Value::Null)?;
        n1.init_cluster()?;
        n1.wait_ready(READY_TIMEOUT)?;
        status_fails(50, "mynet")?;
        create_network(n1, "mynet", &[], &[n1])?;
        runtime.status()?;
        let result = runtime.add(&container)?;
        runtime.check(&container, &result)?;
        let mut other = result.clone();
        other["ips"][0]["address"] = "10.77.0.200/24".into();
        ensure!(is_refused(runtime.check(&container, &other))?, "CHECK accepts another address");
        n1.ctl(&["endpoint", "detach", "web"])?;
        ensure!(is_refused(runtime.check(&container, &result))?, "CHECK accepts a detached container");
        Ok(())
    });
}

/// An earlier plugin gives the container an interface of its own, and a later one changes a setting.
#[test]
fn other_plugins_work_before_and_after_it() {
    Lab::run(Topology::of(1), |lab| {
        lab.form_cluster()?;
        let [n1] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1])?;
        let other = lab.attach(n1, "mynet", "other", &[])?;
        let ipam =
            json!({ "type": "host-local", "subnet": "10.88.0.0/24", "dataDir": lab.folder().join("ipam") });
        let plugins = [
            json!({ "type": "ptp", "ipam": ipam }),
            json!({ "type": "overlay-cni", "socket": n1.socket() }),
            json!({ "type": "tuning", "sysctl": { "net.ipv4.conf.eth1.arp_notify": "1" } }),
        ];
        let runtime = Runtime::with_list(
            lab,
            n1,
            json!({ "cniVersion": "1.0.0", "name": "mynet", "plugins": plugins }),
        )?;
        let container = Container::new(lab, "web")?;
        let result = runtime.add(&container)?;
        ensure!(
            container.netns.interfaces()? == ["eth0", "eth1", "lo"],
            "{:?}",
            container.netns.interfaces()?
        );
        let [first, second, _] = addresses(&result)?[..] else { bail!("{result}") };
        ensure!(first == IpAddr::from([10, 88, 0, 2]), "{result}");
        Ping::to(first).all_answered(n1.netns())?;
        Ping::to(second).all_answered(&other.netns)?;
        let setting =
            container.netns.output(Command::new("cat").arg("/proc/sys/net/ipv4/conf/eth1/arp_notify"))?;
        ensure!(setting.trim() == "1", "{setting}");
        runtime.del(&container, &result)?;
        ensure!(container.netns.interfaces()? == ["lo"], "{:?}", container.netns.interfaces()?);
        Ok(())
    });
}

/// Many lists contain these plugins.
#[test]
fn portmap_and_bandwidth_may_follow_it() {
    Lab::run(Topology::of(2), |lab| {
        lab.form_cluster()?;
        let [n1, n2] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1, n2])?;
        let ports = json!({ "portMappings": true });
        let plugins = [
            json!({ "type": "overlay-cni", "socket": n1.socket(), "capabilities": ports }),
            json!({ "type": "portmap", "capabilities": ports }),
            json!({ "type": "bandwidth", "ingressRate": 100_000_000, "ingressBurst": 10_000_000,
                    "egressRate": 100_000_000, "egressBurst": 10_000_000 }),
        ];
        let runtime = Runtime::with_list(
            lab,
            n1,
            json!({ "cniVersion": "1.0.0", "name": "mynet", "plugins": plugins }),
        )?;
        let mut container = Container::new(lab, "web")?;
        container.capabilities =
            json!({ "portMappings": [{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }] });
        let result = runtime.add(&container)?;
        let _server = EchoServer::start(&container.netns, "web", 80)?;
        let published = SocketAddr::new(n1.addr(), 8080);
        let answer = n2.netns().run(|| {
            Conversation::open(Protocol::Tcp, published, TIMEOUT)?
                .expecting(ExpectedSource::Client)
                .ask(b"hello")
        })?;
        ensure!(answer == "web", "{answer}");
        runtime.del(&container, &result)?;
        ensure!(container.netns.interfaces()? == ["lo"], "{:?}", container.netns.interfaces()?);
        Ok(())
    });
}

/// The quick start's configuration is valid as it stands there.
#[test]
fn the_documented_configuration_works() {
    Lab::run(Topology::of(1), |lab| {
        lab.form_cluster()?;
        let [n1] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1])?;
        let document = std::fs::read_to_string(binaries::workspace().join("docs/how-to/runtimes.md"))?;
        let (_, rest) = document.split_once("```json\n").context("the document has no configuration")?;
        let mut list: Value = serde_json::from_str(rest.split("```").next().unwrap_or_default())?;
        // The agents of a lab have sockets of their own.
        list["plugins"][0]["socket"] = json!(n1.socket());
        let runtime = Runtime::with_list(lab, n1, list)?;
        let container = Container::new(lab, "web")?;
        let result = runtime.add(&container)?;
        ensure!(n1.endpoints()? == ["mynet/web"]);
        runtime.del(&container, &result)
    });
}
