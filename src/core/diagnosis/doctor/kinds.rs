//! The kinds of findings, each declared once. `docs/reference/findings.md` is made of this table.
//!
//! Reports and findings carry a kind's code as text, so that a node shows the kinds of newer nodes, too. A code never changes.

use overlay_api::model::Severity;
use overlay_api::{Finding, Place};

/// What a kind of finding is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The path between nodes.
    Path,
    /// A node.
    Node,
    /// The managers. Each node notices such a fault by itself, so no node announces it.
    Managers,
    /// A service.
    Service,
    /// A container.
    Container,
    /// A network.
    Network,
    /// What clients experience. It becomes a part of any finding that explains it.
    Harm,
}

/// All that is fixed about a kind of finding.
#[derive(Debug, Clone, Copy)]
pub struct KindDeclaration {
    /// The name that users and programs see.
    pub code: &'static str,
    /// What it is about.
    pub subject: Subject,
    /// How bad it is, unless it is mild.
    pub severity: Severity,
    /// What it means, in Markdown.
    pub meaning: &'static str,
    /// When an error of this kind is only a warning.
    pub mild_if: Option<&'static str>,
    /// The kinds that it causes on the same node or path, and that are not shown beside it.
    pub hides: &'static [FindingKind],
    /// The kinds that can cause it, on its own nodes or on a manager. It then becomes a part of that finding.
    pub follows_from: &'static [FindingKind],
}

