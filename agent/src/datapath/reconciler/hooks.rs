//! The reconciler's steps that attach, replace and detach BPF programs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use overlay_core::config::MeshHook;
use overlay_core::datapath::reconcile::desired;
use overlay_core::datapath::reconcile::links::{HostDevice, Links};
use overlay_core::datapath::reconcile::mesh::{Busy, Mesh, XdpState};
use overlay_core::datapath::reconcile::scope::{self, Changed};
use overlay_core::datapath::reconcile::tables::{Program, ServiceTables};
use overlayd_kernel::netlink::OverlayDevices;
use overlayd_kernel::repairs;
use tracing::{info, warn};

use super::{Kernel, Pass, ReconcileInput};

/// The programs on the devices of containers.
const OF_CONTAINERS: [Program; 3] = [Program::TcEndpoint, Program::TcBridgeOut, Program::TcBridgeIn];

/// A program, with the name of its device.
type Hook = (Program, String);

/// The attached programs, each with the index of its device.
#[derive(Default)]
pub(super) struct Hooks {
    /// Those that the pass visits. Nobody reports when others change them, so they are read again after [`Hooks::forget`].
    pub(super) attached: Option<BTreeMap<Hook, u32>>,
    /// The same as the passes have left them. What differs from this, others have changed.
    left: BTreeMap<Hook, u32>,
    /// Those of the containers that the pass leaves alone.
    set_aside: BTreeMap<Hook, u32>,
    pub(super) mesh: Mesh,
    /// The index of an underlay device on which XDP does not work, and the reason.
    xdp_failure: Option<(u32, String)>,
}

impl Hooks {
    /// Whether a device has this program, or that of an earlier agent in its place.
    pub(super) fn runs(&self, kernel: &Kernel, program: Program, ifname: &str) -> bool {
        self.attached.as_ref().is_some_and(|hooks| hooks.contains_key(&(program, ifname.to_owned())))
            || kernel.data_path.runs_earlier_program(program, ifname).unwrap_or(false)
    }

    pub(super) fn forget(&mut self) {
        self.left = self.attached.take().unwrap_or_default();
    }

    /// Leaves in the known hooks only those of the host and of the changed containers. Call it before their bridges are looked up again.
    pub(super) fn set_others_aside(
        &mut self,
        changed: Option<&Changed>,
        on_bridges: impl Iterator<Item = Hook>,
    ) {
        let visited: Option<BTreeSet<_>> = changed.map(|it| {
            let endpoints = it.devices.iter().map(|name| (Program::TcEndpoint, name.clone()));
            endpoints.chain(on_bridges).collect()
        });
        let known = self.attached.as_mut().unwrap_or(&mut self.left);
        let others = &mut self.set_aside;
        others.extend(
            known.extract_if(.., |(program, _), _| visited.is_some() && OF_CONTAINERS.contains(program)),
        );
        known.extend(scope::take(others, visited.as_ref()));
    }

    /// Brings the hooks up to date. Programs on former maps share no flows with this agent's, so all of them are replaced in
    /// one pass, as soon as the new maps have all that the former ones have.
    pub(super) fn apply(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        observed: &OverlayDevices,
        services: Option<&ServiceTables>,
        on_bridges: impl Iterator<Item = Hook>,
        pass: &mut Pass,
    ) -> anyhow::Result<()> {
        if kernel.data_path.needs_handover() && (!input.complete || input.underlay_is_awaited()) {
            return Ok(());
        }
        kernel.data_path.begin_handover(&kernel.config.idle);
        let earlier_programs_run = self.replace(kernel, input, observed, services, on_bridges, pass);
        kernel.data_path.finish_handover(&kernel.config.idle);
        if earlier_programs_run? {
            return Ok(());
        }
        for version in kernel.data_path.remove_other_versions()? {
            info!(version, "removed the pinned maps of another version, which no program reads any more");
        }
        Ok(())
    }

