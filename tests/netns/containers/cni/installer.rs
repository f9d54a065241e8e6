//! The installer beside stand-ins for a runtime, and for the other programs that write CNI's files.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_core::containers::cni_chain::{FILE, PLUGIN};
use overlay_harness::{binaries, command, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::steps::TIMEOUT;

/// The installer copies a debug build of the plugin, and waits for the disk.
const INSTALL_TIMEOUT: std::time::Duration = TIMEOUT.saturating_mul(6);

const K3S: &str = "var/lib/rancher/k3s";

/// The files of a node.
struct NodeFiles {
    root: TempDir,
    conf_dir: PathBuf,
    bin_dir: PathBuf,
}

/// A process that is killed when it is dropped.
pub(super) struct Running(pub(super) Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl NodeFiles {
    fn new(conf_dir: &str, bin_dir: &str) -> Result<Self> {
        let root = TempDir::new()?;
        let (conf_dir, bin_dir) = (root.path().join(conf_dir), root.path().join(bin_dir));
        [&conf_dir, &bin_dir].into_iter().try_for_each(fs::create_dir_all)?;
        Ok(Self { root, conf_dir, bin_dir })
    }

    fn empty() -> Result<Self> {
        Self::new("etc/cni/net.d", "opt/cni/bin")
    }

    fn with_pod_network(self) -> Result<Self> {
        self.add_pod_network("portmap")?;
        Ok(self)
    }

    fn add_pod_network(&self, second: &str) -> Result<()> {
        ["ptp", second].into_iter().try_for_each(|program| self.add_program(program))?;
        let plugins = json!([{ "type": "ptp" }, { "type": second }]);
        self.write("10-pods.conflist", &json!({ "cniVersion": "0.3.1", "name": "pods", "plugins": plugins }))
    }

    fn add_program(&self, name: &str) -> Result<()> {
        Ok(fs::write(self.bin_dir.join(name), "")?)
    }

    fn write(&self, name: &str, config: &Value) -> Result<()> {
        let draft = self.root.path().join("draft");
        fs::write(&draft, config.to_string())?;
        Ok(fs::rename(draft, self.conf_dir.join(name))?)
    }

    fn read(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.conf_dir.join(name)).with_context(|| name.to_owned())?)?)
    }

    /// Returns the name of the file that a runtime uses, and that the other installers take for the pod network's.
    fn first_file(&self) -> Result<String> {
        let names =
            fs::read_dir(&self.conf_dir)?.flatten().filter_map(|it| it.file_name().into_string().ok());
        let is_config = |name: &String| matches!(name.rsplit_once('.'), Some((_, "conf" | "conflist")));
        names.filter(is_config).min().context("the node has no network")
    }

    fn first_with(&self, kind: &str) -> Result<Value> {
        self.add_program(kind)?;
        let mut list = self.read(&self.first_file()?)?;
        list["plugins"].as_array_mut().context("no plugins")?.push(json!({ "type": kind }));
        Ok(list)
    }

    fn installer(&self, argument: &str) -> Result<Command> {
        let mut command = Command::new(binaries::overlayd()?);
        command.args(["cni-installer", argument]).arg("--node-root").arg(self.root.path());
        command.arg("--conf-dir").arg(&self.conf_dir).arg("--bin-dir").arg(&self.bin_dir);
        command.env("OVERLAY_NODE_CONFIG", self.root.path().join("overlayd.toml"));
        Ok(command)
    }

    fn start(&self) -> Result<Running> {
        let log = fs::File::create(self.root.path().join("log"))?;
        Ok(Running(self.installer("--namespaces=shop")?.stderr(log).spawn()?))
    }

    fn wait_for_log(&self, words: &str) -> Result<()> {
        eventually(&format!("the installer says {words:?}"), INSTALL_TIMEOUT, || {
            let log = fs::read_to_string(self.root.path().join("log"))?;
            ensure!(log.contains(words), "{log}");
            Ok(())
        })
    }

    fn install(&self) -> Result<Running> {
        let installer = self.start()?;
        self.wait_for_log("installed the CNI plugin")?;
        Ok(installer)
    }

    fn is_ready(&self) -> Result<bool> {
        Ok(self.installer("--check")?.output()?.status.success())
    }

    /// Waits until the installer has noticed Multus, and expects that only the check with `--allow-multus` passes.
    fn expect_multus(&self) -> Result<()> {
        self.wait_for_log("NetworkAttachmentDefinition")?;
        ensure!(!self.is_ready()?, "it is ready although annotations have no effect");
        command::output(self.installer("--check")?.arg("--allow-multus")).map(drop)
    }

    /// Removes the plugin, and returns whether its program stays.
    fn remove(&self) -> Result<bool> {
        command::output(&mut self.installer("--remove")?)?;
        Ok(self.bin_dir.join(PLUGIN).exists())
    }

    /// Starts and ends a pod that has not opted in, and returns the types of the plugins.
    fn run_pod(&self) -> Result<Vec<String>> {
        self.run_pod_with(&self.read(&self.first_file()?)?)
    }

    /// Only Overlay's plugin runs. The others must exist.
    fn run_pod_with(&self, config: &Value) -> Result<Vec<String>> {
        if let Some(path) = config["clusterNetwork"].as_str() {
            return self.run_pod_with(&self.read(path)?);
        }
        if let Some(delegate) = config["delegates"].get(0) {
            return self.run_pod_with(delegate);
        }
        let mut types = Vec::new();
        for plugin in config["plugins"].as_array().context("no plugins")? {
            let kind = plugin["type"].as_str().context("no type")?;
            ensure!(self.bin_dir.join(kind).exists(), "failed to find plugin {kind}");
            if kind == PLUGIN {
                let mut input = plugin.clone();
                (input["name"], input["cniVersion"]) = (config["name"].clone(), config["cniVersion"].clone());
                ["ADD", "DEL"].into_iter().try_for_each(|verb| self.call_plugin(verb, &input))?;
            }
            types.push(kind.to_owned());
        }
        Ok(types)
    }

    fn call_plugin(&self, verb: &str, input: &Value) -> Result<()> {
        let mut call = Command::new(self.bin_dir.join(PLUGIN));
        let mut child = call.env("CNI_COMMAND", verb).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdin.take().context("stdin")?.write_all(input.to_string().as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{verb}: {}", String::from_utf8_lossy(&output.stdout));
        Ok(())
    }

    fn expect_plugins(&self, expected: &[&str]) -> Result<()> {
        eventually(&format!("pods start with {expected:?}"), INSTALL_TIMEOUT, || {
            let types = self.run_pod()?;
            ensure!(types == expected, "{types:?}");
            Ok(())
        })
    }
}

