//! Chooses the hook for the routing mesh. XDP runs before the kernel's own receive path and is faster, but only tc
//! works on every device, and some devices pay for XDP. Many cards restart when they get XDP or lose it, so `auto` does neither
//! while the node has clients.

use std::time::Duration;

use overlay_api::model::{Availability, NodeId};

use super::links::{Underlay, Vlan};
use crate::cluster::intent::{Encryption, Intent};
use crate::config::{Config, MeshHook};

/// The drivers whose source shows that they send what XDP gives them, and that other traffic pays little for XDP.
/// `ebpf/README.md` has the reasons against others.
const FIT_DRIVERS: &[&str] =
    &["bnxt_en", "ena", "i40e", "ice", "igb", "igc", "ixgbe", "mlx4_en", "mlx5_core", "sfc"];
/// The largest MTU whose packets fit into one page. Larger ones need multi-buffer XDP. Some drivers [allow less](max_mtu).
const MAX_MTU: u16 = 3498;
/// The kernel's errors for most of these do not name XDP. That is why `auto` needs `xdp_on_bonds`.
const BOND_REFUSALS: &str = "Linux may refuse jumbo frames, a new member, or another mode or hash policy";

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
    /// Whether the card has a program.
    pub attached: bool,
    /// What the device does that makes it unfit, if that is known.
    pub error: Option<&'a str>,
    /// Why the card must not restart now. `None` if it may.
    pub busy: Option<Busy<'a>>,
    /// The cluster's encryption. XDP cannot send into the tunnel.
    pub encryption: Encryption,
}