    /// Attaches the programs of new endpoints, so that these can answer before services send clients to them.
    pub(super) fn attach_new_endpoints(
        &self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        links: &Links,
        former_veths: &BTreeSet<String>,
        pass: &mut Pass,
    ) {
        let desired =
            desired::hooks(&input.host(&kernel.config, kernel.mark), links, &BTreeSet::new(), &self.mesh);
        for (program, ifname) in desired {
            if program != Program::TcEndpoint || former_veths.contains(&ifname) {
                continue;
            }
            // After the agent's start, every endpoint seems new. The programs that an earlier run attached are replaced
            // later, when all tables are complete.
            if kernel.data_path.attached(program, &ifname).unwrap_or(true)
                || kernel.data_path.runs_earlier_program(program, &ifname).unwrap_or(true)
            {
                continue;
            }
            info!(%program, ifname, "attach");
            pass.record(&format!("attach {program} to {ifname}"), kernel.data_path.attach(program, &ifname));
        }
    }

    /// Attaches and detaches programs. Returns whether some of an earlier agent may be left.
    ///
    /// A hook keeps the program of an earlier agent until the facts are complete: that program may read maps of another
    /// layout, which already have the peers' entries while the new maps do not. While a member's underlay is unknown,
    /// its programs stay attached, because the address may come back in a moment.
    fn replace(
        &mut self,
        kernel: &mut Kernel,
        input: &ReconcileInput<'_>,
        observed: &OverlayDevices,
        services: Option<&ServiceTables>,
        on_bridges: impl Iterator<Item = Hook>,
        pass: &mut Pass,
    ) -> anyhow::Result<bool> {
        let published =
            services.is_some_and(|services| !services.ports.is_empty()) || !input.floating.entries.is_empty();
        let ifindex = input.underlay.map(|underlay| underlay.xdp_device().1);
        let underlay_is_awaited = input.underlay_is_awaited();
        let xdp_hook = input.underlay.map(|underlay| (Program::XdpEntry, underlay.xdp_device().0.to_owned()));
        let xdp_runs = xdp_hook.as_ref().is_some_and(|hook @ (program, device)| match &self.attached {
            Some(hooks) if !hooks.contains_key(hook) => false,
            // A device that was created again under its name has lost the program.
            Some(hooks) if hooks.get(hook) == ifindex.as_ref() => true,
            _ => {
                kernel.data_path.attached(*program, device).unwrap_or(false)
                    || kernel.data_path.runs_earlier_program(*program, device).unwrap_or(false)
            }
        });
        if let (Some(ifindex), Some(losses)) = (ifindex, kernel.data_path.xdp_losses()?) {
            warn!(losses, "published ports use tc instead of XDP from now on");
            self.xdp_failure = Some((ifindex, losses));
        }
        let failure = self.xdp_failure.as_ref().filter(|(of, _)| Some(*of) == ifindex);
        let xdp = XdpState {
            attached: xdp_runs,
            error: failure.map(|(_, why)| &**why),
            busy: Busy::of(input.intent, input.me, input.now).filter(|_| !input.is_booting),
            encryption: input.intent.encryption(),
        };
        if !underlay_is_awaited {
            self.mesh = Mesh::decide(&kernel.config, published, input.underlay, xdp);
        }
        let others = kernel.interfaces.as_ref().map(|interfaces| interfaces.of_host(&kernel.config));
        let mut others = others.unwrap_or_default();
        if let Some(underlay) = input.underlay {
            // These may have no addresses of their own.
            let uplinks = underlay.others.iter();
            others
                .extend(uplinks.map(|uplink| HostDevice { name: uplink.device.clone(), has_ethernet: true }));
            let vpns = underlay.vpns.iter();
            others.extend(vpns.map(|vpn| HostDevice { name: vpn.device.clone(), has_ethernet: false }));
            others.retain(|device| device.name != underlay.device);
        }
        let host = input.host(&kernel.config, kernel.mark);
        let mut desired = desired::hooks(&host, &observed.links, &others, &self.mesh);
        if services.is_some_and(|tables| tables.lookups.ports && tables.lookups.screens) {
            desired.insert((Program::TcClient, desired::LOOPBACK.to_owned()));
        }
        desired.extend(on_bridges);
        if self.mesh.keeps_xdp(&kernel.config, xdp) {
            desired.extend(xdp_hook);
        }
        let (known, left, mut hooks) =
            (self.attached.take(), std::mem::take(&mut self.left), BTreeMap::new());
        let index_of = |ifname: &str| {
            let ours = observed.ifindexes.get(ifname).copied();
            ours.or_else(|| kernel.interfaces.as_ref()?.index_of(ifname))
        };
        let indexes: Vec<_> =
            desired.iter().map(|(_, ifname)| index_of(ifname).unwrap_or_default()).collect();
        let mut earlier_programs_run = false;
        for (hook @ (program, ifname), index) in desired.iter().zip(indexes) {
            if index != 0 && known.as_ref().is_some_and(|known| known.get(hook) == Some(&index)) {
                hooks.insert(hook.clone(), index);
                continue;
            }
            if kernel.data_path.attached(*program, ifname).unwrap_or(false)
                && keep_first(kernel, *program, ifname)
            {
                hooks.insert(hook.clone(), index);
                continue;
            }
            if !input.complete && kernel.data_path.runs_earlier_program(*program, ifname).unwrap_or(false) {
                earlier_programs_run = true;
                continue;
            }
            if *program == Program::XdpUnderlay && !hooks.contains_key(&(Program::XdpEntry, ifname.clone())) {
                continue;
            }
            info!(%program, ifname, "attach");
            let attached = kernel.data_path.attach(*program, ifname);
            if let (Program::XdpEntry, MeshHook::Auto, Some(ifindex), Err(error)) =
                (program, kernel.config.mesh_hook, ifindex, &attached)
            {
                // The tc program still does the same work, so no traffic is lost. The next pass reports the reason.
                info!(ifname, %error, "the device does not support native XDP");
                self.xdp_failure = Some((ifindex, format!("does not support native XDP: {error:#}")));
                continue;
            }
            if attached.is_ok() {
                if left.get(hook) == Some(&index) {
                    repairs::report(format!("the BPF programs on {ifname}"));
                }
                hooks.insert(hook.clone(), index);
            }
            earlier_programs_run |=
                attached.is_err() && kernel.data_path.runs_earlier_program(*program, ifname).unwrap_or(true);
            pass.record(&format!("attach {program} to {ifname}"), attached);
        }
        let pinned = match known {
            Some(known) => known,
            None => {
                let links = kernel.data_path.links().context("cannot list the pinned links")?;
                links
                    .into_iter()
                    .filter(|it| !self.set_aside.contains_key(it))
                    .map(|hook| (hook, 0))
                    .collect()
            }
        };
        for ((program, ifname), index) in pinned {
            if desired.contains(&(program, ifname.clone())) {
                continue;
            }
            if underlay_is_awaited
                && !matches!(
                    program,
                    Program::TcEndpoint
                        | Program::TcOverlay
                        | Program::TcHost
                        | Program::TcGateway
                        | Program::TcBridgeOut
                        | Program::TcBridgeIn
                )
            {
                hooks.insert((program, ifname), index);
                earlier_programs_run = true;
                continue;
            }
            info!(%program, ifname, "detach");
            pass.record(
                &format!("detach {program} from {ifname}"),
                kernel.data_path.detach(program, &ifname),
            );
        }
        self.attached = Some(hooks);
        Ok(earlier_programs_run)
    }
}

/// Keeps an attached program ahead of those of others. Returns whether it is still attached.
fn keep_first(kernel: &mut Kernel, program: Program, ifname: &str) -> bool {
    match kernel.data_path.overtake(program, ifname) {
        Ok(ahead) if ahead.is_empty() => {}
        Ok(ahead) => repairs::report(format!(
            "the order of the BPF programs on {ifname} ({} came first)",
            ahead.join(", ")
        )),
        Err(_) => return kernel.data_path.attached(program, ifname).unwrap_or(false),
    }
    true
}
