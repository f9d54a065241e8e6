//! The ingress nodes that take turns, and the proof that each did the work that its time stands for.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology};

use super::feeder::Feeder;
use super::netfilter;
use super::traffic::{Frames, Service, Traffic};
use crate::beside::Labs;
use crate::compare::Label;
use crate::floor_programs::{self, FloorConfig, attach_xdp};
use crate::paths::{self, UNDERLAY, to_ipv4};

/// The room in the floor's hash map.
const FLOOR_FLOWS: u32 = 1 << 18;

/// What handles a node's packets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Forwarder {
    Nftables,
    Ipvs,
    Tc,
    Xdp,
    Floor,
    /// It drops all frames in XDP, so its time is that of the feeder.
    Baseline,
}

impl Forwarder {
    const ALL: [Self; 6] = [Self::Nftables, Self::Ipvs, Self::Tc, Self::Xdp, Self::Floor, Self::Baseline];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Nftables => "nftables",
            Self::Ipvs => "IPVS",
            Self::Tc => "Overlay, tc",
            Self::Xdp => "Overlay, XDP",
            Self::Floor => "floor",
            Self::Baseline => "baseline",
        }
    }

    /// A lab's first node has the backends.
    fn node(self, lab: &Lab) -> &Node {
        &lab.all_nodes()[1 + self as usize]
    }

    const fn is_xdp(self) -> bool {
        matches!(self, Self::Xdp | Self::Floor | Self::Baseline)
    }
}

pub(super) fn topology() -> Topology {
    Topology::of(1 + Forwarder::ALL.len() as u8).default_flow_table().without_capture()
}

/// Sets up a node with XDP in a cluster of its own, which gets no bans.
pub(super) fn without_bans(lab: &Lab, service: Service) -> Result<IngressNode<'_>> {
    let node = IngressNode::new(lab, Forwarder::Xdp, false)?;
    ExternalNetwork::of(lab)?;
    publish(lab, &[service])?;
    Ok(IngressNode { label: Label { name: "no bans", is_beside: false }, ..node })
}

/// Sets up all nodes that this kernel can run. nftables is the first, and the baseline the last.
pub(super) fn set_up<'a>(labs: &'a Labs, services: &[Service]) -> Result<Vec<IngressNode<'a>>> {
    let has_ipvs = paths::has_ipvs(labs.own().switch()?);
    let mut nodes = Vec::new();
    for forwarder in Forwarder::ALL.into_iter().filter(|it| has_ipvs || *it != Forwarder::Ipvs) {
        let versions = if matches!(forwarder, Forwarder::Tc | Forwarder::Xdp) { 2 } else { 1 };
        for (lab, is_beside) in labs.all().iter().zip([false, true]).take(versions) {
            nodes.push(IngressNode::new(lab, forwarder, is_beside).context(forwarder.name())?);
        }
    }
    for lab in labs.all() {
        // The nodes accept only clients to which they have a route.
        ExternalNetwork::of(lab)?;
        publish(lab, services)?;
    }
    Ok(nodes)
}

/// Forms a cluster, and gives each service a backend on the first node.
fn publish(lab: &Lab, services: &[Service]) -> Result<()> {
    let manager = &lab.all_nodes()[0];
    lab.form_cluster_of(&[manager, Forwarder::Tc.node(lab), Forwarder::Xdp.node(lab)])?;
    let ctl = |command: &str| manager.ctl(&Vec::from_iter(command.split_whitespace()));
    ctl("network create bench --subnet 10.89.0.0/24 --subnet fd89::/64")?;
    ctl("network create ipv4 --subnet 10.89.1.0/24")?;
    for service in Service::ALL.into_iter().filter(|service| services.contains(service)) {
        let Service { name, port, allow_from } = service;
        let source = if service == Service::SNAT { "snat" } else { "preserve" };
        let network = if service == Service::TRANSLATED { "ipv4" } else { "bench" };
        let clients = allow_from.map(|subnet| format!("--allow-from {subnet}")).unwrap_or_default();
        ctl(&format!(
            "service create {name} --network {network} --health none --source-ip {source} {clients}
             --publish {port}:80/tcp --publish {port}:80/udp"
        ))?;
        lab.attach(manager, network, name, &["--service", name])?;
        if service == Service::GUARDED {
            let selector = format!("service={name}");
            manager.ctl(&[
                "policy",
                "create",
                name,
                "--for",
                &selector,
                "--in",
                "outside port 80,80/udp",
                "--wait",
            ])?;
        }
    }
    Ok(())
}

pub(super) fn load_firewalls(lab: &Lab) -> Result<()> {
    [Forwarder::Tc, Forwarder::Xdp].iter().try_for_each(|it| paths::load_firewall(it.node(lab)))
}

/// Bans 200,000 other clients, and those of this traffic in place of excluding them.
pub(super) fn ban(lab: &Lab, traffic: Traffic) -> Result<()> {
    let (manager, file) = (&lab.all_nodes()[0], lab.folder().join("bans.txt"));
    let mut others: Vec<_> =
        (0..200_000u32).map(|n| Ipv4Addr::from_bits(n.wrapping_mul(0x9e37_79b9)).to_string()).collect();
    others.retain(|address| !address.starts_with("198.1"));
    if traffic.is_excluded() {
        manager.ctl(&["service", "update", traffic.service.name, "--allow-from", "any"])?;
        manager.ctl(&["ban", "add", "198.18.0.0/15", "--service", traffic.service.name])?;
    }
    std::fs::write(&file, others.join("\n"))?;
    manager.ctl(&["ban", "import", "others", &file.to_string_lossy()]).map(drop)
}