/// Why a restart of the node's card would do harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Busy<'a> {
    /// The node, which has this name, takes clients.
    Active(&'a str),
    /// It is drained, but its clients' grace period has not ended.
    Draining,
    /// It is a manager, and the manager with this name is drained too. Together, they might cost the majority.
    BesideManager(&'a str),
}

impl<'a> Busy<'a> {
    /// The state of a node that has served since its host's boot. `now` is the time since the Unix epoch.
    pub fn of(intent: &'a Intent, me: NodeId, now: Duration) -> Option<Self> {
        let own = intent.nodes.get(&me)?;
        if own.availability != Availability::Drain {
            return Some(Self::Active(&own.hostname));
        }
        if !intent.has_drained(own, now) {
            return Some(Self::Draining);
        }
        let mut others = intent.managers().filter(|other| own.manager && other.id != me);
        others
            .find(|other| other.availability == Availability::Drain)
            .map(|other| Self::BesideManager(&other.hostname))
    }

    /// Why tc serves, and how to get XDP.
    fn explain(self, device: &str) -> String {
        let until = match self {
            Self::Active(node) => format!(
                "the node has no clients; to get it now, run `overlayctl node update {node} --availability drain` on a \
                 manager, and make the node active again when this line shows xdp"
            ),
            Self::Draining => "the grace period of the node's clients has ended".to_owned(),
            Self::BesideManager(other) => format!("the manager {other} is active again"),
        };
        format!("{device} may restart for XDP, so XDP waits until {until}")
    }
}

impl Mesh {
    /// Chooses the hook.
    pub fn decide(config: &Config, published: bool, underlay: Option<&Underlay>, xdp: XdpState<'_>) -> Self {
        let Some(underlay) = underlay.filter(|_| published) else { return Self::Idle };
        let mut mesh = Self::choose(config, underlay, xdp);
        if (mesh.is_xdp() || mesh.keeps_xdp(config, xdp))
            && let Some(refusals) = refusals(underlay)
            && let Self::Xdp { why } | Self::Tc { why } = &mut mesh
        {
            *why = format!("{why}; {refusals} until mesh_hook = \"tc\" removes XDP");
        }
        mesh
    }

    fn choose(config: &Config, underlay: &Underlay, xdp: XdpState<'_>) -> Self {
        let device = &underlay.device;
        let in_tc = |why: String| Self::Tc { why };
        if config.is_unpublished(device) {
            return in_tc(format!("{device} is one of unpublished_devices"));
        }
        if xdp.encryption.sends() {
            return in_tc("the cluster encrypts, and XDP cannot send into the tunnel".to_owned());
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
        let in_xdp = |why: String| Self::Xdp { why };
        match (config.mesh_hook, xdp) {
            (MeshHook::Tc, _) => in_tc("mesh_hook is set to tc".to_owned()),
            (MeshHook::Auto, _) if let Some(why) = obstacle_to_auto(config, underlay) => in_tc(why),
            _ if let Some(Vlan { nic, keeps_tag: false, .. }) = &underlay.vlan => in_tc(format!(
                "{nic} removes the tag of {device} before XDP; run `ethtool -K {nic} rxvlan off`"
            )),
            (_, XdpState { error: Some(error), .. }) => {
                in_tc(format!("{device} {error}{}", hint_for_driver(underlay)))
            }
            (MeshHook::Xdp, _) if let Some(why) = empty_linear_part(underlay) => {
                in_xdp(format!("mesh_hook is set to xdp, but tc does all the work: {why}"))
            }
            (MeshHook::Xdp, _) => in_xdp("mesh_hook is set to xdp".to_owned()),
            (_, XdpState { attached: false, busy: Some(busy), .. }) => in_tc(busy.explain(device)),
            _ if underlay.bond.is_some() => in_xdp(format!("{device} is a bond of physical devices")),
            _ => in_xdp(format!("{device} is a physical device")),
        }
    }

    /// Whether an XDP program must be attached.
    pub const fn is_xdp(&self) -> bool {
        matches!(self, Self::Xdp { .. })
    }

    /// Whether the card keeps its program although the mesh does not need it. That program then passes all packets on.
    pub fn keeps_xdp(&self, config: &Config, xdp: XdpState<'_>) -> bool {
        // Services come and go.
        let may_be_needed =
            *self == Self::Idle && !xdp.encryption.sends() && config.mesh_hook != MeshHook::Tc;
        xdp.attached && (may_be_needed || config.mesh_hook == MeshHook::Auto && xdp.busy.is_some())
    }
}

/// Returns the changes of the device that Linux may refuse while it has XDP. The agent cannot see a refused request, and `ip` prints
/// only `Invalid argument` or `Operation not supported`.
fn refusals(underlay: &Underlay) -> Option<String> {
    if underlay.bond.is_some() {
        return Some(format!("{BOND_REFUSALS} for the bond"));
    }
    let (nic, _) = underlay.xdp_device();
    (!underlay.has_multi_buffer_xdp).then(|| format!("{nic} may refuse jumbo frames"))
}

/// Returns the largest MTU with which the driver takes XDP, unless it has multi-buffer XDP. `igb` and `ixgbe` need the frame with two
/// VLAN tags in a buffer of 3 KiB (`igb_xdp_setup`, `ixgbe_xdp_setup`), and `igc` takes no jumbo frames at all (`igc_xdp_set_prog`).
fn max_mtu(driver: Option<&str>) -> u16 {
    match driver {
        Some("igc") => 1500,
        Some("igb" | "ixgbe") => 3046,
        _ => MAX_MTU,
    }
}

/// Why `auto` gives this underlay no XDP, even after a boot.
fn obstacle_to_auto(config: &Config, underlay: &Underlay) -> Option<String> {
    let device = &underlay.device;
    let of_device = match (&underlay.bond, underlay.kind.as_deref()) {
        (Some(bond), _) => {
            let of_member = bond.members.iter().find_map(|it| unfit_driver(&it.device, it.driver.as_deref()));
            of_member.or_else(|| bond.obstacle_to_xdp(device))
        }
        _ if let Some(Vlan { nic, .. }) = &underlay.vlan => Some(format!(
            "{device} is a VLAN, which gets XDP with mesh_hook = \"xdp\" after `ethtool -K {nic} rxvlan off`"
        )),
        (None, Some("veth")) => Some(format!(
            "{device} is a veth device, where native XDP would slow down other traffic more than it helps"
        )),
        (None, Some(kind)) => Some(format!("{device} is a {kind} device, and XDP needs a NIC or a bond")),
        (None, None) => unfit_driver(device, underlay.driver.as_deref()),
    };
    if of_device.is_some() {
        return of_device;
    }
    if let Some(other) = underlay.others.first() {
        return Some(format!("{} leads to other nodes as well", other.device));
    }
    let max_mtu = max_mtu(underlay.driver.as_deref());
    if underlay.mtu > max_mtu && !underlay.has_multi_buffer_xdp {
        return Some(format!(
            "{device} has jumbo frames and is not known to have multi-buffer XDP, so XDP needs an MTU of at most {max_mtu}{}",
            hint_for_driver(underlay)
        ));
    }
    if let Some(why) = empty_linear_part(underlay) {
        return Some(why);
    }
    (underlay.bond.is_some() && !config.xdp_on_bonds).then(|| {
        format!("{device} gets XDP with the setting xdp_on_bonds = true, but Linux then refuses some changes of the bond")
    })
}

/// Why the XDP program would see no headers. With jumbo frames and its default queues, `mlx5` puts each whole frame into fragments
/// (`mlx5e_skb_from_cqe_mpwrq_nonlinear`, `en_rx.c`), and the program reads only the linear part.
fn empty_linear_part(Underlay { device, driver, mtu, has_striding_rq, .. }: &Underlay) -> Option<String> {
    (driver.as_deref() == Some("mlx5_core") && *mtu > MAX_MTU && *has_striding_rq != Some(false)).then(|| {
        format!(
            "with jumbo frames, {device} shows XDP no headers until you run `ethtool --set-priv-flags {device} rx_striding_rq off`, \
             which restarts it"
        )
    })
}

/// What else the driver needs for XDP, as the end of a sentence. `ena` sends on queues of its own (`ena_xdp_allowed`, `ena_xdp.h`).
fn hint_for_driver(Underlay { device, driver, .. }: &Underlay) -> String {
    if driver.as_deref() != Some("ena") {
        return String::new();
    }
    format!(
        "; ena needs half of its queues for XDP: run `ethtool -L {device} combined N` with half the maximum of `ethtool -l {device}`"
    )
}

fn unfit_driver(device: &str, driver: Option<&str>) -> Option<String> {
    let driver = driver.unwrap_or("unknown");
    (!FIT_DRIVERS.contains(&driver))
        .then(|| format!("the driver of {device}, {driver}, is not known to work well with native XDP"))
}

#[cfg(test)]
mod tests {
    use overlay_api::model::TunnelStage;

    use super::*;
    use crate::datapath::reconcile::bond::{Bond, BondMember};
    use crate::datapath::reconcile::links::{USUAL_GSO_MAX_SIZE, Vpn};
    use crate::fixtures::{self, node_id};

    fn underlay(kind: Option<&str>, driver: &str) -> Underlay {
        Underlay {
            device: "eth0".to_owned(),
            ifindex: 2,
            others: vec![],
            vpns: vec![],
            kind: kind.map(str::to_owned),
            driver: Some(driver.to_owned()),
            bond: None,
            is_bridged: false,
            has_vlans: false,
            vlan: None,
            has_multi_buffer_xdp: false,
            has_striding_rq: None,
            vtep: [192, 0, 2, 1].into(),
            advertised: [192, 0, 2, 1].into(),
            mtu: 1500,
            gso_max_size: USUAL_GSO_MAX_SIZE,
            ipsec: false,
            tunnel: TunnelStage::Off,
        }
    }

    const OFF: Encryption = Encryption { wanted: false, stage: TunnelStage::Off, step: None };
    const READY: XdpState<'_> = XdpState { attached: false, error: None, busy: None, encryption: OFF };
    const ACTIVE: Option<Busy<'_>> = Some(Busy::Active("web-1"));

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
        assert_eq!(decide(None, "igb", XdpState { attached: true, busy: ACTIVE, ..READY }), "");
        for (kind, driver, xdp, why) in [
            (Some("veth"), "veth", READY, "eth0 is a veth device"),
            (Some("vlan"), "igb", READY, "eth0 is a vlan device"),
            (Some("bridge"), "igb", READY, "XDP needs a NIC or a bond"),
            (None, "virtio_net", READY, "virtio_net, is not known to work well"),
            (None, "hv_netvsc", READY, "hv_netvsc, is not known to work well"),
            (None, "vmxnet3", READY, "vmxnet3, is not known to work well"),
            (None, "igb", XdpState { error: Some("no memory"), ..READY }, "no memory"),
            (None, "igb", XdpState { busy: ACTIVE, ..READY }, "node update web-1 --availability drain"),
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
    fn an_encrypting_node_gives_up_xdp_when_it_has_no_clients() {
        for published in [false, true] {
            let at = |stage, busy| XdpState {
                attached: true,
                busy,
                encryption: Encryption { stage, ..Encryption::ON },
                ..READY
            };
            assert!(has_xdp(MeshHook::Auto, published, at(TunnelStage::Receiving, None)));
            assert!(has_xdp(MeshHook::Auto, published, at(TunnelStage::Sending, ACTIVE)));
            assert!(!has_xdp(MeshHook::Auto, published, at(TunnelStage::Sending, None)));
            // It was attached beside clients, too.
            assert!(!has_xdp(MeshHook::Xdp, published, at(TunnelStage::Sending, ACTIVE)));
        }
    }

    #[test]
    fn xdp_is_not_used_beside_vlans_or_with_jumbo_frames() {
        let igb = underlay(None, "igb");
        for underlay in [Underlay { has_vlans: true, ..igb.clone() }, Underlay { mtu: 9000, ..igb }] {
            assert!(!Mesh::decide(&Config::default(), true, Some(&underlay), READY).is_xdp());
        }
    }

    #[test]
    fn jumbo_frames_get_xdp_where_the_kernel_reports_multi_buffer() {
        let ice = Underlay { mtu: 9000, has_multi_buffer_xdp: true, ..underlay(None, "ice") };
        assert!(describe(false, &ice, READY).starts_with("xdp"));
    }

    #[test]
    fn each_driver_gets_xdp_up_to_its_own_mtu() {
        for (driver, mtu) in [("igc", 1500), ("igb", 3046), ("ixgbe", 3046), ("mlx4_en", 3498)] {
            let [fits, too_large] =
                [mtu, mtu + 1].map(|mtu| describe(false, &Underlay { mtu, ..underlay(None, driver) }, READY));
            assert!(fits.starts_with("xdp"), "{fits}");
            assert!(too_large.ends_with(&format!("an MTU of at most {mtu}")), "{too_large}");
        }
    }

    #[test]
    fn jumbo_frames_are_named_as_long_as_a_nic_without_multi_buffer_has_the_program() {
        let (igc, attached) = (underlay(None, "igc"), XdpState { attached: true, busy: ACTIVE, ..READY });
        for (nic, xdp, is_named) in [
            (igc.clone(), READY, true),
            (Underlay { has_vlans: true, ..igc.clone() }, attached, true),
            (igc, XdpState { busy: ACTIVE, ..READY }, false),
            (Underlay { has_multi_buffer_xdp: true, ..underlay(None, "ice") }, attached, false),
        ] {
            let text = describe(false, &nic, xdp);
            let refusal = "eth0 may refuse jumbo frames until mesh_hook = \"tc\" removes XDP";
            assert_eq!(text.ends_with(refusal), is_named, "{text}");
        }
    }

    #[test]
    fn mlx5_gets_xdp_with_jumbo_frames_only_if_it_shows_the_headers() {
        for (mtu, has_striding_rq, shows_headers) in [
            (9000, Some(true), false),
            (9000, None, false),
            (9000, Some(false), true),
            (1500, Some(true), true),
        ] {
            let nic =
                Underlay { mtu, has_striding_rq, has_multi_buffer_xdp: true, ..underlay(None, "mlx5_core") };
            for mesh_hook in [MeshHook::Auto, MeshHook::Xdp] {
                let mesh = Mesh::decide(&Config { mesh_hook, ..Config::default() }, true, Some(&nic), READY);
                assert_eq!(mesh.is_xdp(), shows_headers || mesh_hook == MeshHook::Xdp, "{mesh:?}");
                assert_eq!(
                    format!("{mesh:?}").contains("eth0 rx_striding_rq off"),
                    !shows_headers,
                    "{mesh:?}"
                );
            }
        }
    }

    #[test]
    fn a_default_ec2_host_is_told_what_to_change() {
        let ena = underlay(None, "ena");
        let refused = describe(false, &ena, XdpState { error: Some("refuses"), ..READY });
        assert!(refused.contains("ethtool -L eth0 combined"), "{refused}");
        let jumbo = describe(false, &Underlay { mtu: 9001, ..ena }, READY);
        assert!(jumbo.contains("at most 3498") && jumbo.contains("ethtool -L eth0 combined"), "{jumbo}");
    }

    #[test]
    fn a_vlan_gets_xdp_by_the_setting_if_its_nic_keeps_the_tag() {
        for (mesh_hook, keeps_tag, is_xdp) in
            [(MeshHook::Xdp, true, true), (MeshHook::Xdp, false, false), (MeshHook::Auto, true, false)]
        {
            let vlan = Vlan { id: 7.try_into().unwrap(), nic: "eno1".into(), nic_ifindex: 1, keeps_tag };
            let underlay = Underlay { vlan: Some(vlan), ..underlay(Some("vlan"), "") };
            match Mesh::decide(&Config { mesh_hook, ..Config::default() }, true, Some(&underlay), READY) {
                Mesh::Tc { why } => assert!(!is_xdp && why.contains("ethtool -K eno1 rxvlan off"), "{why}"),
                mesh => assert!(is_xdp && mesh.is_xdp()),
            }
        }
    }

    /// A bond whose first member has a queue for each CPU.
    fn bond(mode: &str, hash_policy: &str, drivers: &[&str]) -> Underlay {
        let members = drivers.iter().enumerate().map(|(n, driver)| BondMember {
            device: format!("eth{n}"),
            driver: Some((*driver).to_owned()),
            has_queue_per_cpu: n == 0,
        });
        let bond = Bond { mode: mode.into(), hash_policy: hash_policy.into(), members: members.collect() };
        Underlay { device: "bond0".to_owned(), bond: Some(bond), driver: None, ..underlay(Some("bond"), "") }
    }

    fn describe(xdp_on_bonds: bool, underlay: &Underlay, xdp: XdpState<'_>) -> String {
        match Mesh::decide(&Config { xdp_on_bonds, ..Config::default() }, true, Some(underlay), xdp) {
            Mesh::Xdp { why } => format!("xdp: {why}"),
            Mesh::Tc { why } => format!("tc: {why}"),
            Mesh::Idle => String::new(),
        }
    }

    #[test]
    fn a_bond_gets_xdp_if_it_is_fit_and_the_setting_allows_it() {
        let lacp = |drivers: &[&str]| bond("802.3ad", "layer3+4", drivers);
        for (underlay, expected) in [
            (lacp(&["igb", "ixgbe"]), "xdp"),
            (lacp(&["i40e", "ice"]), "xdp"),
            (bond("active-backup", "vlan+srcmac", &["i40e", "i40e"]), "xdp"),
            (lacp(&["i40e", "i40e"]), "tc: eth1 needs a queue for each CPU"),
            (lacp(&["igb", "tg3"]), "tc: the driver of eth1, tg3,"),
            (lacp(&["igb", "mlx4_en"]), "tc: the driver of eth1, mlx4_en,"),
            (lacp(&[]), "tc: bond0 has no members"),
            (bond("balance-alb", "layer2", &["igb"]), "tc: bond0 has the mode balance-alb"),
            (bond("balance-xor", "vlan+srcmac", &["igb"]), "tc: bond0 has the hash policy"),
            (Underlay { mtu: 9000, ..lacp(&["igb"]) }, "tc: bond0 has jumbo frames"),
            (Underlay { has_vlans: true, ..lacp(&["igb"]) }, "tc: XDP could not tell"),
        ] {
            let [with, without] = [true, false].map(|setting| describe(setting, &underlay, READY));
            assert!(with.starts_with(expected) && without.starts_with("tc"), "{with}\n{without}");
            // The setting is only suggested where it helps.
            assert_eq!(without.contains("xdp_on_bonds"), expected == "xdp", "{without}");
        }
        assert!(lacp(&["igb"]).takes_xdp_tx() && !lacp(&["igb", "veth"]).takes_xdp_tx());
    }

    #[test]
    fn the_refusals_are_named_as_long_as_a_bond_has_the_program() {
        for (driver, attached, busy, expected, has_program) in [
            ("igb", false, ACTIVE, "tc: bond0 may restart", false),
            ("igb", false, None, "xdp", true),
            ("igb", true, ACTIVE, "xdp", true),
            ("virtio_net", true, ACTIVE, "tc: the driver", true),
            ("virtio_net", true, None, "tc: the driver", false),
        ] {
            let underlay = bond("802.3ad", "layer2", &["igb", driver]);
            let text = describe(true, &underlay, XdpState { attached, busy, ..READY });
            assert!(text.starts_with(expected) && text.contains(BOND_REFUSALS) == has_program, "{text}");
        }
    }

    #[test]
    fn the_hook_tc_removes_xdp_with_or_without_published_ports() {
        for published in [false, true] {
            assert!(!has_xdp(MeshHook::Tc, published, XdpState { attached: true, busy: ACTIVE, ..READY }));
        }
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
    fn a_card_restarts_only_after_the_drain_and_for_one_manager_at_a_time() {
        let mut intent = fixtures::cluster(3);
        let service = fixtures::bare_service(1, &[]);
        let grace = service.options.stop_grace_period.duration();
        intent.services.insert(service.id, service);
        for (n, node) in (1..).zip(intent.nodes.values_mut()) {
            node.manager = n < 3;
        }
        let drain = |intent: &mut Intent, n| {
            let node = intent.nodes.get_mut(&node_id(n)).unwrap();
            node.availability = Availability::Drain;
            node.drained_at = 100;
        };
        let start = Duration::from_secs(100);
        let end = Duration::from_secs(100) + grace;
        assert_eq!(Busy::of(&intent, node_id(1), end), Some(Busy::Active("host-1")));
        drain(&mut intent, 1);
        drain(&mut intent, 3);
        assert_eq!(Busy::of(&intent, node_id(1), start), Some(Busy::Draining));
        assert_eq!([1, 3].map(|n| Busy::of(&intent, node_id(n), end)), [None, None]);
        drain(&mut intent, 2);
        assert_eq!(Busy::of(&intent, node_id(1), end), Some(Busy::BesideManager("host-2")));
    }
}
