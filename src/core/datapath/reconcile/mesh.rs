//! Chooses the hook for the routing mesh. XDP runs before the kernel's own receive path and is faster, but only tc
//! works on every device, and some devices pay for XDP.

use std::time::Duration;

use super::links::Underlay;
use crate::cluster::intent::Encryption;
use crate::config::{Config, MeshHook};

/// Drivers that switch off their receive offloads for XDP. That costs other traffic more than published ports gain.
const SLOWED_DRIVERS: [&str; 1] = ["virtio_net"];

/// How long each node may attach or detach XDP, before it is another one's turn.
const TURN: Duration = Duration::from_secs(10);
/// The most turns in a round. On larger clusters, some nodes have the same one.
const MAX_TURNS: u64 = 60;

/// The hook at which the routing mesh runs, and the reason for the choice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Mesh {
    /// The mesh does not run, because no port is published or the underlay is unknown.
    #[default]
    Idle,
    /// The mesh runs in XDP. The tc program handles the packets that the XDP program passes on.
    Xdp {
        /// The reason, as text for users.
        why: String,
    },
    /// The mesh runs only in tc.
    Tc {
        /// The reason, as text for users.
        why: String,
    },
}

/// What is known about XDP on the underlay device.
#[derive(Debug, Clone, Copy, Default)]
pub struct XdpState<'a> {
    /// Whether the program is attached.
    pub attached: bool,
    /// What the device does that makes it unfit, if that is known.
    pub error: Option<&'a str>,
    /// Whether it is this node's turn to attach or detach it, see [`is_turn`].
    pub is_turn: bool,
    /// The cluster's encryption. XDP cannot send into the tunnel.
    pub encryption: Encryption,
}

impl XdpState<'_> {
    /// Whether the program is of no use any more, but waits for the node's turn to go.
    fn awaits_detaching(&self, config: &Config) -> bool {
        self.encryption.sends() && self.attached && !self.is_turn && config.mesh_hook == MeshHook::Auto
    }
}

impl Mesh {
    /// Chooses the hook.
    pub fn decide(config: &Config, published: bool, underlay: Option<&Underlay>, xdp: XdpState<'_>) -> Self {
        let Some(underlay) = underlay.filter(|_| published) else { return Self::Idle };
        let device = &underlay.device;
        let in_tc = |why: String| Self::Tc { why };
        if config.is_unpublished(device) {
            return in_tc(format!("{device} is one of unpublished_devices"));
        }
        if xdp.encryption.sends() {
            let why = "the cluster encrypts, and XDP cannot send into the tunnel";
            let later = "; it is detached within 10 minutes: many network cards restart for that, so the nodes take turns";
            return in_tc(format!("{why}{}", if xdp.awaits_detaching(config) { later } else { "" }));
        }
        // A change may be called off. So until the nodes send through the tunnel, no card restarts for it.
        if xdp.encryption.needs_tunnel() && !xdp.attached {
            return in_tc(
                "encryption is being turned on or off, and XDP cannot send into the tunnel".to_owned(),
            );
        }
        if underlay.is_vpn() {
            return in_tc(format!("{device} is a VPN, into which XDP cannot send"));
        }
        if underlay.ipsec {
            return in_tc("IPsec protects packets to other nodes, and XDP would bypass it".to_owned());
        }
        if underlay.has_vlans {
            // Network cards remove the tags before.
            return in_tc(format!(
                "XDP could not tell the packets of {device} from those of the VLANs on it"
            ));
        }
        match (config.mesh_hook, &underlay.kind, &underlay.driver) {
            (MeshHook::Tc, ..) => in_tc("mesh_hook is set to tc".to_owned()),
            (MeshHook::Xdp, ..) if let Some(error) = xdp.error => in_tc(format!("{device} {error}")),
            (MeshHook::Xdp, ..) => Self::Xdp { why: "mesh_hook is set to xdp".to_owned() },
            (MeshHook::Auto, Some(kind), _) => in_tc(format!(
                "{device} is a {kind} device, where native XDP would slow down other traffic more than it helps"
            )),
            (MeshHook::Auto, None, _) if !underlay.others.is_empty() => {
                in_tc(format!("{} leads to other nodes as well", underlay.others[0].device))
            }
            (MeshHook::Auto, None, Some(driver)) if SLOWED_DRIVERS.contains(&&**driver) => in_tc(format!(
                "the driver of {device}, {driver}, would slow down other traffic for native XDP"
            )),
            (MeshHook::Auto, None, _) => match xdp {
                XdpState { error: Some(error), .. } => {
                    in_tc(format!("{device} {error}"))
                }
                XdpState { attached: false, is_turn: false, .. } => in_tc(
                    "XDP follows within 10 minutes: many network cards restart for it, so the nodes take turns"
                        .to_owned(),
                ),
                _ => Self::Xdp { why: format!("{device} is a physical device") },
            },
        }
    }