pub(super) struct IngressNode<'a> {
    pub(super) label: Label,
    pub(super) feeder: Feeder,
    forwarder: Forwarder,
    node: &'a Node,
    /// The program of the floor or the baseline. It stays attached until this value is dropped.
    _program: Option<Ebpf>,
}

/// What has become of a node's frames so far.
pub(super) struct Counts {
    forwarded: u64,
    /// Those that the node has dropped on purpose.
    excluded: u64,
    sent_by_xdp: u64,
}

impl<'a> IngressNode<'a> {
    fn new(lab: &'a Lab, forwarder: Forwarder, is_beside: bool) -> Result<Self> {
        let (node, peer) = (forwarder.node(lab), &lab.all_nodes()[0]);
        let feeder = Feeder::attach(lab, node, forwarder.is_xdp())?;
        let mut program = None;
        match forwarder {
            Forwarder::Nftables => netfilter::set_up_nftables(node, peer)?,
            Forwarder::Ipvs => netfilter::set_up_ipvs(lab, node, peer)?,
            Forwarder::Tc => choose_hook(node, "tc")?,
            Forwarder::Xdp => choose_hook(node, "xdp")?,
            Forwarder::Floor => program = Some(attach_program(node, peer, "floor_forward", FLOOR_FLOWS)?),
            Forwarder::Baseline => program = Some(attach_program(node, peer, "drop_all", 1)?),
        }
        Ok(Self {
            label: Label { name: forwarder.name(), is_beside },
            feeder,
            forwarder,
            node,
            _program: program,
        })
    }

    /// Swarm's mesh has no IPv6, the last release does not translate, and the floor of dropping is the baseline.
    pub(super) fn handles(&self, traffic: Traffic) -> bool {
        match self.forwarder {
            Forwarder::Ipvs => !traffic.is_ipv6,
            Forwarder::Floor => !traffic.is_excluded(),
            _ => !(self.label.is_beside && traffic.service == Service::TRANSLATED),
        }
    }

    pub(super) fn frames(&self, traffic: Traffic) -> Result<Frames> {
        let mac = floor_programs::underlay_mac(self.node.netns())?;
        Ok(Frames::new(traffic, mac, self.node.address(traffic.is_ipv6)))
    }

    /// Keeps one measurement's flows from filling the tables for the next.
    pub(super) fn flush_flows(&self) -> Result<()> {
        match self.forwarder {
            Forwarder::Nftables | Forwarder::Ipvs => {
                self.node.netns().output(Command::new("conntrack").arg("--flush")).map(drop)
            }
            Forwarder::Tc | Forwarder::Xdp => self.node.ctl(&["flow", "flush", "--all"]).map(drop),
            Forwarder::Floor | Forwarder::Baseline => Ok(()),
        }
    }

    pub(super) fn counts(&self) -> Result<Counts> {
        let host = self.node.netns();
        let excluded = match self.forwarder {
            Forwarder::Nftables | Forwarder::Ipvs => netfilter::excluded(host)?,
            Forwarder::Tc | Forwarder::Xdp => {
                let drops = self.node.status()?.drops;
                ["not_allowed", "banned"]
                    .iter()
                    .filter_map(|reason| drops.get(*reason))
                    .map(|count| count.packets)
                    .sum()
            }
            Forwarder::Floor | Forwarder::Baseline => paths::xdp_count(host, &["drops"])?,
        };
        let sent_by_xdp = paths::xdp_count(host, &["redirect", "tx"])?;
        Ok(Counts { forwarded: self.feeder.forwarded()?, excluded, sent_by_xdp })
    }

    /// Checks that the node has forwarded the `fed` frames since `before` in the right hook, or has dropped them for the
    /// right reason.
    pub(super) fn verify(&self, traffic: Traffic, before: &Counts, fed: usize) -> Result<()> {
        let now = self.counts()?;
        let drops = traffic.is_excluded() || self.forwarder == Forwarder::Baseline;
        let is_judged =
            traffic.has_firewall && traffic.known_flows().is_none() && self.forwarder == Forwarder::Xdp;
        let is_in_xdp = self.forwarder.is_xdp() && (!is_judged || self.label.is_beside);
        for (what, count, is_expected) in [
            ("forwarded", now.forwarded - before.forwarded, !drops),
            ("excluded", now.excluded - before.excluded, drops),
            ("sent from XDP", now.sent_by_xdp - before.sent_by_xdp, !drops && is_in_xdp),
        ] {
            // A veth's ring can overflow on a busy machine, and XDP leaves some packets to tc to renew the next hop.
            let is_right = if is_expected { count * 100 >= fed as u64 * 99 } else { count == 0 };
            ensure!(is_right, "{} has {what} {count} of {fed} packets", self.label.name);
        }
        Ok(())
    }
}

fn choose_hook(node: &Node, hook: &str) -> Result<()> {
    let config = std::fs::read_to_string(node.config())?;
    Ok(std::fs::write(node.config(), format!("mesh_hook = \"{hook}\"\n{config}"))?)
}

fn attach_program(node: &Node, peer: &Node, name: &str, flows: u32) -> Result<Ebpf> {
    let vteps = [to_ipv4(node.addr())?, to_ipv4(peer.addr())?];
    node.netns().run(|| {
        let config = FloorConfig::for_node(0, [node.netns(), peer.netns()], vteps)?;
        let mut programs = config.loader().map_max_entries("FLOWS", flows).load(floor_programs::PROGRAMS)?;
        attach_xdp(&mut programs, name, &[UNDERLAY])?;
        Ok(programs)
    })
}