#[test]
fn the_installer_waits_for_the_pod_network_of_a_new_node_and_leaves_nothing() -> Result<()> {
    let node = NodeFiles::empty()?;
    let installer = node.start()?;
    node.wait_for_log("has no file of a pod network")?;
    fs::write(node.conf_dir.join("10-pods.conflist"), r#"{"name": "po"#)?;
    node.wait_for_log("is incomplete")?;
    ensure!(!node.is_ready()?, "it is ready without a chain");
    node.add_pod_network("portmap")?;
    node.expect_plugins(&["ptp", "portmap", PLUGIN])?;
    ensure!(node.is_ready()?, "it is not ready");
    drop(installer);
    ensure!(!node.remove()? && node.first_file()? == "10-pods.conflist", "files stay that nobody needs");
    node.expect_plugins(&["ptp", "portmap"])
}

#[test]
fn chained_cilium_runs_and_pods_outlive_the_removal() -> Result<()> {
    let node = NodeFiles::empty()?.with_pod_network()?;
    let installer = node.install()?;
    node.write("05-cilium.conflist", &node.first_with("cilium-cni")?)?;
    node.expect_plugins(&["ptp", "portmap", "cilium-cni", PLUGIN])?;
    drop(installer);
    node.remove()?;
    node.expect_plugins(&["ptp", "portmap", PLUGIN, "cilium-cni"])?;

    // Cilium starts again, and finds the pod network's own file.
    fs::remove_file(node.conf_dir.join("05-cilium.conflist"))?;
    node.write("05-cilium.conflist", &node.first_with("cilium-cni")?)?;
    ensure!(!node.remove()?, "the program stays");
    node.expect_plugins(&["ptp", "portmap", "cilium-cni"])
}

#[test]
fn pods_outlive_the_removal_after_multus_has_adopted_the_chain() -> Result<()> {
    for is_thick in [true, false] {
        let node = NodeFiles::empty()?.with_pod_network()?;
        let installer = node.install()?;
        let mut multus = json!({ "cniVersion": "0.3.1", "name": "multus-cni-network", "type": "multus" });
        if is_thick {
            multus["clusterNetwork"] = json!(node.conf_dir.join(node.first_file()?));
        } else {
            multus["delegates"] = json!([node.read(&node.first_file()?)?]);
        }
        node.write("00-multus.conf", &multus)?;
        node.expect_multus()?;
        node.add_pod_network("bandwidth")?;
        node.expect_plugins(&["ptp", if is_thick { "bandwidth" } else { "portmap" }, PLUGIN])?;
        drop(installer);
        node.remove()?;
        node.expect_plugins(if is_thick { &["ptp", "bandwidth"] } else { &["ptp", "portmap", PLUGIN] })?;
        ensure!(
            node.conf_dir.join(FILE).exists() == is_thick,
            "only the thick Multus reads the chain's file"
        );
    }
    Ok(())
}

#[test]
fn the_hint_for_multus_works() -> Result<()> {
    let node = NodeFiles::empty()?.with_pod_network()?;
    node.write(
        "00-multus.conf",
        &json!({ "type": "multus", "delegates": [node.read("10-pods.conflist")?] }),
    )?;
    let installer = node.start()?;
    node.expect_multus()?;
    node.call_plugin("VERSION", &json!({}))?;
    ensure!(!node.conf_dir.join(FILE).exists(), "Multus would adopt a chain");
    drop(installer);
    ensure!(node.remove()?, "a definition may still name the program");
    Ok(())
}

#[test]
fn istio_comes_and_goes_in_the_first_file() -> Result<()> {
    let node = NodeFiles::empty()?.with_pod_network()?;
    let installer = node.install()?;
    node.write(&node.first_file()?, &node.first_with("istio-cni")?)?;
    drop(installer);
    drop(node.install()?);
    node.expect_plugins(&["ptp", "portmap", PLUGIN, "istio-cni"])?;
    node.remove()?;

    // Now Istio is there before the installer, so it has changed the pod network's own file.
    node.write(&node.first_file()?, &node.first_with("istio-cni")?)?;
    drop(node.install()?);
    let mut first = node.read(&node.first_file()?)?;
    first["plugins"].as_array_mut().context("no plugins")?.retain(|plugin| plugin["type"] != "istio-cni");
    node.write(&node.first_file()?, &first)?;
    fs::remove_file(node.bin_dir.join("istio-cni"))?;
    drop(node.install()?);
    node.expect_plugins(&["ptp", "portmap", PLUGIN])?;
    node.remove()?;
    node.expect_plugins(&["ptp", "portmap"])
}

#[test]
fn cri_o_ends_a_pod_with_its_cached_configuration() -> Result<()> {
    let node = NodeFiles::empty()?.with_pod_network()?;
    drop(node.install()?);
    let (cache, chain) = (node.root.path().join("var/lib/cni/results"), node.read(FILE)?);
    let encoded = command::output(Command::new("base64").arg("-w0").arg(node.conf_dir.join(FILE)))?;
    fs::create_dir_all(&cache)?;
    fs::write(cache.join("pods-1-eth0"), json!({ "kind": "cniCacheV1", "config": encoded }).to_string())?;
    node.remove()?;
    node.run_pod_with(&chain)?;
    fs::remove_file(cache.join("pods-1-eth0"))?;
    ensure!(!node.remove()?, "the program stays after the pod's end");
    Ok(())
}

#[test]
fn the_former_directory_of_k3s_is_refused_only_if_containerd_has_left_it() -> Result<()> {
    let conf_dir = format!("{K3S}/agent/etc/cni/net.d");
    let node = NodeFiles::new(&conf_dir, &format!("{K3S}/data/1f5a/bin"))?.with_pod_network()?;
    let k3s = node.root.path().join(K3S);
    symlink("1f5a", k3s.join("data/current"))?;
    ["data/cni", "agent/etc/containerd"].into_iter().try_for_each(|dir| fs::create_dir(k3s.join(dir)))?;
    let configure = |bin_dir: &str| {
        let table = "[plugins.'io.containerd.grpc.v1.cri'.cni]";
        let settings = format!("{table}\nbin_dir = '/{K3S}/data/{bin_dir}'\nconf_dir = '/{conf_dir}'");
        fs::write(k3s.join("agent/etc/containerd/config.toml"), settings)
    };
    configure("current/bin")?;
    drop(node.install()?);

    configure("cni")?;
    let mut installer = node.start()?;
    node.wait_for_log("hint: set the hostPath cni-bin to /var/lib/rancher/k3s/data/cni")?;
    ensure!(installer.0.wait()?.code() == Some(1), "the installer has not failed");
    node.expect_plugins(&["ptp", "portmap"])
}

#[test]
fn the_manifests_need_no_directory_in_a_read_only_etc_and_a_nodes_own_settings_still_count() -> Result<()> {
    for manifest in ["daemonset.yaml", "daemonset-cleanup.yaml"] {
        let text = fs::read_to_string(binaries::workspace().join("packaging").join(manifest))?;
        // Talos lets pods write in /etc/cni.
        ensure!(
            text.matches("{ path: /etc/").count() == text.matches("{ path: /etc/cni/").count(),
            "{manifest}"
        );
        let uses = ["mountPath: /etc/overlay", "name: overlayd, optional: true", "OVERLAY_NODE_CONFIG"];
        let [mounts, config_maps, variables] = uses.map(|words| text.matches(words).count());
        ensure!(mounts > 0 && config_maps == mounts && variables == mounts, "{manifest}");
    }
    let node = NodeFiles::empty()?.with_pod_network()?;
    let has_own_socket = || {
        drop(node.install()?);
        anyhow::Ok(node.read(FILE)?["plugins"][2]["socket"] == "/run/own.sock")
    };
    ensure!(!has_own_socket()?, "the node has no settings yet");
    fs::write(node.root.path().join("overlayd.toml"), "socket = '/run/own.sock'")?;
    ensure!(has_own_socket()?, "the node's settings do not count");
    Ok(())
}
