//! What an agent knows about itself at any moment, without looking at its host, and which of that is a symptom. The findings,
//! the node's readiness and the fields of `status` are all made of this one observation.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::model::Seconds;
use overlay_api::text::Hinted;
use overlay_api::{FailedAction, FirewallProblem, IgnoredLabels};

use super::absent::ADDRESS_CHANGED;
use super::kinds::FindingKind;
use super::majority::{LOST_MAJORITY_HINT, LOST_MANAGERS_HINT, NO_AGREEMENT_HINT};
use super::stale::outdated_policies;
use super::symptoms::{shown_by, symptom};
use crate::cluster::facts::Symptom;
use crate::cluster::intent::FORK_HINT;
use crate::policies::Lag;

/// What an agent knows about itself. The default is a healthy member.
#[derive(Debug, Clone, Default)]
pub struct AgentObservation {
    /// Whether the host has joined no cluster.
    pub is_in_no_cluster: bool,
    /// Why the host is not the node whose state it has: it lacks the node's address, or is a clone.
    pub not_the_node: Option<Hinted>,
    /// Why the managers reject the node.
    pub excluded: Option<Hinted>,
    /// Why no underlay device was found.
    pub underlay_error: Option<String>,
    /// The node's certificate.
    pub certificate: Option<Certificate>,
    /// Why the certificate could not be renewed.
    pub renewal_error: Option<String>,
    /// Why the node's manager role does not run.
    pub manager_error: Option<String>,
    /// Whether changes can be made, and reach the node.
    pub managers: ManagerContact,
    /// What shows that this manager, or the node's, lacks changes that members have applied.
    pub fork: Option<String>,
    /// Whether that keeps the node from making or receiving changes.
    pub is_stopped_by_fork: bool,
    /// The new managers that other members name, each with the reason why the node cannot follow it.
    pub unreached_managers: Vec<String>,
    /// Why the managers have not accepted the node's new address.
    pub address_refusal: Option<String>,
    /// What shows that the node has missed a change of the policies.
    pub lag: Option<Lag>,
    /// The changes to the kernel that fail.
    pub failures: Vec<FailedAction>,
    /// Whether the cluster has a tunnel, and this node no working device for it.
    pub lacks_tunnel: bool,
    /// Whether the host's Docker does not answer.
    pub is_docker_down: bool,
    /// The rules of the host's firewall that drop packets of endpoints.
    pub firewall: Vec<FirewallProblem>,
    /// The containers whose service is not as their labels declare it.
    pub ignored_labels: Vec<IgnoredLabels>,
    /// The containers whose image has a say in their service, each with the keys of those labels.
    pub image_labels: BTreeMap<String, String>,
    /// What the last recovery has not brought back, as texts for users.
    pub unrecovered: Vec<String>,
}

/// A node's certificate.
#[derive(Debug, Clone, Copy)]
pub struct Certificate {
    /// The time until its end.
    pub left: Duration,
    /// How long the cluster's certificates last.
    pub lifetime: Duration,
}

/// What a node knows of the managers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ManagerContact {
    /// It follows a manager, which has a majority.
    #[default]
    Works,
    /// It has neither reached a manager yet, nor failed to.
    NoneYet,
    /// It follows a manager that does not know yet whether it has a majority.
    MajorityUnknown,
    /// It cannot reach the manager at this address, for this reason.
    Unreachable(SocketAddr, String),
    /// The manager that it has followed last had no majority, for this reason, and gossip confirms the loss.
    NoMajority(String),
    /// As `NoMajority`, but gossip does not confirm the loss. The other managers may work.
    NoAgreement(String),
}

impl AgentObservation {
    /// Returns the agent's symptoms, including those that another one hides.
    pub(super) fn symptoms(&self) -> impl Iterator<Item = Symptom> {
        let single = [
            self.membership(),
            self.manager_role(),
            self.certificate(),
            self.fork(),
            self.replaced_managers(),
            self.address(),
            self.managers(),
            outdated_policies(self.lag.as_ref()),
            self.kernel(),
            self.labels(),
            self.image_labels(),
            self.recovery(),
        ];
        single.into_iter().flatten().chain(self.firewall())
    }

    fn membership(&self) -> Option<Symptom> {
        let in_no_cluster = self.is_in_no_cluster.then(|| {
            Hinted::new(
                "the agent is in no cluster",
                "run `overlayctl cluster init` or `overlayctl cluster join`",
            )
        });
        let no_underlay = self.underlay_error.as_ref().map(|cause| {
            Hinted::new(
                format!("there is no underlay: {cause}"),
                "check the host's addresses with `ip address`",
            )
        });
        let causes = [&in_no_cluster, &self.not_the_node, &self.excluded, &no_underlay];
        let Hinted { cause, hint, .. } = causes.into_iter().flatten().next()?;
        Some(symptom(FindingKind::NotMember, [cause, "containers here reach no other host", hint]))
    }

    fn fork(&self) -> Option<Symptom> {
        let texts = [
            "the cluster's history has forked: a manager is behind its members",
            "those members keep what they have, and take no changes from that manager",
            FORK_HINT,
        ];
        shown_by(self.fork.clone(), symptom(FindingKind::ManagerBehind, texts))
    }

    fn replaced_managers(&self) -> Option<Symptom> {
        let texts = [
            "the managers were replaced while the node was away, and the new ones cannot be reached",
            "changes do not arrive, and the node may lack the current key for gossip",
            "let the node reach one of these addresses over TCP; it then follows by itself",
        ];
        shown_by(self.unreached_managers.clone(), symptom(FindingKind::ManagersReplaced, texts))
    }

