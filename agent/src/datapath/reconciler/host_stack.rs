//! The reconciler's steps that let endpoints reach the host and the outside, and let the tunnel's packets pass the host's firewall.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::{IpNet, Ipv4Net};
use overlay_api::FirewallProblem;
use overlay_api::model::{CONTAINER_LABEL, EndpointId, Labels, Level};
use overlay_api::text::Hinted;
use overlay_core::cluster::model::{Attachment, Network};
use overlay_core::config::Config;
use overlay_core::containers::docker_ports::PortGuard;
use overlay_core::containers::exposure::Forwarding;
use overlay_core::datapath::firewall::TunnelInput;
use overlay_core::datapath::reconcile::host_access::{HostAccess, PortClash};
use overlay_core::datapath::reconcile::links::Links;
use overlay_core::datapath::reconcile::scope::Changed;
use overlay_core::datapath::reconcile::tables::{ServiceTables, Tables};
use overlay_core::services::declared::DOCKER_PORTS_LABEL;
use overlayd_kernel::firewall::{Egress, Firewall, PortGuards, SourcePorts};
use overlayd_kernel::netns::Follower;
use overlayd_kernel::{host_settings, resolved};

use super::{BanMaps, Kernel, Pass, ReconcileInput};

/// The names of the steps.
const TUNNEL_STEP: &str = "update the host's firewall for the tunnel";
const PORTS_STEP: &str = "keep the host's connections off the published ports";
const GUARDS_STEP: &str = "keep banned and unlisted clients from the ports that Docker publishes";
const SCREEN_STEP: &str = "let the host's firewall judge the clients of published ports";
const SUBNETS_STEP: &str = "keep Docker's bridges off the networks' subnets";
const EXPOSED_STEP: &str = "keep the packets for exposed networks off the default route";
const STEP: &str = "let endpoints reach the host and the outside";

/// What the reconciler has asked of the host's firewall, of systemd-resolved and of Docker.
pub struct HostStack {
    firewall: Firewall,
    resolved: Follower<resolved::Links>,
    /// The subnets that Docker was last told to avoid.
    marked_subnets: Option<BTreeSet<Ipv4Net>>,
    /// The subnets of the exposed networks and of all networks, when their unreachable routes were last set.
    held_subnets: Option<[BTreeSet<IpNet>; 2]>,
    /// The endpoints whose containers have ports that Docker publishes.
    with_ports: BTreeSet<EndpointId>,
    /// The labels of the containers with such ports and a list of clients, by their ids. Those of an endpoint prevail.
    pub(crate) restricted: BTreeMap<String, Labels>,
}

impl HostStack {
    pub(super) fn start(config: &Config) -> Self {
        let firewall = Firewall::new(config.forwarding_path());
        let (marked_subnets, held_subnets, with_ports, restricted) = Default::default();
        Self { firewall, resolved: Follower::start(), marked_subnets, held_subnets, with_ports, restricted }
    }