    /// Whether an XDP program must be attached.
    pub const fn is_xdp(&self) -> bool {
        matches!(self, Self::Xdp { .. })
    }

    /// Whether an attached XDP program stays although the mesh does not need it.
    pub fn keeps_xdp(&self, config: &Config, xdp: XdpState<'_>) -> bool {
        // Services come and go, and network cards may restart when the program does.
        xdp.awaits_detaching(config) || xdp.attached && *self == Self::Idle && !xdp.encryption.sends()
    }
}

/// Whether it is the turn of the node that `earlier` of `nodes` nodes come before. `now` is the time since the Unix
/// epoch.
pub fn is_turn(earlier: usize, nodes: usize, now: Duration) -> bool {
    let turns = (nodes as u64).clamp(1, MAX_TURNS);
    now.as_secs() / TURN.as_secs() % turns == earlier as u64 % turns
}

#[cfg(test)]
mod tests {
    use overlay_api::model::TunnelStage;

    use super::*;
    use crate::datapath::reconcile::links::{USUAL_GSO_MAX_SIZE, Vpn};

    fn underlay(kind: Option<&str>, driver: &str) -> Underlay {
        Underlay {
            device: "eth0".to_owned(),
            ifindex: 2,
            others: vec![],
            vpns: vec![],
            kind: kind.map(str::to_owned),
            driver: Some(driver.to_owned()),
            has_vlans: false,
            vtep: [192, 0, 2, 1].into(),
            advertised: [192, 0, 2, 1].into(),
            mtu: 1500,
            gso_max_size: USUAL_GSO_MAX_SIZE,
            ipsec: false,
            tunnel: TunnelStage::Off,
        }
    }

    const OFF: Encryption = Encryption { wanted: false, stage: TunnelStage::Off, step: None };
    const READY: XdpState<'_> = XdpState { attached: false, error: None, is_turn: true, encryption: OFF };

    #[test]
    fn a_hook_in_the_configuration_is_used() {
        let decide = |mesh_hook, kind| {
            let config = Config { mesh_hook, ..Config::default() };
            Mesh::decide(&config, true, Some(&underlay(kind, "virtio_net")), XdpState::default())
        };
        assert!(decide(MeshHook::Xdp, Some("veth")).is_xdp());
        assert!(decide(MeshHook::Xdp, None).is_xdp());
        assert!(!decide(MeshHook::Tc, None).is_xdp());
    }

    #[test]
    fn auto_chooses_xdp_where_it_pays() {
        let decide = |kind, driver, xdp| match Mesh::decide(
            &Config::default(),
            true,
            Some(&underlay(kind, driver)),
            xdp,
        ) {
            Mesh::Tc { why } => why,
            mesh => {
                assert!(mesh.is_xdp());
                String::new()
            }
        };
        assert_eq!(decide(None, "igb", READY), "");
        assert_eq!(decide(None, "igb", XdpState { attached: true, is_turn: false, ..READY }), "");
        for (kind, driver, xdp, why) in [
            (Some("veth"), "veth", READY, "eth0 is a veth device"),
            (None, "virtio_net", READY, "virtio_net, would slow down"),
            (None, "igb", XdpState { error: Some("no memory"), ..READY }, "no memory"),
            (None, "igb", XdpState { is_turn: false, ..READY }, "take turns"),
        ] {
            let reason = decide(kind, driver, xdp);
            assert!(reason.contains(why), "{reason}");
        }
    }

