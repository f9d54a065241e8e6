//! Follows `docs/how-to/kubernetes.md` on three nodes of a real Kubernetes, and a Docker host.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, binaries, eventually};
use serde_json::{Value, json};

use super::quick_start::{PAGE, QuickStart, expect_page_on, wait_for_network, write};

const MANUAL: &str = "docs/how-to/kubernetes.md";
const TIMEOUT: Duration = Duration::from_mins(3);
/// The pause between two runs of `kubectl`, which take much CPU.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the image of the installed programs, which may need libraries, and one whose agent cannot start.
const BUILD_IMAGES: &str = r#"
    tar -ch /usr/bin/overlay{d,ctl} $(ldd /usr/bin/overlayd | grep -o '/[^ ]*') |
        docker import --change 'ENTRYPOINT ["/usr/bin/overlayd"]' --change 'ENV PATH=/usr/sbin:/usr/bin' - overlayd
    docker tag overlayd overlayd:new
    docker commit --change 'ENTRYPOINT ["/usr/bin/overlayd", "--config=/missing"]' $(docker create overlayd) overlayd:broken
    docker save --output /root/images.tar overlayd"#;

/// Prints all that Overlay may leave on a node.
const TRACES: &str = "
    { nft list ruleset; ip link; ip rule; ip route show table all; ps -eo comm; } | grep -E 'overlay|ovl|xdp' || true
    find /sys/fs/bpf /opt/cni/bin /etc/netns/* /var/lib/overlay /run/overlay/* /run/overlay-docker 2>/dev/null | sort || true
    sha256sum /etc/cni/net.d/*";

#[test]
fn the_manual_works_on_kubernetes_from_the_first_cluster_to_its_removal() {
    Lab::run(Topology::of(4).for_xdp().without_capture(), |lab| {
        let start = Instant::now();
        let mut site = Site::start(lab)?;
        let before = site.traces()?;
        let done = |step| println!("{step} after {:.0?}", start.elapsed());
        site.form_cluster()?;
        done("formed");
        site.attach_pods()?;
        site.serve_a_neighbour_by_snat()?;
        site.replace_an_installer()?;
        done("attached");
        site.respect_translated_ports()?;
        site.survive_broken_update()?;
        done("rolled back");
        site.update()?;
        done("updated");
        site.reboot(lab)?;
        done("rebooted");
        site.admin("kubectl delete -f web.yaml --grace-period 1; kubectl delete --cascade=foreground -f daemonset-cni.yaml")?;
        ensure!(!site.traces()?.contains("overlay-cni"), "the installer has left the plugin");
        site.admin(&commands("## Remove", 0)?)?;
        let after = site.traces()?;
        ensure!(after == before, "before:\n{before}\nafter:\n{after}");
        site.run_plain_pod("n2")
    });
}

struct Site {
    nodes: Vec<Machine>,
    docker: Machine,
    external: ExternalNetwork,
}

impl Site {
    fn start(lab: &Lab) -> Result<Self> {
        let external = ExternalNetwork::of(lab)?;
        let docker = Machine::boot(&lab.all_nodes()[3], System::Sid)?;
        docker.install_agent()?;
        docker.run(BUILD_IMAGES)?;
        let nodes = Machine::kubernetes(&lab.all_nodes()[..3])?;
        for node in &nodes {
            node.copy(&docker.path("/root/images.tar")?, "/tmp/images.tar")?;
            node.run(
                "ctr -n k8s.io images import --local /tmp/images.tar; rm /tmp/images.tar; mkdir /etc/overlay",
            )?;
            write(node, "/etc/overlay/overlayd.toml", "mesh_hook = \"xdp\"")?;
        }
        for file in ["daemonset.yaml", "daemonset-cni.yaml", "daemonset-cleanup.yaml"] {
            nodes[0].copy(&binaries::workspace().join("packaging").join(file), &format!("/root/{file}"))?;
        }
        QuickStart::read(MANUAL, "")?.save_files(&nodes[0])?;
        Ok(Self { nodes, docker, external })
    }

    fn form_cluster(&self) -> Result<()> {
        self.admin(&commands("## Create the cluster", 0)?)?;
        self.until("overlayctl status")?;
        self.expect("overlayctl status --wait --timeout 1", "`kubectl -n kube-system logs overlayd-")?;
        self.admin(&commands("## Create the cluster", 1)?)?;
        self.admin(&commands("## Create the cluster", 2)?)?;
        let printed = self.admin(&commands("## Add a Docker host", 0)?)?;
        self.docker.run(printed.lines().last().context("no command")?)?;
        wait_for_network(std::slice::from_ref(&self.docker), "mynet")
    }

    fn attach_pods(&self) -> Result<()> {
        // The pod is to be on the node that reboots.
        self.admin("kubectl cordon n1 n2")?;
        self.admin(&commands("## Attach pods", 0)?)?;
        self.docker.run(&QuickStart::read(MANUAL, "")?.script_of(&self.docker))?;
        self.docker.run("docker exec web2 sh -c 'echo container >/www/index.html'")?;
        self.expect_backends(2)?;
        self.expect("overlayctl status -o json", r#""hook": "xdp""#)?;
        ensure!(self.docker.run("docker exec web2 wget -qO- -T 5 http://web1.overlay")? == PAGE);
        let address =
            self.docker.run("docker inspect -f '{{.NetworkSettings.Networks.mynet.IPAddress}}' web2")?;
        self.expect(&format!("kubectl -n overlay exec web1 -- wget -qO- -T 5 {address}"), "container")?;
        self.expect("curl -m 5 $(kubectl -n overlay get pod web1 -o jsonpath={.status.podIP})", PAGE)?;

        self.start_pod("intruder", "n2", "--annotations overlay.network=mynet", &json!([]))?;
        self.expect("kubectl describe pod intruder", "may not join")?;
        self.admin("kubectl delete pod intruder")?;

        self.admin("sed -i 's/\"bridge\",/& \"mtu\": 1400,/' /etc/cni/net.d/10-pods.conflist")?;
        self.until("grep 1400 /etc/cni/net.d/00-overlay-pods.conflist")?;
        self.admin("sed -i 's/ \"mtu\": 1400,//' /etc/cni/net.d/10-pods.conflist").map(drop)
    }

    /// A plain pod is on the backend's bridge, so the backend would answer its own address directly.
    fn serve_a_neighbour_by_snat(&self) -> Result<()> {
        self.admin("overlayctl service update web --source-ip snat")?;
        self.start_pod("neighbour", "n3", "", &json!([]))?;
        self.expect(
            &format!("kubectl exec neighbour -- wget -qO- -T 2 {}:8080", self.nodes[2].address()),
            PAGE,
        )?;
        self.admin("kubectl delete pod neighbour; overlayctl service update web --source-ip preserve")
            .map(drop)
    }

    fn replace_an_installer(&self) -> Result<()> {
        self.admin(
            "kubectl -n kube-system delete pod -l app=overlay-cni --field-selector spec.nodeName=n1 &
            while kill -0 $! 2>/dev/null; do ls /etc/cni/net.d/00-overlay-pods.conflist >/dev/null; sleep 0.1; done
            wait $!",
        )
        .map(drop)
    }

    fn respect_translated_ports(&self) -> Result<()> {
        self.admin("overlayctl service create early --network mynet --publish 30081:80")?;
        self.start_pod(
            "holder",
            "n2",
            "--labels app=holder",
            &json!([{ "containerPort": 80, "hostPort": 80 }]),
        )?;
        self.admin("kubectl create service nodeport holder --tcp 80 --node-port 30080")?;
        for port in [80, 30080] {
            self.until(&format!("curl -m 5 {}:{port}", self.nodes[1].address()))?;
            let create = format!("overlayctl service create late --network mynet --publish {port}:80");
            self.expect(&create, "is in use by a DNAT rule")?;
            expect_page_on(&self.external, &self.nodes[1], port)?;
        }
        self.admin("kubectl delete service holder; kubectl create service nodeport holder --tcp 80 --node-port 30081")?;
        self.expect("overlayctl doctor", "On n1, n2 and n3, the host has another use for port 30081/tcp")?;
        self.admin("kubectl delete service,pod holder; overlayctl service rm early").map(drop)
    }

    fn survive_broken_update(&self) -> Result<()> {
        self.admin("kubectl -n kube-system set image daemonset/overlayd overlayd=overlayd:broken")?;
        let columns = ":.spec.nodeName,:.spec.containers[0].image,:.status.containerStatuses[0].restartCount";
        let broken = format!(
            "kubectl -n kube-system get pod -l app=overlayd -o custom-columns={columns} | grep broken"
        );
        let pod = self.until(&format!("{broken} | grep ' [2-9]$'"))?;
        self.run_plain_pod(pod.split(' ').next().context("no node")?)?;
        // If the pod's node has the broken agent, nobody checks the pod, and the container gets the new clients.
        self.expect_backends(1)?;
        self.docker.run("docker exec web2 wget -qO- -T 5 http://web1.overlay")?;
        ensure!(self.admin(&broken)?.lines().count() == 1, "the update has not stopped");
        self.admin(&commands("## Upgrade", 1)?)?;
        self.admin("kubectl -n kube-system rollout status daemonset/overlayd").map(drop)
    }

    fn update(&self) -> Result<()> {
        self.admin(&commands("## Upgrade", 0)?)?;
        self.admin("kubectl -n kube-system rollout status daemonset")?;
        self.expect_backends(2)
    }

    fn reboot(&mut self, lab: &Lab) -> Result<()> {
        let node = &mut self.nodes[2];
        // The plugin must be there before the first pod starts.
        node.run("systemctl disable kubelet")?;
        node.shut_down_for_reboot()?;
        // The network namespace outlives the machine.
        node.netns().output(Command::new("nft").arg("flush ruleset"))?;
        node.netns().ip("link delete overlay0")?;
        lab.disconnect(&lab.all_nodes()[2])?;
        self.expect("overlayctl node ls", "Down")?;
        lab.reconnect(&lab.all_nodes()[2])?;
        self.nodes[2].switch_on()?;
        self.nodes[2].run("test -e /etc/cni/net.d/00-overlay-pods.conflist; systemctl start kubelet")?;
        self.expect_backends(2)?;
        self.until("overlayctl doctor").map(drop)
    }

    /// Waits until the published port of each host leads to at least so many backends: the pod and the container.
    fn expect_backends(&self, count: usize) -> Result<()> {
        self.nodes.iter().chain([&self.docker]).try_for_each(|host| {
            let url = format!("http://{}:8080/?[1-20]", host.address());
            eventually(&format!("{count} backends answer at {}", host.name()), TIMEOUT, || {
                let pages = self.external.client().output(Command::new("curl").args([
                    "-sSf",
                    "--fail-early",
                    "-m",
                    "5",
                    &url,
                ]))?;
                ensure!(pages.lines().collect::<BTreeSet<_>>().len() >= count, "{pages}");
                Ok(())
            })
        })
    }

    /// Starts and ends a pod without annotations.
    fn run_plain_pod(&self, node: &str) -> Result<()> {
        self.start_pod("plain", node, "", &json!([]))?;
        self.admin("kubectl wait --for condition=Ready --timeout 2m pod/plain; kubectl delete pod plain")
            .map(drop)
    }

    fn start_pod(&self, name: &str, node: &str, flags: &str, ports: &Value) -> Result<()> {
        let container = json!({ "name": name, "image": "nginx", "imagePullPolicy": "Never", "ports": ports });
        let pod = json!({ "spec": { "nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [container] } });
        self.admin(&format!("kubectl run {name} --image nginx {flags} --overrides '{pod}'")).map(drop)
    }

    fn traces(&self) -> Result<String> {
        self.nodes.iter().map(|node| node.run(TRACES)).collect()
    }

    /// Runs commands in the administrator's shell, which has the manual's function.
    fn admin(&self, script: &str) -> Result<String> {
        let first_steps = commands("## Create the cluster", 0)?;
        let function = first_steps.lines().last().context("no function")?;
        self.nodes[0]
            .run(&format!("cd /root; kubectl() {{ timeout 5m kubectl \"$@\"; }}\n{function}\n{script}"))
    }

    fn until(&self, script: &str) -> Result<String> {
        eventually(script, TIMEOUT, || self.admin(script).inspect_err(|_| sleep(POLL_INTERVAL)))
    }

    /// Waits until a command prints these words, whatever its exit code.
    fn expect(&self, command: &str, words: &str) -> Result<()> {
        eventually(&format!("`{command}` prints {words:?}"), TIMEOUT, || {
            let output = self.admin(&format!("({command}) 2>&1 || true"))?;
            if !output.contains(words) {
                sleep(POLL_INTERVAL);
                bail!("{output}");
            }
            Ok(())
        })
    }
}

/// Returns a block of commands below a heading of the manual.
fn commands(heading: &str, index: usize) -> Result<String> {
    Ok((*QuickStart::read(MANUAL, heading)?.blocks("sh").get(index).context("no such block")?).to_owned())
}