    /// Prepares the host's own network stack for endpoints.
    pub(super) async fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        observed: &Links,
        (tables, services): (Option<&Tables>, Option<&ServiceTables>),
        of_host: &[Attachment],
        pass: &mut Pass,
    ) -> anyhow::Result<()> {
        if let Some(services) = services {
            let clashes = PortClash::all(services, host_settings::first_ephemeral_port());
            let ports = SourcePorts { clashes, data_port: kernel.config.data_port };
            pass.record(&PORTS_STEP, self.firewall.want_source_ports(ports));
        }
        let (Some(tables), Some(services), Some(vxlan)) = (tables, services, &observed.vxlan) else {
            return Ok(());
        };
        pass.record(&"let the data path look up routes", host_settings::allow_route_lookups(&vxlan.name));
        if !services.ports.is_empty() || services.lookups.floating {
            pass.record(&"let the host use published ports", host_settings::accept_own_addresses());
        }
        let egress_ips = &input.floating.sources;
        let has_rules = self.firewall.may_name_addresses();
        let entrances = of_host.iter().filter(|_| !input.is_locked_out);
        let Some(access) = HostAccess::new(&vxlan.name, (tables, services), egress_ips, entrances, has_rules)
        else {
            // Rules without addresses do no harm.
            return self.firewall.want_egress(None, std::iter::empty());
        };
        let lan_bridges = kernel.interfaces().await?.lan_bridges();
        let is_same = |egress: &Egress| egress.access == access && egress.lan_bridges == lan_bridges;
        let is_known = !pass.is_resync && self.firewall.egress().is_some_and(is_same);
        if !is_known || pass.previous.steps.contains_key(STEP) {
            pass.record(&STEP, kernel.netlink.add_host_routes(&access.device, access.mtu).await);
            let egress = Egress { access, outside: kernel.netlink.default_devices().await, lan_bridges };
            let devices: Vec<String> = kernel.interfaces().await?.names().collect();
            pass.record(&STEP, self.firewall.want_egress(Some(egress), devices.into_iter()));
        }
        pass.record(&STEP, self.firewall.egress_outcome().result());
        Ok(())
    }

    /// Whether the host's firewall has to judge the new clients of published ports, because it may drop one. Below level 8, it does not.
    pub(super) async fn screens(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        if input.intent.cluster.is_none() || input.intent.level() < Level::EIGHTH {
            return Ok(false);
        }
        pass.record(&SCREEN_STEP, self.firewall.want_screen(&kernel.config.vxlan_device).await);
        let guarded = self.firewall.guarded();
        if guarded.0.is_empty() {
            return Ok(false);
        }
        let own = kernel.host_addresses().await?.into_keys().filter(|address| !address.is_loopback());
        Ok(own.chain(input.floating.entries.keys().copied()).any(|address| guarded.contains(address)))
    }

    /// Lets the lists of clients and the bans hold for the ports that Docker publishes.
    pub(super) fn guard_docker_ports(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        changed: Option<&Changed>,
        bans: &BanMaps,
        pass: &mut Pass,
    ) {
        let ReconcileInput { me, intent, attachments, .. } = *input;
        self.with_ports.retain(|id| changed.is_some_and(|it| !it.endpoints.contains(id)));
        let visited = changed.map_or(attachments, |it| &it.attachments).values().map(|it| &it.endpoint);
        let visited = visited.filter(|it| it.labels.contains_key(DOCKER_PORTS_LABEL));
        self.with_ports.extend(visited.map(|it| it.id));
        let endpoints = self.with_ports.iter().filter_map(|id| Some(&attachments.get(id)?.endpoint));
        let joined: BTreeSet<_> = endpoints.clone().filter_map(|it| it.labels.get(CONTAINER_LABEL)).collect();
        let others =
            self.restricted.iter().filter(|(id, _)| intent.cluster.is_some() && !joined.contains(id));
        let all = endpoints.map(|it| (&it.labels, it.declaration())).chain(others.map(|(_, it)| (it, None)));
        // A node that serves goes on while it fetches a new list.
        let (is_closed, bans) = (!input.is_serving && bans.written.lacks_a_list, bans.tables());
        let has_bans = is_closed || bans.iter().any(|table| !table.is_empty());
        let guards = all.filter_map(|(labels, declared)| PortGuard::of(labels, declared, intent, me));
        let guards: BTreeSet<_> = guards.filter(|guard| has_bans || !guard.allowed.is_any()).collect();
        // Without a guard, a ban must not wake the firewall's thread.
        let bans = if guards.is_empty() { Default::default() } else { bans };
        let wanted = PortGuards { guards, bans, is_closed, device: kernel.config.vxlan_device.clone() };
        pass.record(&GUARDS_STEP, self.firewall.want_guards(wanted));
    }

    /// Lets systemd-resolved, if it runs, ask the gateways of exposed networks for their names.
    pub(super) fn set_names(&self, kernel: &Kernel, input: &ReconcileInput<'_>, of_host: &[Attachment]) {
        let link = |attachment: &Attachment| {
            let network = input.intent.networks.get(&attachment.endpoint.network)?;
            let index = kernel.interfaces.as_ref()?.index_of(&attachment.ifname)?;
            Some((index, Forwarding::of(network, &kernel.config.dns_zone)?))
        };
        let links = of_host.iter().filter_map(link).collect();
        self.resolved.update(None, resolved::Links::wanted(links));
    }

    /// Keeps the packets for a network that is or was exposed from leaving by the default route, in clear.
    pub(super) async fn hold_subnets(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        of_host: &[Attachment],
        pass: &mut Pass,
    ) {
        let networks = &input.intent.networks;
        let nets = |network: &Network| Vec::from_iter(network.subnets.iter().map(|subnet| subnet.net));
        let exposed = of_host.iter().filter_map(|attachment| networks.get(&attachment.endpoint.network));
        let subnets = [exposed.flat_map(nets).collect(), networks.values().flat_map(nets).collect()];
        if pass.is_resync || self.held_subnets.as_ref() != Some(&subnets) {
            let held = kernel.netlink.hold_subnets(&subnets[0], &subnets[1]).await;
            self.held_subnets = held.is_ok().then_some(subnets);
            pass.record(&EXPOSED_STEP, held);
        }
    }

    /// Keeps the host's Docker, if it has one, from choosing the subnet of a network for a bridge.
    pub(super) async fn mark_subnets(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        observed: &Links,
        pass: &mut Pass,
    ) {
        let Some(vxlan) = observed.vxlan.as_ref().filter(|vxlan| vxlan.up) else { return };
        let subnets = input.intent.networks.values().flat_map(|network| &network.subnets);
        let subnets: BTreeSet<_> = subnets
            .filter_map(|subnet| if let IpNet::V4(net) = subnet.net { Some(net.trunc()) } else { None })
            .collect();
        if (pass.is_resync || self.marked_subnets.as_ref() != Some(&subnets))
            && overlayd_docker::is_installed()
        {
            let marked = kernel.netlink.mark_subnets(&vxlan.name, &subnets).await;
            self.marked_subnets = marked.is_ok().then_some(subnets);
            pass.record(&SUBNETS_STEP, marked);
        }
    }

    /// Keeps the host's firewall from dropping what the BPF programs leave to the VXLAN device. A node without endpoints needs that
    /// too, for the replies to its clients.
    pub(super) fn admit_tunnel(&mut self, kernel: &Kernel, input: &ReconcileInput<'_>, pass: &mut Pass) {
        let wanted = self.firewall.want_tunnel(TunnelInput::new(&kernel.config, input.intent, input.me));
        pass.record(&TUNNEL_STEP, wanted.and_then(|()| self.firewall.tunnel_outcome().result()));
    }

    /// Waits until the node's endpoints can open connections to the outside, or that has failed.
    pub fn prepared(&self) -> impl Future<Output = ()> + use<> {
        self.firewall.prepared()
    }

    /// What the host's network stack is to do for endpoints.
    pub fn access(&self) -> Option<&HostAccess> {
        self.firewall.egress().map(|egress| &egress.access)
    }

    /// Waits until there is news about the host's firewall.
    pub async fn changed(&mut self) {
        self.firewall.changed().await;
    }

    /// The rules of the host's firewall that keep endpoints from the outside, or drop VXLAN from the tunnel.
    pub fn firewall_problems(&self) -> Vec<FirewallProblem> {
        let mut problems = self.firewall.egress_outcome().problems;
        let mut of_tunnel = self.firewall.tunnel_outcome().problems;
        of_tunnel.retain(|problem| !problems.contains(problem));
        problems.append(&mut of_tunnel);
        problems.into_iter().map(|Hinted { cause, hint, .. }| FirewallProblem { cause, hint }).collect()
    }
}
