//! A container and its network have the settings that they would have on a bridge. Each case runs on both.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Machine, System, Topology, eventually};

use super::quick_start::{PAGE, wait_for_network, write};
use crate::steps::TIMEOUT;

/// The arguments of `network create`, for Docker and for Overlay.
const NETWORKS: [&str; 3] = [
    "front --subnet 10.1.0.0/24 --ipv6 --subnet fd01::/64 --opt com.docker.network.container_iface_prefix=eth",
    "back --subnet 172.20.0.0/16 --opt com.docker.network.container_iface_prefix=eth",
    "shop_default --label com.docker.compose.project=shop --label com.docker.compose.network=default",
];

const CASES: [fn(&Machine) -> Result<()>; 5] =
    [interface_names, sysctls, compose_takes_the_network, recreation, subnets_of_bridges];

#[test]
fn a_container_has_the_settings_that_it_has_on_a_bridge() {
    Lab::run(Topology::of(1), |lab| {
        let machines = Machine::boot_all::<1>(lab, System::Sid)?;
        let [host] = &machines;
        let run_cases = |program: &str| {
            for arguments in NETWORKS {
                host.run(&format!("{program} network create {arguments}"))?;
                let name = arguments.split(' ').next().unwrap_or_default();
                eventually("Docker has it", TIMEOUT, || host.run(&format!("docker network inspect {name}")))?;
            }
            for case in CASES {
                case(host).with_context(|| format!("in the networks of {program}"))?;
                host.run("docker ps -aq | xargs -r docker rm --force")?;
            }
            anyhow::Ok(())
        };
        run_cases("docker")?;
        host.run("docker network rm front back shop_default")?;
        host.install_agent()?;
        Machine::form_cluster(&[host])?;
        run_cases("overlayctl")?;
        a_bridge_in_a_subnet_is_reported(host)?;
        labels_change_when_no_container_is_in_the_way(&machines)
    });
}

fn interface_names(host: &Machine) -> Result<()> {
    host.run("docker run -d --name web --network front nginx")?;
    let named =
        |name: &str| format!("--network name=front,driver-opt=com.docker.network.endpoint.ifname={name}");
    for (options, ifname) in [
        ("--network front".to_owned(), "eth0"),
        ("--network front -p 8080:80".to_owned(), "eth0"),
        (named("wan0"), "wan0"),
        (named("uplink"), "uplink"),
    ] {
        host.run(&format!("docker run -d --name client {options} nginx"))?;
        for target in ["10.1.0.200", "198.51.100.1", "2001:db8::1"] {
            let route = host.run(&format!("docker exec client ip route get {target}"))?;
            ensure!(route.contains(&format!("dev {ifname} ")), "{options}: {route}");
        }
        ensure!(host.run("docker exec client wget -qO- -T 10 http://web")? == PAGE);
        let stats = host.run("docker stats --no-stream --format '{{.NetIO}}' client")?;
        ensure!(!stats.split_whitespace().any(|amount| amount == "0B"), "{options}: {stats}");
        host.run("docker rm --force client")?;
    }
    host.run("docker network connect --driver-opt com.docker.network.endpoint.ifname=db back web")?;
    ensure!(host.run("docker exec web ls /sys/class/net")? == "db\neth0\nlo\n");
    host.run("docker network disconnect back web; docker network connect back web")?;
    ensure!(host.run("docker exec web ls /sys/class/net")? == "eth0\neth1\nlo\n");
    Ok(())
}

