//! The reconciler's steps for the tunnel of an encrypted cluster. The device comes first, because the tables name it, and then
//! its routes, before any program can send. Its peers come last, when programs guard it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use overlay_abi::mark_for_tunnel;
use overlay_api::model::{TunnelStage, UnderlayFamily};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::reachability::SMALL_ECHO;
use overlay_core::datapath::reconcile::links::{LinkAction, TunnelDevice, Underlay};
use overlay_core::datapath::tunnel::{self, Peers, Shortcuts, Step};
use overlayd_kernel::netlink::{OverlayDevices, TunnelRoutes};
use overlayd_kernel::repairs;
use overlayd_kernel::{clock, host_settings, wireguard};
use tracing::{debug, info};

use super::{Kernel, Pass, ReconcileInput};
use crate::node::state::TunnelState;

/// The MTU of the device while the underlay is unknown. It allows IPv6.
const MTU_UNKNOWN: u16 = 1280;

/// What the reconciler remembers of the tunnel.
#[derive(Default)]
pub(super) struct Tunnel {
    peers: Peers,
    shortcuts: Shortcuts,
    pub(super) state: Option<TunnelState>,
    /// The index of the device to which `state` belongs, unless that must be read again.
    read_from: Option<u32>,
    /// The index of the device that this agent has completed, and the address that it has given it.
    completed: Option<(u32, Option<IpAddr>)>,
    /// The routes, if they are known.
    routes: Option<Option<TunnelRoutes>>,
    /// The routes that were last set.
    left_routes: Option<TunnelRoutes>,
    /// The peers from which the programs take translated packets, if they are known.
    translating: Option<BTreeMap<u32, IpAddr>>,
}

impl Kernel {
    /// The host's addresses in the private networks that carry the tunnel's packets whole.
    pub fn private_addresses(&self, underlay: &Underlay) -> Vec<IpNet> {
        let Some(interfaces) = self.interfaces.as_ref().filter(|_| underlay.tunnel != TunnelStage::Off)
        else {
            return Vec::new();
        };
        let family = UnderlayFamily::of(underlay.vtep);
        let private = interfaces.private_addresses(&self.config, underlay.vtep.is_ipv4()).into_iter();
        private.filter(|(_, mtu)| tunnel::mtu(*mtu, family) >= underlay.mtu).map(|(net, _)| net).collect()
    }
}

impl Tunnel {
    /// Returns the time until the trial of a shortcut needs a pass.
    pub(super) fn next_step(&self) -> Option<Duration> {
        self.shortcuts.is_trying().then_some(tunnel::TRIAL)
    }

    pub(super) fn forget(&mut self) {
        self.read_from = None;
        // Where there should be no routes, nobody makes any.
        self.routes.take_if(|routes| routes.is_some());
    }

    /// Creates, completes or removes the device.
    pub(super) async fn set_device(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        pass: &mut Pass,
    ) -> Result<()> {
        let name = kernel.config.tunnel_device.clone();
        let observed = kernel.interfaces().await?.tunnel(&name);
        let is_wanted = input.intent.encryption().has_tunnel();
        let was_up = self.state.as_ref().is_some_and(|state| state.device.up);
        if is_wanted && was_up && observed.as_ref().is_none_or(|(device, _)| !device.up) {
            repairs::report(format!("the device {name}"));
        }
        match (is_wanted, &observed) {
            (true, None) => {
                pass.record(
                    &format!("create the WireGuard device {name}"),
                    kernel.netlink.create_tunnel(&name).await,
                );
            }
            (false, Some((device, _))) if !device.in_user_space => {
                let action = LinkAction::Delete(name.clone());
                info!(%action, "device");
                pass.record(&action, kernel.netlink.apply(&action).await);
            }
            (false, None) => return Ok(()),
            (_, Some(_)) => {}
        }
        let Some(interfaces) = &mut kernel.interfaces else { return Ok(()) };
        if observed.is_none() || !is_wanted {
            kernel.netlink.update_named(interfaces, &name).await?;
        }
        let Some((device, index)) = interfaces.tunnel(&name) else { return Ok(()) };
        if is_wanted {
            pass.record(&"let packets out of the tunnel", host_settings::loosen_source_check(&name));
        }
        let own = input.intent.nodes.get(&input.me);
        let address = own.filter(|_| is_wanted).and_then(tunnel::device_address);
        let mtu = input.underlay.map_or(device.mtu.max(MTU_UNKNOWN), |underlay| underlay.mtu);
        let is_complete = self.completed == Some((index, address))
            && address.is_none_or(|address| interfaces.addresses().contains(&address))
            && (!is_wanted || device.up && device.mtu == mtu);
        if is_complete {
            return Ok(());
        }
        let mut result = Ok(());
        if is_wanted {
            info!(name, mtu, "bring the tunnel up");
            result = kernel.netlink.complete_tunnel(&name, mtu).await;
        }
        if result.is_ok() {
            result = kernel.netlink.set_tunnel_address(index, address).await;
        }
        kernel.netlink.update_named(interfaces, &name).await?;
        // Routes go when their device goes down.
        self.forget();
        self.completed = result.is_ok().then_some((index, address));
        pass.record(&format!("set up the WireGuard device {name}"), result);
        Ok(())
    }