    /// Whether a physical card has the program after a pass.
    fn has_xdp(mesh_hook: MeshHook, published: bool, xdp: XdpState<'_>) -> bool {
        let config = Config { mesh_hook, ..Config::default() };
        let mesh = Mesh::decide(&config, published, Some(&underlay(None, "igb")), xdp);
        mesh.is_xdp() || mesh.keeps_xdp(&config, xdp)
    }

    #[test]
    fn a_cluster_that_encrypts_or_is_about_to_attaches_no_xdp() {
        let stages = [TunnelStage::Off, TunnelStage::Receiving, TunnelStage::Sending, TunnelStage::Exclusive];
        for (stage, wanted) in stages.into_iter().flat_map(|stage| [(stage, false), (stage, true)]) {
            let xdp = XdpState { encryption: Encryption { wanted, stage, step: None }, ..READY };
            for hook in [MeshHook::Auto, MeshHook::Xdp] {
                assert_eq!(has_xdp(hook, true, xdp), xdp.encryption.is_off(), "{hook:?} {xdp:?}");
            }
        }
        let xdp = XdpState { encryption: Encryption::ON, ..READY };
        let mesh = Mesh::decide(&Config::default(), true, Some(&underlay(None, "igb")), xdp);
        assert_eq!(
            mesh,
            Mesh::Tc { why: "the cluster encrypts, and XDP cannot send into the tunnel".to_owned() }
        );
    }

    #[test]
    fn xdp_goes_in_the_nodes_turn_once_it_sends_through_the_tunnel() {
        for published in [false, true] {
            let at = |stage, is_turn| XdpState {
                attached: true,
                is_turn,
                encryption: Encryption { stage, ..Encryption::ON },
                ..READY
            };
            assert!(has_xdp(MeshHook::Auto, published, at(TunnelStage::Receiving, true)));
            assert!(has_xdp(MeshHook::Auto, published, at(TunnelStage::Sending, false)));
            assert!(!has_xdp(MeshHook::Auto, published, at(TunnelStage::Sending, true)));
            // It was attached without a turn, too.
            assert!(!has_xdp(MeshHook::Xdp, published, at(TunnelStage::Sending, false)));
        }
    }

    #[test]
    fn xdp_is_not_used_beside_vlans() {
        let underlay = Underlay { has_vlans: true, ..underlay(None, "igb") };
        assert!(!Mesh::decide(&Config::default(), true, Some(&underlay), READY).is_xdp());
    }

    #[test]
    fn xdp_is_not_used_on_a_vpn() {
        let vpn = Vpn { device: "eth0".to_owned(), ifindex: 2, vteps: [].into() };
        let underlay = Underlay { vpns: vec![vpn], ..underlay(Some("tun"), "tun") };
        let config = Config { mesh_hook: MeshHook::Xdp, ..Config::default() };
        assert!(!Mesh::decide(&config, true, Some(&underlay), READY).is_xdp());
    }

    #[test]
    fn the_mesh_needs_a_published_port_and_an_underlay() {
        for (published, underlay) in [(true, None), (false, Some(&underlay(None, "igb")))] {
            assert_eq!(Mesh::decide(&Config::default(), published, underlay, READY), Mesh::Idle);
        }
    }

    #[test]
    fn each_node_has_a_turn_of_its_own() {
        for nodes in [1, 3, 60] {
            for second in (0..1800).step_by(5) {
                let on_turn = (0..nodes).filter(|node| is_turn(*node, nodes, Duration::from_secs(second)));
                assert_eq!(on_turn.count(), 1, "{nodes} nodes after {second} s");
            }
        }
        let of_last = (0..600).filter(|second| is_turn(999, 1000, Duration::from_secs(*second)));
        assert_eq!(of_last.count(), 10);
    }
}
