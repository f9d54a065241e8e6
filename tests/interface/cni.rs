//! Lists the configuration and the error codes of the CNI plugin, by running it.
//!
//! The plugin ignores keys that it does not know, so it cannot be asked for its keys. Each recorded line is tried instead. To
//! promise a new key, write its lines into `recorded/unreleased.txt`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context as _, Result};
use overlay_harness::binaries;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::Lines;

const TAKES: &str = "cni takes ";

/// The code of the error for a value of the wrong type.
const DECODE: u64 = 6;

/// The keys that an object in a list needs: the end of the list's name, the key's spellings, and a value.
const REQUIRED: &[(&str, &[&str], &str)] = &[
    ("attachments", &["containerID"], r#""c""#),
    ("attachments", &["ifname"], r#""eth0""#),
    ("portMappings", &["host_port", "hostPort", "HostPort"], "80"),
    ("portMappings", &["container_port", "containerPort", "ContainerPort"], "80"),
];

pub(crate) fn lines(recorded: &Lines) -> Result<Lines> {
    let plugin = Plugin { program: binaries::overlayctl()?.canonicalize()?, folder: tempfile::tempdir()? };
    let mut lines = Lines::new();
    for line in recorded.iter().filter(|line| line.starts_with(TAKES)) {
        if plugin.takes(&line[TAKES.len()..])? {
            lines.insert(line.clone());
        }
    }
    lines.extend(plugin.errors()?.iter().map(|code| format!("cni error {code}")));
    Ok(lines)
}

struct Plugin {
    program: PathBuf,
    /// It has the sockets that the plugin is told to use.
    folder: TempDir,
}

impl Plugin {
    /// Tries a claim such as `.dns.search[]: string` or `.dns is optional`. A key is known if a value of a wrong type is refused.
    fn takes(&self, claim: &str) -> Result<bool> {
        let (path, right) = match claim.split_once(": ") {
            // The text is also a MAC address. No socket has this name in the plugin's folder.
            Some((path, "string")) => (path, Some(json!("02:00:00:00:00:01"))),
            Some((path, "number")) => (path, Some(json!(80))),
            Some((path, _)) => {
                return Ok(self.decodes(path, Some(json!(true)))?
                    && !self.decodes(path.trim_end_matches("[]"), Some(json!(true)))?);
            }
            None => (claim.trim_end_matches(" is optional"), None),
        };
        Ok(self.decodes(path, right)? && !self.decodes(path, Some(json!(true)))?)
    }

    /// Whether the plugin can decode a configuration with this value at `path`, or without one.
    fn decodes(&self, path: &str, value: Option<Value>) -> Result<bool> {
        let mut config = config("missing");
        // A dot in a key, as in `cni.dev/attachments`, does not end it.
        let path = path.replace("cni.dev", "cni\0dev");
        let keys: Vec<_> = path.split('.').skip(1).map(|key| key.replace('\0', ".")).collect();
        put(&mut config, &keys, value);
        // Without a socket, STATUS would ask the agent of this host. An unknown command reads only the top of the configuration.
        // With `podNamespaces`, STATUS never fails.
        let status_fails = config.get("socket").is_some() && config.get("podNamespaces").is_none();
        let command = if status_fails { "STATUS" } else { "NO-SUCH-COMMAND" };
        Ok(self.error(command, config.to_string().as_bytes())? != DECODE)
    }

    /// Causes each kind of error once.
    fn errors(&self) -> Result<Vec<u64>> {
        let without_agent = config("missing").to_string();
        let network = json!({
            "id": "01".repeat(16), "name": "blue", "vni": "4097", "subnets": [], "labels": {}, "options": {},
            "effective_mtu": 1450, "endpoints": [], "services": [],
        });
        let without_underlay = json!({
            "version": "", "node": "01".repeat(16), "hostname": "n1", "ready": false, "waiting_for": [], "intent_version": 1,
            "nodes_alive": 1, "nodes_total": 1, "networks": 1, "endpoints_local": 0, "endpoints_total": 0, "failures": [], "drops": {},
        });
        Ok(vec![
            self.error("STATUS", br#"{"cniVersion": "0.0.1", "socket": "missing"}"#)?,
            self.error("NO-SUCH-COMMAND", without_agent.as_bytes())?,
            self.error("STATUS", b"\xff")?,
            self.error("STATUS", b"{")?,
            self.error("STATUS", br#"{"cniVersion": "1.1.0", "socket": "missing"}"#)?,
            self.error("GC", without_agent.as_bytes())?,
            self.error("STATUS", without_agent.as_bytes())?,
            self.error("STATUS", &self.with_agent("disconnected", vec![without_underlay, network])?)?,
            self.error("GC", &self.with_agent("confused", vec![json!("no list")])?)?,
        ])
    }

    /// Returns the configuration for an agent that sends these responses.
    fn with_agent(&self, socket: &str, responses: Vec<Value>) -> Result<Vec<u8>> {
        let listener = UnixListener::bind(self.folder.path().join(socket))?;
        thread::spawn(move || {
            for (response, stream) in responses.into_iter().zip(listener.incoming().flatten()) {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                write!(&stream, "HTTP/1.0 200 OK\r\n\r\n{response}")
                    .expect("the plugin waits for the response");
            }
        });
        Ok(config(socket).to_string().into_bytes())
    }

    /// Runs a command that fails, and returns the code of its error.
    fn error(&self, command: &str, input: &[u8]) -> Result<u64> {
        let mut plugin = Command::new(&self.program);
        plugin.arg0("overlay-cni").env_clear().env("CNI_COMMAND", command).current_dir(&self.folder);
        let mut plugin = plugin.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        plugin.stdin.take().context("no stdin")?.write_all(input)?;
        let answer: Value = serde_json::from_slice(&plugin.wait_with_output()?.stdout)?;
        answer["code"].as_u64().with_context(|| format!("{command} has answered {answer}"))
    }
}

fn config(socket: &str) -> Value {
    json!({"cniVersion": "1.1.0", "name": "blue", "socket": socket})
}

/// Sets or removes the value below `keys`, and makes the objects and lists on the way.
fn put(object: &mut Value, keys: &[String], mut value: Option<Value>) {
    let [key, below @ ..] = keys else { return };
    let (name, is_list) = key.strip_suffix("[]").map_or((key.as_str(), false), |name| (name, true));
    if let Some(next) = below.first() {
        let others = REQUIRED
            .iter()
            .filter(|(list, spellings, _)| name.ends_with(list) && !spellings.contains(&next.as_str()));
        let mut inner: Value = others
            .map(|(_, spellings, value)| (spellings[0], value.parse::<Value>().expect("JSON")))
            .collect();
        put(&mut inner, below, value);
        value = Some(inner);
    }
    match value {
        Some(value) => object[name] = if is_list { json!([value]) } else { value },
        None => drop(object.as_object_mut().and_then(|object| object.remove(name))),
    }
}