    /// Sets the key and the peers.
    pub(super) fn set_peers(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        observed: &OverlayDevices,
        pass: &mut Pass,
    ) {
        let device =
            observed.links.tunnel.as_ref().zip(observed.ifindexes.get(&kernel.config.tunnel_device).copied());
        let is_wanted = input.intent.encryption().has_tunnel();
        match device {
            Some((device, index)) if is_wanted => {
                let result = self.configure_wireguard(kernel, input, device, index);
                pass.record(&"set the tunnel's key and peers", result);
                let result = self.try_shortcuts(kernel, input, device);
                pass.record(&"lead the tunnel through a private network", result);
            }
            // Only its program removes a device in user space.
            Some((device, _)) if self.state.take().is_some() => {
                let result = wireguard::read(device).and_then(|state| {
                    wireguard::apply(device, &Peers::removals(input.intent, input.me, &state))
                });
                pass.record(&"remove the tunnel's peers", result);
            }
            _ => self.state = None,
        }
        if self.state.is_none() || input.underlay.is_none() {
            self.shortcuts = Shortcuts::default();
        }
    }

    /// Tells the programs whose numbers WireGuard has. This comes before and after the peers change, so no number is ever taken for
    /// another peer's. It also comes before programs replace those of another build, to which peers send translated packets already.
    pub(super) fn set_translations(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        observed: &OverlayDevices,
        pass: &mut Pass,
    ) {
        let device = observed.links.tunnel.as_ref().filter(|_| input.intent.encryption().has_tunnel());
        let of = |wireguard: &tunnel::Device| tunnel::translating(input.intent, input.me, wireguard);
        let peers = match (device, &self.state) {
            (None, _) => Some(BTreeMap::new()),
            (Some(_), Some(state)) => Some(of(&state.wireguard)),
            // The step for the peers reports a device that cannot be read.
            (Some(device), None) if self.translating.is_none() => {
                Some(wireguard::read(device).as_ref().map(of).unwrap_or_default())
            }
            (Some(_), None) => None,
        };
        if let Some(peers) = peers.filter(|peers| self.translating.as_ref() != Some(peers)) {
            let result = kernel.data_path.set_translations(&peers);
            self.translating = result.is_ok().then_some(peers);
            pass.record(&"write the peers that get TCP without VXLAN", result);
        }
    }

