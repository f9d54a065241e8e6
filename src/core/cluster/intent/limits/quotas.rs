//! How much of the intent one worker may take. A command is tried on a copy, so a quota counts what the command really
//! adds, whichever command it is.

use std::collections::BTreeMap;

use ipnet::IpNet;
use overlay_api::model::{NetworkId, NodeId};

use super::refusal;
use crate::cluster::codec;
use crate::cluster::intent::{Command, GrantBlock, GrantMac, Intent, IntentError, State, apply};
use crate::cluster::model::Service;

/// The addresses that a worker may have in a subnet of any size. One real host can fill a /24.
const MIN_ADDRESSES: usize = 256;
/// The addresses that it may have in a large subnet: twice the endpoints of a node.
const MAX_ADDRESSES: usize = 16_384;
/// Its blocks in all networks: more than a node's endpoints need if each asks for two addresses and a MAC address.
const MAX_BLOCKS: usize = 32_768;
const MAX_SERVICES: usize = 1000;
/// The encoded size of its services with their labels, in bytes.
const MAX_SERVICE_BYTES: usize = 2 << 20;
/// The drains of all nodes, up to which a worker may add one: as many as a node knows backends.
const MAX_DRAINS: usize = 65_535;

/// Something that has a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    /// Addresses in blocks, and virtual addresses.
    Addresses(NetworkId, IpNet),
    Blocks,
    Services,
    ServiceBytes,
    Drains,
}

impl Command {
    /// The command as a manager takes it from `worker`: a new service gets an id that says whose quota it uses.
    #[must_use]
    pub fn by_worker(mut self, worker: NodeId) -> Self {
        if let Self::CreateService(request) = &mut self {
            request.id = request.id.created_by(worker);
        }
        self
    }

    /// Whether a worker can take something from the others with this command.
    pub const fn has_quota(&self) -> bool {
        matches!(
            self,
            Self::GrantBlock(_)
                | Self::GrantMac(_)
                | Self::ReleaseBlock(_)
                | Self::CreateService(_)
                | Self::UpdateService { .. }
                | Self::DrainBackend { since: Some(_), .. }
        )
    }
}

impl Intent {
    /// Checks a command [by a worker](Command::by_worker).
    ///
    /// # Errors
    /// [`IntentError::Limit`], or the error of [`apply`].
    pub fn check_quotas(&self, worker: NodeId, command: &Command) -> Result<(), IntentError> {
        self.check_worker_ports(command)?;
        // `apply` grants addresses to an unknown node, and a worker of 0.5.0 asks for them.
        if let Command::GrantBlock(GrantBlock { network, .. }) | Command::GrantMac(GrantMac { network, .. }) =
            command
            && let Some(network) = self.networks.get(network)
        {
            self.check_in_network(worker, network)?;
        }
        let mut state = State::without_secrets(self.clone());
        if command.level() > self.level() {
            apply(&mut state, &Command::RaiseLevel(command.level()))?;
        }
        apply(&mut state, command)?;
        for (resource, used) in usage(&state.intent, worker, command) {
            let limit = resource.limit();
            if used > limit && used > usage(self, worker, command).get(&resource).copied().unwrap_or(0) {
                return Err(resource.exceeded(self, worker));
            }
        }
        Ok(())
    }
}

/// What `worker` uses. Sizes are counted only if `command` is about them, because that takes longer.
fn usage(intent: &Intent, worker: NodeId, command: &Command) -> BTreeMap<Resource, usize> {
    let services = || intent.services.values().filter(|service| service.id == service.id.created_by(worker));
    let blocks = || {
        let all = intent.grants.iter().flat_map(|(id, grants)| grants.blocks.iter().map(move |it| (*id, it)));
        all.filter(|(_, block)| block.node == worker)
    };
    let mut used = BTreeMap::from([
        (Resource::Blocks, blocks().count()),
        (Resource::Services, services().count()),
        (Resource::Drains, intent.services.values().map(|service| service.drained.len()).sum()),
    ]);
    if matches!(command, Command::CreateService(_) | Command::UpdateService { .. }) {
        let size = |service: &Service| codec::encode(service).map_or(MAX_SERVICE_BYTES, |bytes| bytes.len());
        used.insert(Resource::ServiceBytes, services().map(size).sum());
    }
    let granted = blocks().map(|(network, block)| (network, block.first, block.count as usize));
    let vips = services().flat_map(|service| &service.vips).map(|vip| (vip.network, vip.address, 1));
    for (network, address, count) in granted.chain(vips) {
        if let Some(subnet) = intent.networks.get(&network).and_then(|network| network.subnet_of(address)) {
            *used.entry(Resource::Addresses(network, subnet.net)).or_default() += count;
        }
    }
    used
}

impl Resource {
    fn limit(self) -> usize {
        match self {
            Self::Addresses(_, subnet) => {
                let size = 1_usize << (subnet.max_prefix_len() - subnet.prefix_len()).min(16);
                (size / 4 * 3).clamp(MIN_ADDRESSES, MAX_ADDRESSES)
            }
            Self::Blocks => MAX_BLOCKS,
            Self::Services => MAX_SERVICES,
            Self::ServiceBytes => MAX_SERVICE_BYTES,
            Self::Drains => MAX_DRAINS,
        }
    }

    fn exceeded(self, intent: &Intent, worker: NodeId) -> IntentError {
        const FEWER_SERVICES: &str =
            "on a manager, remove unused services with `overlayctl service rm`, or create this one there";
        let (what, hint) = match self {
            Self::Addresses(network, subnet) => (
                format!(
                    "addresses of {subnet} in the network {}",
                    intent.networks.get(&network).map_or("", |network| network.name.as_str())
                ),
                "remove endpoints or services of this node, use other nodes, or create a network with a larger subnet",
            ),
            Self::Blocks => {
                ("blocks of addresses".to_owned(), "remove endpoints of this node, or use other nodes")
            }
            Self::Services => ("services".to_owned(), FEWER_SERVICES),
            Self::ServiceBytes => ("bytes of services and their labels".to_owned(), FEWER_SERVICES),
            Self::Drains => {
                let cause =
                    format!("the cluster has {MAX_DRAINS} drained backends, and a worker may add no more");
                return refusal(cause, "drain it on a manager");
            }
        };
        let (hostname, limit) = (intent.hostname(worker), self.limit());
        refusal(format!("the worker {hostname} would exceed its quota of {limit} {what}"), hint)
    }
}