macro_rules! kinds {
    ($($subject:ident {$(
        $name:ident = $code:literal, $severity:ident, $meaning:literal
            $(, mild if $mild:literal)? $(, hides [$($hidden:ident),+])? $(, follows from $causes:ident)?;
    )+})+) => {
        /// A kind of finding that this version knows.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum FindingKind {
            $($(#[doc = $meaning] $name,)+)+
        }

        impl FindingKind {
            /// All kinds, by subject.
            pub const ALL: &[Self] = &[$($(Self::$name,)+)+];

            /// The kind's row of the table.
            pub fn declaration(self) -> KindDeclaration {
                match self {$($(
                    Self::$name => KindDeclaration {
                        code: $code,
                        subject: Subject::$subject,
                        severity: Severity::$severity,
                        meaning: $meaning,
                        mild_if: kinds!(@or None $(, Some($mild))?),
                        hides: &[$($(Self::$hidden),+)?],
                        follows_from: kinds!(@or &[] $(, $causes)?),
                    },
                )+)+}
            }
        }
    };
    (@or $default:expr) => { $default };
    (@or $default:expr, $value:expr) => { $value };
}

/// The faults that keep a node from the managers, or the managers from each other.
const SEPARATING: &[FindingKind] = &[
    FindingKind::NodeDown,
    FindingKind::NodeCutOff,
    FindingKind::AgentAway,
    FindingKind::AgentFrozen,
    FindingKind::PathBlocked,
    FindingKind::WrongNeighbour,
    FindingKind::ApiPortBlocked,
    FindingKind::CertificateRefused,
    FindingKind::DiskFull,
    FindingKind::DiskReadOnly,
    FindingKind::ManagerStopped,
];

kinds! {
    Path {
        PathBlocked = "path_blocked", Error, "No port passes between two nodes, although both run.",
            hides [
                DataPortBlocked, TunnelBlocked, GossipPortBlocked, ApiPortBlocked, PacketLoss, SmallMtu, WrongClock,
                CertificateRefused
            ];
        DataPortBlocked = "data_port_blocked", Error, "The data port, UDP 4789, does not pass.", hides [PacketLoss];
        TunnelBlocked = "tunnel_blocked", Error, "In an encrypted cluster, the tunnel carries no packets.", hides [PacketLoss];
        NatBetweenNodes = "nat_between_nodes", Error, "Two workers behind NAT cannot meet.";
        GossipPortBlocked = "gossip_port_blocked", Error, "The gossip port, UDP and TCP 7946, does not pass.",
            mild if "the nodes reach the others well";
        ApiPortBlocked = "api_port_blocked", Error, "The port of the API between nodes, TCP 2377, does not pass.",
            mild if "only the ports of workers are blocked";
        // Loss makes any other probe fail now and then.
        PacketLoss = "packet_loss", Error, "3 % or more of 200 echoes get no reply, or a path has failed three times within a minute.",
            hides [GossipPortBlocked, ApiPortBlocked, SmallMtu];
        SmallMtu = "small_mtu", Warning,
            "A path carries smaller packets than the nodes' devices, or a device smaller ones than those of most nodes.";
        WrongClock = "wrong_clock", Warning, "The clocks of nodes differ by more than 5 seconds.";
        CertificateRefused = "certificate_refused", Error, "TLS fails between nodes, mostly because of a clock.";
    }
    Node {
        NodeDown = "node_down", Error, "A host does not answer.", mild if "the node is drained, or is ephemeral and has no data";
        NodeCutOff = "node_cut_off", Error, "The host that examines reaches no other host.";
        AgentAway = "agent_away", Error, "The host answers, and its agent does not run or is not heard.";
        AgentFrozen = "agent_frozen", Error, "The agent runs, but does not answer.";
        AgentTooOld = "agent_too_old", Error, "A member is older than 0.6.0, and holds most changes up.";
        NotMember = "not_member", Error, "The host has not joined, was removed, is a clone, or lacks its address.",
            hides [NoManager, NoMajority];
        NodeUnknown = "node_unknown", Error,
            "The managers may have lost the node's labels, so it meets no constraint until you [confirm it](../how-to/limit-nodes.md#confirm-an-unknown-node).",
            mild if "no network, service or floating IP has a constraint";
        AddressChanged = "address_changed", Error, "The node has a new address, and the managers still list its former one.",
            hides [PathBlocked, DataPortBlocked, TunnelBlocked, GossipPortBlocked, ApiPortBlocked, NodeCutOff];
        ManagerStopped = "manager_stopped", Error, "The node's manager role has failed.";
        DiskFull = "disk_full", Error, "The disk of the state directory is 95 % full, and has less than 100 MiB free.",
            mild if "at least 1 MiB is free", hides [ManagerStopped];
        DiskReadOnly = "disk_read_only", Error, "The disk of the state directory is read-only.", hides [ManagerStopped];
        CertificateExpires = "certificate_expires", Error, "The node's certificate is not renewed in time.",
            mild if "the certificate has not expired yet", hides [CertificateRefused];
        HostStalls = "host_stalls", Error,
            "For a fifth of the time, the host's programs all wait for memory, or the agent cannot run.",
            mild if "the agent runs in time", hides [ResolverSlow];
        ResolverDead = "resolver_dead", Error, "A resolver in the host's `resolv.conf` gives no reply.",
            mild if "another resolver replies";
        ResolverSlow = "resolver_slow", Error, "A resolver in the host's `resolv.conf` takes 2 seconds or more to reply.",
            mild if "an earlier resolver replies in time";
        LookupsFail = "lookups_fail", Error,
            "The host's resolvers fail, refuse, delay or leave unanswered at least three and a tenth of the names that containers ask for, or cannot deliver a long answer.",
            mild if "many names fail, but only in one or two domains that fail as a whole";
        TableFull = "table_full", Error,
            "The kernel's table of tracked connections is 95 % full, or the flow table forgets flows in use or refuses new ones.";
        NeighbourLimit = "neighbour_limit", Warning,
            "The nodes in the host's own subnet take 70 % of the neighbours that its kernel keeps (`gc_thresh3`).";
        EgressPortsExhausted = "egress_ports_exhausted", Error,
            "Containers' connections to one server outside use 90 % of the source ports of a floating IP or of the host.",
            mild if "fewer than 97 % are in use";
        KernelDiffers = "kernel_differs", Error,
            "A change to the kernel fails, for example because a map is full, or somebody has changed a table.";
        TunnelMissing = "tunnel_missing", Error,
            "The cluster encrypts, and the node's WireGuard device cannot be made or configured.",
            hides [KernelDiffers, PathBlocked, DataPortBlocked, TunnelBlocked, NatBetweenNodes];
        ClearText = "clear_text", Error,
            "A node has a public address, the cluster does not encrypt, and no operator has [chosen](../how-to/encrypt.md#public-addresses) that.";
        AddressConflict = "address_conflict", Error, "Two machines answer for a node's address.",
            hides [
                PathBlocked, DataPortBlocked, TunnelBlocked, GossipPortBlocked, ApiPortBlocked, PacketLoss, NodeDown,
                NodeCutOff, AgentAway, NoWayOut
            ];
        WrongNeighbour = "wrong_neighbour", Error,
            "The host has a permanent neighbour entry for a node or a router, and another MAC address answers.",
            hides [
                PathBlocked, DataPortBlocked, TunnelBlocked, NatBetweenNodes, GossipPortBlocked, ApiPortBlocked, PacketLoss,
                NodeDown, NodeCutOff, AgentAway
            ];
        ForeignProgram = "foreign_program", Error,
            "Packets do not pass, and a BPF program of other software gets them before Overlay's.",
            hides [DataPortBlocked, TunnelBlocked];
        CalicoTakesAddress = "calico_takes_address", Warning,
            "Calico takes the newest interface's address for the node's, and the node is behind NAT or has an exposed network.";
        NoWayOut = "no_way_out", Error, "The host has lost its default route, or its router does not answer.",
            mild if "only IPv6 is affected";
        RepairRepeats = "repair_repeats", Error,
            "The agent has had to put the same thing back four times in five minutes: a setting, a rule, a program, a device or a mount.",
            hides [PacketLoss];
        FirewallBlocks = "firewall_blocks", Warning, "The host's firewall drops packets of containers.";
        PortsClosed = "ports_closed", Warning, "The host has not joined yet, and its firewall closes ports that other nodes need.";
        DockerDown = "docker_down", Error, "The host's Docker has not answered for 5 seconds.";
        DockerDriverAway = "docker_driver_away", Error, "Docker's network driver does not answer.";
        DockerIncomplete = "docker_incomplete", Warning, "Docker lacks some of the cluster's networks.";
        PoliciesOutdated = "policies_outdated", Warning,
            "The node follows no manager, and another node has newer [policies](policies.md#nodes-that-miss-a-change).";
        NotRecovered = "not_recovered", Warning,
            "The last recovery has not brought back a network, a service, or what only an absent node knows.";
    }
    Managers {
        ManagerBehind = "manager_behind", Error,
            "A manager lacks changes that members have applied, because [its disk went back](../how-to/recover.md#after-a-snapshot). It comes before all other findings.",
            hides [NoManager, NoMajority, PoliciesOutdated, GossipPortBlocked, AgentAway, EndpointRejected];
        ManagersReplaced = "managers_replaced", Error,
            "The managers were replaced while a node was away, and it cannot reach the new ones.",
            hides [NoManager, NoMajority, GossipPortBlocked, CertificateRefused];
        NoMajority = "no_majority", Error, "No majority of the managers answers, so the cluster cannot be changed.",
            follows from SEPARATING;
        NoManager = "no_manager", Error, "A node follows no manager, so changes do not reach it.", follows from SEPARATING;
    }
    Service {
        ServiceDown = "service_down", Error,
            "No container serves of a service that [should run](compose-commands.md#what-should-run). Only `manager_behind` comes before it.";
        ReplicasMissing = "replicas_missing", Warning, "A service of a project runs fewer containers than were deployed, spares included.";
        ReplicasSurplus = "replicas_surplus", Warning,
            "A service of a project runs more containers than were deployed, as after the return of a host that was left out.";
        ReleasesMixed = "releases_mixed", Warning, "A service of a project runs several releases, because a deployment has stopped half way.";
        BackendWrongAddress = "backend_wrong_address", Error,
            "A backend's program listens only at an address that clients do not reach, such as loopback.";
        BackendWrongPort = "backend_wrong_port", Error, "A backend's program listens on another port than the target.";
        BackendUnhealthy = "backend_unhealthy", Error,
            "A backend that is not drained fails its checks for another reason, or nothing listens on its port.";
        ClientsShutOut = "clients_shut_out", Warning,
            "`--allow-from`, or for TCP a policy, keeps dropping the clients of a published port. No node has served one within an hour, or since the rule changed. Only `doctor` looks for this.";
        PublishedInternally = "published_internally", Error,
            "A service publishes a port, and its backend has no route to the clients, because its network is internal.";
        AddressUnannounced = "address_unannounced", Error, "No node announces a floating IP.";
        AddressImpaired = "address_impaired", Error,
            "A floating IP is on a node that is drained, or that lacks its link, its way out, a backend for a port with `mode=host`, or a working hook.",
            mild if "the node has its link and its route for IPv4";
        AddressWithoutStandby = "address_without_standby", Warning,
            "No other node could take over a floating IP, and do all that its holder does.";
        AddressContested = "address_contested", Error, "A machine outside the cluster answers for a floating IP.";
        VrrpDenied = "vrrp_denied", Error,
            "A policy denies the [VRRP advertisements](../how-to/multicast.md#with-policies) between backends that share an address.";
        PortHeld = "port_held", Warning, "A process of a host listens on a published port, or a NAT rule translates it, as for a `hostPort` or a NodePort.";
        PortShut = "port_shut", Warning, "A node's firewall drops all clients of a published port.";
        PortWillClose = "port_will_close", Error,
            "A published port bypasses a node's firewall, which will close it to all or most clients when the cluster rises to level 8.";
        DockerUserBypassed = "docker_user_bypassed", Error,
            "The chain `DOCKER-USER` restricts a published port, but does not see its clients.";
        LabelsIgnored = "labels_ignored", Warning, "A service is not as a container's labels say, or the label of an option has a wrong value.";
        ImageLabelsUsed = "image_labels_used", Warning,
            "The labels of a container's image declare its service, in a cluster that nobody has told to allow that.";
    }
    Container {
        InterfaceDown = "interface_down", Error, "The container's interface is down.";
        InterfaceChanged = "interface_changed", Error, "The container's interface has lost an address or a route, or has another MAC address.",
            mild if "only the default route is missing";
        ContainerRoute = "container_route", Warning, "A route in the container leads a part of its network's subnet elsewhere.";
        ContainerMtu = "container_mtu", Warning, "The container's interface has a higher MTU than its network.";
        InterfaceUnguarded = "interface_unguarded", Warning,
            "A container that a policy selects has an interface of macvlan or ipvlan. An enforced policy closes that.";
        AddressReused = "address_reused", Warning,
            "A container has an address under which a node that enforces policies [may still know another one](policies.md#nodes-that-miss-a-change).";
        EgressMissing = "egress_missing", Error, "A container is to leave from a floating IP that does not exist.";
        PacketsDropped = "packets_dropped", Error,
            "A container keeps sending packets that are [dropped](drop-reasons.md), such as from an address that is not its own.",
            mild if "the packets are too big, too many, invalid, or for a port or protocol that is not served";
        BandwidthExhausted = "bandwidth_exhausted", Warning,
            "A container is at its [bandwidth limit](../how-to/policies.md#limit-bandwidth), and its connections stall or fail. The finding has the severity of that harm.";
        MulticastOff = "multicast_off", Warning,
            "A container keeps sending broadcasts or multicasts in a network without [`--multicast`](../how-to/multicast.md).";
        MulticastLimit = "multicast_limit", Warning, "Broadcasts or multicasts exceed a [limit](../how-to/multicast.md#limits).";
        ContainersUnexamined = "containers_unexamined", Warning, "A node had no time to look into some of its containers, or could not read their sockets and counters.";
        NamespaceMissing = "namespace_missing", Warning, "An endpoint waits for its network namespace.";
        EndpointRejected = "endpoint_rejected", Error,
            "An endpoint has an address that is reserved or not granted to its node, so the other nodes ignore it.",
            hides [EndpointUngranted];
        EndpointEvicted = "endpoint_evicted", Error,
            "A container or an exposed network has lost its address while its ephemeral worker was removed.";
        EndpointUngranted = "endpoint_ungranted", Warning,
            "The node that examines ignores an endpoint, because it knows no grant of the endpoint's address to its node.";
        ConstraintUnmet = "constraint_unmet", Error,
            "The container's node does not meet a constraint of its network or service, so the nodes ignore the container.",
            mild if "the constraint is that of a service which has other backends";
        NameShared = "name_shared", Warning, "An endpoint's name also leads to other endpoints of its network.";
        DataSplit = "data_split", Warning,
            "The containers of one Compose service run on several hosts, and each writes to a [volume of its own](labels.md#data-on-several-hosts).";
        ContainerOutdated = "container_outdated", Warning,
            "The container's host was away while a [newer release](labels.md#outdated-containers) was deployed. It gets clients only if no current container serves.";
        SpareStandsIn = "spare_stands_in", Warning, "A [spare](../how-to/compose.md#survive-a-hosts-failure) runs in place of the containers of another host.";
        SpareUnusable = "spare_unusable", Warning,
            "A [spare](../how-to/compose.md#survive-a-hosts-failure) was removed, fails, or is on a host that could not start it. Its service may not survive its host.";
        LabelsTooLarge = "labels_too_large", Warning,
            "The container's labels are too large to travel between the nodes, so proxies do not get the container.";
    }
    Network {
        SubnetExhausted = "subnet_exhausted", Error, "A subnet has no free address.",
            mild if "running containers do not have all of the addresses";
        RouteOverlap = "route_overlap", Error,
            "A route of a host leads addresses of a network elsewhere. Clients there get no reply, or the host misses an exposed network.",
            mild if "no such client has asked, and the host misses no container";
        SubnetOverlap = "subnet_overlap", Warning, "A device of a host, such as a bridge of Docker, has a part of a network's subnet.";
    }
    Harm {
        ClientsUnanswered = "clients_unanswered", Error,
            "Connections arrive in a container, which leaves them unanswered or refuses them. A backend is ejected for that while its siblings fare better.";
        ConnectionsFail = "connections_fail", Error, "A container's connections to another one, or to a virtual address, fail.";
        ConnectionsUnsent = "connections_unsent", Error,
            "A container's connections do not leave it: its firewall or its VPN swallows them, or it has no ports left.";
        PublishedPortFails = "published_port_fails", Error, "Clients of a published port get no answer, or find no backend.";
        OutsideUnanswered = "outside_unanswered", Error, "A container's connections to the host or the outside fail.",
            mild if "other addresses there answer, or the server refuses them";
        RequestsUnanswered = "requests_unanswered", Error,
            "A container's program does not accept its clients, stops reading, answers them too late or never, or ends their connections without a byte.",
            mild if "the program may be busy or resets only some connections, or its clients may be giving up a long poll";
        LargePacketsLost = "large_packets_lost", Error,
            "Connections stall because full-size packets are lost without an ICMP error, while small ones pass.",
            mild if "one connection stalls, or clients of a server outside wait without giving up";
        ConnectionsStall = "connections_stall", Error,
            "The data of open connections does not arrive or is rejected, although the other end is there.",
            mild if "one connection stalls, most clients outside are served, or a server outside may hang";
        KernelDrops = "kernel_drops", Error,
            "The kernel [keeps dropping](../../src/core/diagnosis/README.md#the-kernels-counters) 2 % of the packets of a container or a host, as when a socket's buffer overflows.",
            mild if "the container is not a backend of a service, or the packets are outgoing";
    }
}

impl FindingKind {
    /// The kind with this code, if this version knows it.
    pub fn of(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.is(code))
    }

    /// The name that users and programs see.
    pub fn code(self) -> &'static str {
        self.declaration().code
    }

    /// Whether `code` names this kind.
    pub fn is(self, code: &str) -> bool {
        self.code() == code
    }

    /// How bad a fault of this kind is, unless it is mild.
    pub fn severity(self) -> Severity {
        self.declaration().severity
    }

    /// How bad a fault of a kind with [`KindDeclaration::mild_if`] is.
    pub(super) fn severity_unless(self, is_mild: bool) -> Severity {
        debug_assert!(!is_mild || self.declaration().mild_if.is_some(), "{self:?} is never mild");
        if is_mild { Severity::Warning } else { self.severity() }
    }

    /// A finding of this kind at a place, without texts or time.
    pub fn finding(self, place: Place) -> Finding {
        let kind = self.code().to_owned();
        let severity = self.severity();
        Finding {
            kind,
            severity,
            place,
            summary: String::new(),
            evidence: Vec::new(),
            seconds: None,
            affected: String::new(),
            hint: String::new(),
        }
    }

    /// Whether `effect` is not shown beside this kind.
    pub fn hides(self, effect: Self) -> bool {
        self.declaration().hides.contains(&effect)
    }
}

