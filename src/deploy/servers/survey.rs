//! What is known of a server.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_api::model::NodeId;
use overlay_api::text::Hinted;
use overlay_api::{EncryptionState, NodeRow};
use overlay_core::cluster::underlay::HeldAddress;
use overlay_core::config::{Config, Destination};
use serde::Deserialize;

use crate::words::overlayctl_on;

/// The script whose output [`Survey::parse`] reads.
pub const SURVEY_SCRIPT: &str = include_str!("survey.sh");

/// A server that has been surveyed.
#[derive(Debug, Clone)]
pub struct Server {
    /// How this machine logs in there, unless the server is this machine.
    pub login: Option<Destination>,
    /// The addresses to which that login connects. With NAT, they are on no interface of the server.
    pub reached_at: Vec<IpAddr>,
    /// The source address of the server's route to the cluster, if it has one.
    pub source: Option<IpAddr>,
    /// What the server has answered.
    pub survey: Survey,
}

impl Server {
    /// The start of a command that reaches the server's agent from this machine.
    pub(super) fn overlayctl(&self) -> String {
        overlayctl_on(self.login.as_ref())
    }

    /// Names the server in a reason for which nothing is changed.
    pub(super) fn refusal(&self, error: Hinted) -> Hinted {
        let login = self.login.as_ref().map(|login| format!(" ({login})")).unwrap_or_default();
        Hinted::new(format!("{}{login}: {}", self.survey.hostname(), error.cause), error.hint)
    }
}

/// The answers of a server.
#[derive(Debug, Clone)]
pub struct Survey {
    lines: BTreeMap<String, Vec<String>>,
    /// The status of the agent, if it runs and answers.
    pub(super) agent: Option<AgentStatus>,
}

/// The fields that the status of each release has, or whose absence is an answer.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct AgentStatus {
    node: Option<NodeId>,
    hostname: String,
    #[serde(default)]
    pub(super) encryption: EncryptionState,
}

impl Survey {
    /// Reads the output of [`SURVEY_SCRIPT`]. The lines `user NAME` and `connection $SSH_CONNECTION` of the login come before it.
    ///
    /// # Errors
    /// The script has not run to its end, or an earlier run still changes the server.
    pub fn parse(output: &str) -> Result<Self, Hinted> {
        let mut lines = BTreeMap::<_, Vec<_>>::new();
        for line in output.lines() {
            let (key, value) = line.split_once(' ').unwrap_or((line, ""));
            lines.entry(key.to_owned()).or_default().push(value.to_owned());
        }
        let mut survey = Self { lines, agent: None };
        survey.agent = serde_json::from_str(&survey.text("status")).ok();
        if !survey.has("end") {
            return Err(Hinted::new("the server's answer is incomplete", "run the command again"));
        }
        if survey.has_failed("lock") {
            let hint = "look for a package manager that hangs, with `ps axf`";
            return Err(Hinted::new("a step of an earlier run has not ended", hint));
        }
        Ok(survey)
    }

    /// The name that the server has, or will have, as a node.
    pub fn hostname(&self) -> String {
        let of_agent = self.agent.as_ref().map(|agent| agent.hostname.clone());
        of_agent.or_else(|| self.settings().ok()?.hostname).unwrap_or_else(|| self.text("hostname"))
    }

    /// Whether an agent runs, and answers.
    pub fn has_agent(&self) -> bool {
        self.agent.is_some()
    }

    /// The server's id, if its agent answers and is in a cluster.
    pub fn node(&self) -> Option<NodeId> {
        self.agent.as_ref()?.node
    }

    /// Whether the server is this node. An upgrade must also reach a node whose agent does not start.
    pub fn is_node(&self, node: &NodeRow) -> bool {
        match &self.agent {
            Some(agent) => agent.node == Some(node.id),
            None => self.has("state") && self.hostname() == node.hostname,
        }
    }

    /// The user of the login, unless that is root.
    pub(super) fn user(&self) -> Option<&str> {
        self.words("user").next().filter(|user| *user != "root")
    }

    /// The server's end of the SSH connection.
    pub(super) fn login_address(&self) -> Option<IpAddr> {
        self.words("connection").nth(2)?.parse().ok()
    }

    /// Each address with its device.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&str, IpAddr)> {
        self.held_addresses().into_iter().map(|held| (held.device, held.net.addr()))
    }

    pub(super) fn held_addresses(&self) -> Vec<HeldAddress<&str>> {
        let held = self.lines("addresses").filter_map(|line| {
            let mut words = line.split_whitespace();
            let (device, address) = (words.nth(1)?, words.nth(1)?);
            // An address with a peer has no length.
            let net = address.parse().or_else(|_| address.parse::<IpAddr>().map(Into::into)).ok()?;
            let is_transient =
                address.contains(':') && words.any(|word| matches!(word, "temporary" | "deprecated"));
            Some(HeldAddress { device, net, is_transient })
        });
        held.collect()
    }

    pub(super) fn settings(&self) -> Result<Config, Hinted> {
        let refuse = |cause: String| {
            let hint = "fix the file, or use an overlayctl that is as new as the agent";
            Hinted::new(format!("cannot read /etc/overlay/overlayd.toml: {cause}"), hint)
        };
        if self.has_failed("settings") {
            return Err(refuse("it is no readable file".to_owned()));
        }
        Config::from_toml(&self.text("settings")).map_err(|error| refuse(error.to_string()))
    }

    /// Whether the distribution is this one, or derives from it.
    pub(super) fn is_like(&self, distribution: &str) -> bool {
        self.words("distribution").any(|word| word == distribution)
    }

    pub(super) fn has(&self, what: &str) -> bool {
        self.lines("has").any(|line| line == what)
    }

    pub(super) fn has_failed(&self, key: &str) -> bool {
        self.lines("failed").any(|line| line == key)
    }

    /// Refuses to go on without the answer that `command` gives.
    pub(super) fn require(&self, key: &str, command: &str) -> Result<(), Hinted> {
        if self.has_failed(key) {
            let hint = format!("run `{command}` there as root, and fix what it reports");
            return Err(Hinted::new(format!("`{command}` fails"), hint));
        }
        Ok(())
    }

    pub(super) fn lines(&self, key: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.lines.get(key).into_iter().flatten().map(String::as_str)
    }

    pub(super) fn words(&self, key: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.lines(key).flat_map(str::split_whitespace)
    }

    pub(super) fn text(&self, key: &str) -> String {
        Vec::from_iter(self.lines(key)).join("\n")
    }
}

/// The source address in the output of `ip route get`.
pub fn route_source(route: &str) -> Option<IpAddr> {
    route.split_whitespace().skip_while(|word| *word != "src").nth(1)?.parse().ok()
}

/// The numbers in a version, by which versions are ordered.
pub(super) fn numbers(version: &str) -> Vec<u64> {
    version.split(|letter: char| !letter.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}