fn sysctls(host: &Machine) -> Result<()> {
    let own = |network: &str, sysctl: &str| {
        format!(
            "--network name={network},driver-opt=com.docker.network.endpoint.sysctls=net.ipv6.conf.IFNAME.{sysctl}"
        )
    };
    for (options, name, value, has_ipv6) in [
        ("--network front --sysctl net.ipv6.conf.all.disable_ipv6=1".to_owned(), "disable_ipv6", "1", false),
        (own("front", "accept_ra=2"), "accept_ra", "2", true),
        (own("back", "disable_ipv6=0"), "disable_ipv6", "0", false),
    ] {
        host.run(&format!("docker run -d --name web {options} nginx"))?;
        let found = host.run(&format!("docker exec web cat /proc/sys/net/ipv6/conf/eth0/{name}"))?;
        ensure!(found.trim() == value, "{options}: {name} is {found}");
        let found = host.run("docker run --rm --network front busybox nslookup -type=aaaa web. || true")?;
        ensure!(found.contains("fd01::") == has_ipv6, "{options}: {found}");
        host.run("docker rm --force web")?;
    }
    Ok(())
}

fn compose_takes_the_network(host: &Machine) -> Result<()> {
    write(host, "/root/compose.yaml", "services: {web: {image: nginx}}")?;
    host.run("cd /root; docker compose --project-name shop up --detach")?;
    ensure!(host.run("docker run --rm --network shop_default busybox wget -qO- -T 10 http://web")? == PAGE);
    Ok(())
}

fn recreation(host: &Machine) -> Result<()> {
    let addresses = |name: &str| {
        let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}} {{end}}";
        host.run(&format!("docker inspect --format '{format}' {name}"))
    };
    let run = "docker run -d --name api --network front --network back nginx";
    let up = "cd /root; docker compose --project-name shop up --detach --force-recreate --timeout 0";
    host.run(&format!("{run}; {up}"))?;
    let before = addresses("api shop-web-1")?;
    host.run(&format!("docker rm --force api; {run}; {up}"))?;
    ensure!(addresses("api shop-web-1")? == before, "at once");
    host.run("docker rm --force api shop-web-1")?;
    eventually("nothing is reserved", TIMEOUT, || host.run("! overlayctl endpoint ls | grep Reserved"))?;
    host.run(&format!("{run}; {up}"))?;
    ensure!(addresses("api shop-web-1")? == before, "after a while");
    Ok(())
}

/// Without `back`, one of these bridges would get its subnet.
fn subnets_of_bridges(host: &Machine) -> Result<()> {
    host.run("for n in 1 2 3; do docker network create own$n; done")?;
    host.run("docker run --rm --network own1 --network own2 --network own3 --network back busybox true")?;
    host.run("docker network rm own1 own2 own3").map(drop)
}

fn a_bridge_in_a_subnet_is_reported(host: &Machine) -> Result<()> {
    ensure!(!host.run("ip route get 172.20.0.9 2>&1 || true")?.contains("overlay0"));
    host.run("docker network create --subnet 172.20.5.0/24 stubborn")?;
    host.run("{ overlayctl doctor -o json || true; } | grep subnet_overlap; docker network rm stubborn")?;
    host.run("overlayctl network create spare --subnet 172.30.0.0/16 2>&1 | grep \"in Docker's pool\"")?;
    host.run("overlayctl network rm back spare")?;
    eventually("the routes are gone", TIMEOUT, || host.run("! ip route | grep -F 172.20.0.0/16")).map(drop)
}

fn labels_change_when_no_container_is_in_the_way(machines: &[Machine; 1]) -> Result<()> {
    let [host] = machines;
    let apply = |team| {
        host.run(&format!("echo 'networks: {{app: {{labels: [team={team}]}}}}' | overlayctl apply -f -"))
    };
    let has = |team| host.run(&format!("docker network ls --filter label=team={team} | grep -w app"));
    apply("red")?;
    wait_for_network(machines, "app")?;
    host.run("docker create --name web --network app nginx")?;
    apply("blue")?;
    // The driver has seen the change when it has seen a later one.
    host.run("overlayctl network create later")?;
    wait_for_network(machines, "later")?;
    has("red")?;
    host.run("docker start web; docker rm --force web")?;
    eventually("Docker has the new label", TIMEOUT, || has("blue")).map(drop)
}