    /// Sets the routes. Without the device, they lead nowhere.
    pub(super) async fn set_routes(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        pass: &mut Pass,
    ) -> Result<()> {
        let routes = match input.underlay {
            _ if !input.intent.encryption().has_tunnel() => None,
            None => return Ok(()),
            Some(underlay) => {
                let name = kernel.config.tunnel_device.clone();
                let device = kernel.interfaces().await?.tunnel(&name).filter(|(device, _)| device.up);
                let paths = input.reachability.path_mtus.iter().map(|(peer, mtu)| (*peer, *mtu));
                Some(TunnelRoutes {
                    device: device.map(|(_, index)| index),
                    source: underlay.vtep,
                    mark: mark_for_tunnel(kernel.mark),
                    has_nat: input.intent.nodes_behind_nat().next().is_some(),
                    is_behind_nat: input.intent.nodes.get(&input.me).is_some_and(|own| own.nat().is_some()),
                    narrow_paths: paths.filter(|(peer, mtu)| peer.is_ipv4() && *mtu < underlay.mtu).collect(),
                })
            }
        };
        if self.routes.as_ref() != Some(&routes) {
            let result = kernel.netlink.set_tunnel_routes(kernel.config.data_port, routes.as_ref()).await;
            if matches!(result, Ok(true)) && self.left_routes == routes {
                repairs::report("the routes and rules into the tunnel");
            }
            self.left_routes = routes.clone().filter(|_| result.is_ok());
            self.routes = result.is_ok().then_some(routes);
            pass.record(&"route packets into the tunnel", result.map(drop));
        }
        Ok(())
    }

    fn try_shortcuts(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        device: &TunnelDevice,
    ) -> Result<()> {
        let Some(underlay) = input.underlay else {
            return Ok(());
        };
        let Some(state) = &self.state else {
            return Ok(());
        };
        let Some(own) = input.intent.nodes.get(&input.me) else {
            return Ok(());
        };
        let subnets = kernel.private_addresses(underlay);
        let shortcuts_to = |peer: &Node| {
            let answers =
                input.intent.encryption().sends() && input.reachability.answers(peer.id) == Some(true);
            let private = &input.view.node(peer.id).filter(|_| answers)?.private;
            Some(tunnel::shortcuts(input.intent, (own, &subnets), (peer, private)))
        };
        let steps = self.shortcuts.plan(input.intent, &state.wireguard, clock::since_boot(), shortcuts_to);
        if steps.is_empty() {
            return Ok(());
        }
        self.read_from = None;
        wireguard::apply(device, &steps)?;
        let echo = kernel.data_path.echo_client()?;
        for step in steps {
            if let Step::PutPeer { allowed: peer, .. } = step {
                echo.probe(underlay, kernel.config.data_port, kernel.mark, peer, SMALL_ECHO)?;
            }
        }
        Ok(())
    }

    fn configure_wireguard(
        &mut self,
        kernel: &Kernel,
        input: &ReconcileInput<'_>,
        device: &TunnelDevice,
        index: u32,
    ) -> Result<()> {
        let Tunnel { peers, shortcuts, state, read_from, .. } = self;
        let is_current = read_from.take() == Some(index)
            && input.intent.encryption().step.is_none()
            && !shortcuts.is_trying();
        let left = state.take().map(|state| state.wireguard);
        let mut wireguard = match left.clone().filter(|_| is_current) {
            Some(left) => left,
            None => Arc::new(wireguard::read(device)?),
        };
        if left.is_some_and(|left| {
            (left.secret, left.port) != (wireguard.secret, wireguard.port)
                || left.peers.keys().any(|key| !wireguard.peers.contains_key(key))
        }) {
            repairs::report(format!("the key, the port or the peers of {}", device.name));
        }
        let steps = if input.underlay.is_some() {
            let secret = input.tunnel_secret.context("this node has no key yet")?;
            let port = kernel.config.tunnel_port;
            let secret = (wireguard.secret != Some(secret)).then_some(Step::SetSecret(secret));
            let port = (wireguard.port != port).then_some(Step::SetPort(port));
            shortcuts.note_new_peers(input.intent, &wireguard);
            let peers = peers.plan(input.intent, input.me, &wireguard, clock::since_boot());
            port.into_iter().chain(secret).chain(peers).collect()
        } else {
            // A clone with the node's key would draw the node's packets to itself.
            Peers::removals(input.intent, input.me, &wireguard)
        };
        if !steps.is_empty() {
            debug!(?steps, "tunnel");
            wireguard::apply(device, &steps)?;
            wireguard = Arc::new(wireguard::read(device)?);
        }
        // A handshake that is missing may come at any moment.
        *read_from = wireguard.peers.values().all(|peer| peer.handshake.is_some()).then_some(index);
        *state = Some(TunnelState { device: device.clone(), wireguard, found: peers.found() });
        Ok(())
    }
}