    fn address(&self) -> Option<Symptom> {
        shown_by(self.address_refusal.clone(), symptom(FindingKind::AddressChanged, ADDRESS_CHANGED))
    }

    fn manager_role(&self) -> Option<Symptom> {
        let texts = [
            "the manager role does not run",
            "the cluster has one manager less",
            "fix the cause; the agent tries again every few seconds",
        ];
        shown_by(self.manager_error.clone(), symptom(FindingKind::ManagerStopped, texts))
    }

    /// Returns the symptom of a certificate that expires soon, or has expired. Renewal is due in the second half of its life.
    fn certificate(&self) -> Option<Symptom> {
        let Certificate { left, lifetime } = self.certificate?;
        let text = if left.is_zero() {
            "the node's certificate has expired"
        } else if left < lifetime / 10 || self.renewal_error.is_some() && left < lifetime / 2 {
            "the node's certificate expires soon"
        } else {
            return None;
        };
        let hint = if left.is_zero() {
            "check the clock, and start most managers: a member then gets a new certificate by itself; a node that they do not \
             list must leave and join again"
        } else {
            "check the clock, and let the node reach a manager"
        };
        let texts = [text, "without a certificate, the other nodes refuse this one", hint];
        let kind = FindingKind::CertificateExpires;
        let seconds = left.as_secs().try_into().unwrap_or(u32::MAX);
        shown_by(
            [format!("it has {} left", Seconds(seconds))].into_iter().chain(self.renewal_error.clone()),
            Symptom { severity: kind.severity_unless(!left.is_zero()), ..symptom(kind, texts) },
        )
    }

    fn managers(&self) -> Option<Symptom> {
        match &self.managers {
            ManagerContact::NoMajority(cause) => {
                let texts = [
                    "no majority of the managers answers",
                    "the cluster cannot be changed",
                    LOST_MAJORITY_HINT,
                ];
                shown_by([cause.clone()], symptom(FindingKind::NoMajority, texts))
            }
            ManagerContact::NoAgreement(cause) => {
                let texts = [
                    "a manager gets no agreement from a majority",
                    "changes through that manager fail",
                    NO_AGREEMENT_HINT,
                ];
                shown_by([cause.clone()], symptom(FindingKind::NoMajority, texts))
            }
            ManagerContact::Unreachable(addr, cause) => {
                let hint = format!(
                    "check that a manager's agent runs, and that its port is open; if all managers were replaced, name a new one in the \
                     setting `join_managers`, and restart the agent; {LOST_MANAGERS_HINT}"
                );
                let texts =
                    ["no manager can be followed", "changes to networks and services do not arrive", &hint];
                shown_by([format!("{addr}: {cause}")], symptom(FindingKind::NoManager, texts))
            }
            ManagerContact::Works | ManagerContact::NoneYet | ManagerContact::MajorityUnknown => None,
        }
    }

    fn kernel(&self) -> Option<Symptom> {
        let failed =
            self.failures.iter().map(|failure| format!("cannot {}: {}", failure.action, failure.cause));
        if !self.lacks_tunnel {
            return kernel_differs(failed);
        }
        let texts = [
            "the tunnel's WireGuard device does not work",
            "once the cluster encrypts, containers there reach no other host",
            "fix the cause; if the host uses wireguard-go, start that",
        ];
        shown_by(failed, symptom(FindingKind::TunnelMissing, texts))
    }

    fn firewall(&self) -> impl Iterator<Item = Symptom> {
        self.firewall.iter().filter_map(|FirewallProblem { cause, hint }| {
            let texts = ["the host's firewall drops packets of containers", "all containers there", hint];
            shown_by([cause.clone()], symptom(FindingKind::FirewallBlocks, texts))
        })
    }

    fn labels(&self) -> Option<Symptom> {
        let texts = [
            "the service of a container is not as its labels say",
            "the clients of the ports in the labels",
            "correct the labels, or the service",
        ];
        let endpoints = self.ignored_labels.iter().map(|ignored| ignored.container.clone()).collect();
        let evidence =
            self.ignored_labels.iter().map(|ignored| format!("{}: {}", ignored.container, ignored.cause));
        shown_by(evidence, Symptom { endpoints, ..symptom(FindingKind::LabelsIgnored, texts) })
    }

    fn image_labels(&self) -> Option<Symptom> {
        let texts = [
            "the labels of an image declare a service",
            "whoever makes an image can open ports on all hosts, and take the clients of a service",
            "run `overlayctl cluster update --image-labels ignore`, or `use` if you trust your images; the label \
             overlay.image-labels decides the same for one container",
        ];
        let endpoints = self.image_labels.keys().cloned().collect();
        let evidence =
            self.image_labels.iter().map(|(name, keys)| format!("{name} has {keys} from its image"));
        shown_by(evidence, Symptom { endpoints, ..symptom(FindingKind::ImageLabelsUsed, texts) })
    }

    fn recovery(&self) -> Option<Symptom> {
        let texts = [
            "the last recovery has not brought everything back",
            "the networks, services and nodes that the evidence names",
            "start the nodes that are away, or remove those that are lost for good; create the services again, and move containers to other networks",
        ];
        let evidence = self.unrecovered.iter().map(|what| format!("Not recovered: {what}"));
        shown_by(evidence, symptom(FindingKind::NotRecovered, texts))
    }
}

/// The symptom of a kernel that is not as it should be, if there is evidence of that.
pub(super) fn kernel_differs(evidence: impl IntoIterator<Item = String>) -> Option<Symptom> {
    let texts = [
        "the kernel does not hold what it should",
        "the containers and services that the evidence names",
        "run `overlayctl doctor --repair`; if a change keeps failing, fix its cause",
    ];
    shown_by(evidence, symptom(FindingKind::KernelDiffers, texts))
}
