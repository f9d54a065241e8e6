//! A container runtime that calls CNI plugins as the specification says, and as `cnitool` does.

use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Netns, Node, binaries};
use serde_json::{Value, json};

/// Where Debian has the reference plugins.
const REFERENCE_PLUGINS: &str = "/usr/lib/cni";

/// A runtime on one node, with one network.
pub(crate) struct Runtime<'a> {
    node: &'a Node,
    folder: PathBuf,
    /// The network's configuration: a list of plugins.
    list: Value,
}

/// A container, and what the runtime wants for it.
pub(crate) struct Container {
    pub(super) id: String,
    pub(crate) netns: Netns,
    /// The values for plugins with these capabilities.
    pub(crate) capabilities: Value,
    /// The variable `CNI_ARGS`.
    pub(super) arguments: String,
}

impl Container {
    pub(crate) fn new(lab: &Lab, name: &str) -> Result<Self> {
        Ok(Self {
            id: format!("{name}-0123456789abcdef"),
            netns: lab.namespace(name)?,
            capabilities: json!({}),
            arguments: format!("IgnoreUnknown=1;K8S_POD_NAME={name}"),
        })
    }
}

impl<'a> Runtime<'a> {
    /// Overlay's plugin is the only one of the network `mynet`. The keys of `options` are added to its configuration.
    pub(crate) fn new(lab: &Lab, node: &'a Node, version: &str, options: &Value) -> Result<Self> {
        let mut plugin = json!({ "type": "overlay-cni", "socket": node.socket() });
        for (key, value) in options.as_object().into_iter().flatten() {
            plugin[key] = value.clone();
        }
        Self::with_list(lab, node, json!({ "cniVersion": version, "name": "mynet", "plugins": [plugin] }))
    }

    /// `list` is the content of a runtime's configuration file.
    pub(super) fn with_list(lab: &Lab, node: &'a Node, list: Value) -> Result<Self> {
        let folder = lab.folder().join("cni");
        std::fs::create_dir_all(&folder)?;
        let program = folder.join("overlay-cni");
        if !program.exists() {
            symlink(binaries::overlayctl()?, program)?;
        }
        Ok(Self { node, folder, list })
    }

    /// Adds the container to the network, and returns the last plugin's result.
    pub(crate) fn add(&self, container: &Container) -> Result<Value> {
        let mut result = Value::Null;
        for plugin in self.plugins() {
            let output = self.call("ADD", plugin, Some(container), &result)?;
            result = serde_json::from_str(&output).with_context(|| output.clone())?;
        }
        Ok(result)
    }

    pub(super) fn check(&self, container: &Container, result: &Value) -> Result<()> {
        for plugin in self.plugins() {
            let output = self.call("CHECK", plugin, Some(container), result)?;
            ensure!(output.is_empty(), "CHECK prints {output}");
        }
        Ok(())
    }

    pub(super) fn del(&self, container: &Container, result: &Value) -> Result<()> {
        for plugin in self.plugins().iter().rev() {
            let output = self.call("DEL", plugin, Some(container), result)?;
            ensure!(output.is_empty(), "DEL prints {output}");
        }
        Ok(())
    }

    /// Tells Overlay's plugin that only these containers exist.
    pub(super) fn collect_garbage(&self, valid: &[&Container]) -> Result<()> {
        let valid: Vec<Value> =
            valid.iter().map(|container| json!({ "containerID": container.id, "ifname": "eth0" })).collect();
        let mut config = self.plugin().clone();
        config["cni.dev/valid-attachments"] = valid.into();
        self.call("GC", &config, None, &Value::Null).map(drop)
    }

    pub(super) fn status(&self) -> Result<()> {
        self.call("STATUS", self.plugin(), None, &Value::Null).map(drop)
    }

    /// The first plugin of the list.
    pub(super) fn plugin(&self) -> &Value {
        &self.list["plugins"][0]
    }

    fn plugins(&self) -> &[Value] {
        self.list["plugins"].as_array().map_or(&[], Vec::as_slice)
    }

    /// Calls one plugin and returns its output.
    fn call(
        &self,
        command: &str,
        plugin: &Value,
        container: Option<&Container>,
        result: &Value,
    ) -> Result<String> {
        let output = self.start(command, plugin, container, result)?.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{command} of {} fails: {text}", plugin["type"]);
        Ok(text)
    }

    /// Starts one plugin, in the node's network namespace.
    pub(super) fn start(
        &self,
        command: &str,
        plugin: &Value,
        container: Option<&Container>,
        result: &Value,
    ) -> Result<Child> {
        let kind = plugin["type"].as_str().context("the plugin has no type")?;
        let folders = [self.folder.as_path(), Path::new(REFERENCE_PLUGINS)];
        let program = folders.map(|folder| folder.join(kind)).into_iter().find(|program| program.exists());
        let mut call = Command::new(program.with_context(|| format!("there is no plugin {kind}"))?);
        call.env("CNI_COMMAND", command).env("CNI_PATH", std::env::join_paths(folders)?);
        if let Some(container) = container {
            call.env("CNI_CONTAINERID", &container.id)
                .env("CNI_NETNS", container.netns.path())
                .env("CNI_IFNAME", "eth0")
                .env("CNI_ARGS", &container.arguments);
        }
        let mut child = self.node.netns().start(call.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let config = self.config(plugin, container, result).to_string();
        child.stdin.take().context("stdin")?.write_all(config.as_bytes())?;
        Ok(child)
    }

    /// The configuration that one plugin gets (CNI specification, section "Deriving request configuration from plugin
    /// configuration").
    fn config(&self, plugin: &Value, container: Option<&Container>, result: &Value) -> Value {
        let mut config = plugin.clone();
        (config["name"], config["cniVersion"]) = (self.list["name"].clone(), self.list["cniVersion"].clone());
        for (capability, value) in container.and_then(|it| it.capabilities.as_object()).into_iter().flatten()
        {
            if plugin["capabilities"][capability] == true {
                config["runtimeConfig"][capability] = value.clone();
            }
        }
        if !result.is_null() {
            config["prevResult"] = result.clone();
        }
        config
    }
}

/// Whether the plugin has run, and has answered with an error as the specification describes it.
pub(super) fn is_refused<T>(call: Result<T>) -> Result<bool> {
    let Err(error) = call else { return Ok(false) };
    let text = error.to_string();
    let answer = text.split_once(" fails: ").and_then(|(_, json)| serde_json::from_str::<Value>(json).ok());
    if answer.is_some_and(|it| it["code"].is_u64() && it["msg"].is_string()) { Ok(true) } else { Err(error) }
}