/// [`FindingKind::hides`] for codes. An unknown kind hides nothing, and nothing hides it.
pub(super) fn hides(cause: &str, effect: &str) -> bool {
    FindingKind::of(cause).is_some_and(|cause| cause.declaration().hides.iter().any(|it| it.is(effect)))
}

/// The kinds of which a finding with this code can become a part.
pub(super) fn causes_of(code: &str) -> &'static [FindingKind] {
    FindingKind::of(code).map_or(&[], |kind| kind.declaration().follows_from)
}

/// Whether each node notices a fault with this code by itself. A thousand announcements of it would only be a storm.
pub(super) fn concerns_all_nodes(code: &str) -> bool {
    FindingKind::of(code).is_some_and(|kind| kind.declaration().subject == Subject::Managers)
}

/// Whether this code stands for harm that clients have seen, and not for a cause.
pub(super) fn is_harm(code: &str) -> bool {
    FindingKind::of(code).is_some_and(|kind| kind.declaration().subject == Subject::Harm)
}

/// Whether only a look into a container's sockets shows harm with this code.
pub(super) fn is_stall(code: &str) -> bool {
    use FindingKind::*;
    matches!(FindingKind::of(code), Some(RequestsUnanswered | LargePacketsLost | ConnectionsStall))
}

/// Whether a fault with this code can make connections fail.
pub(super) fn costs_connections(code: &str) -> bool {
    use FindingKind::*;
    matches!(
        FindingKind::of(code),
        Some(
            PathBlocked
                | DataPortBlocked
                | TunnelBlocked
                | NatBetweenNodes
                | PacketLoss
                | NodeDown
                | NodeCutOff
                | TableFull
                | EgressPortsExhausted
                | KernelDiffers
                | TunnelMissing
                | AddressConflict
                | WrongNeighbour
                | ForeignProgram
                | NoWayOut
                | RepairRepeats
                | FirewallBlocks
                | BackendWrongAddress
                | BackendWrongPort
                | BackendUnhealthy
                | PublishedInternally
                | ContainerRoute
                | ContainerMtu
                | InterfaceDown
                | InterfaceChanged
                | EndpointRejected
                | ConstraintUnmet
                | BandwidthExhausted
                | ClientsUnanswered
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_is_a_label_that_names_one_kind() {
        for kind in FindingKind::ALL {
            let KindDeclaration { code, severity, meaning, mild_if, .. } = kind.declaration();
            assert_eq!(FindingKind::of(code), Some(*kind));
            assert!(code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{code}");
            assert!(meaning.ends_with('.') && (mild_if.is_none() || severity == Severity::Error), "{code}");
        }
    }

    /// Kinds that hide each other would leave no finding at all.
    #[test]
    fn no_kind_hides_itself_through_others() {
        for kind in FindingKind::ALL {
            let mut hidden = kind.declaration().hides.to_vec();
            for _ in FindingKind::ALL {
                assert!(!hidden.contains(kind), "{kind:?}");
                let is_next = |next: &FindingKind| hidden.iter().any(|it| it.hides(*next));
                hidden = FindingKind::ALL.iter().copied().filter(is_next).collect();
            }
        }
    }
}
