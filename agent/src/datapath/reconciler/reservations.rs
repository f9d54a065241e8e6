//! The reconciler's step that binds the published ports, so that the host's programs cannot.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use overlay_api::model::Protocol;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::reservations::{self, YieldedPorts};
use overlay_core::datapath::reconcile::tables::ServiceTables;
use overlayd_cluster::store::YIELDED_PORTS_FILE;
use overlayd_kernel::{clock, host_settings, ports};
use tracing::{debug, warn};

use super::{Pass, ReconcileInput};

/// The agent's sockets on the published ports.
pub(super) struct Reservations {
    /// A port without a socket is tried again in the next periodic pass.
    sockets: BTreeMap<(Protocol, SocketAddr), Option<OwnedFd>>,
    yielded: YieldedPorts,
    /// The file of these ports, and what was last written there.
    path: PathBuf,
    stored: String,
}

impl Reservations {
    pub(super) fn start(config: &Config) -> Self {
        let path = config.state_dir.join(YIELDED_PORTS_FILE);
        let stored = fs::read_to_string(&path).unwrap_or_default();
        let yielded = YieldedPorts::from_text(&stored, clock::since_boot());
        Self { sockets: BTreeMap::new(), yielded, path, stored }
    }

    /// No failure here keeps a client from its service, so none counts as a failed step.
    pub(super) fn apply(&mut self, input: &ReconcileInput<'_>, tables: Option<&ServiceTables>, pass: &Pass) {
        let Some(tables) = tables else { return };
        let Some(node) = input.intent.nodes.get(&input.me) else { return self.sockets.clear() };
        let endpoints = input.shown.endpoints.values().take_while(|_| !input.shown.deadlines.is_empty());
        let held = endpoints.map(|it| &it.endpoint).filter(|it| it.is_held());
        let first_ephemeral = host_settings::first_ephemeral_port().unwrap_or(u16::MAX);
        let wanted = reservations::wanted((input.intent, tables), node.addr, held, first_ephemeral);
        let now = clock::since_boot();
        self.sockets.retain(|key, socket| wanted.contains(key) && (socket.is_some() || !pass.is_resync));
        for (protocol, address) in wanted {
            self.sockets.entry((protocol, address)).or_insert_with(|| {
                let socket = ports::reserve(protocol, address).inspect_err(|error| match error.kind() {
                    ErrorKind::AddrInUse => self.yielded.note((protocol, address.port()), now),
                    _ => debug!(%protocol, %address, %error, "cannot bind a published port"),
                });
                socket.ok()
            });
        }
        self.yielded.expire(now);
        for ((protocol, address), socket) in &mut self.sockets {
            socket.take_if(|_| self.yielded.contains((*protocol, address.port())));
        }
        let text = self.yielded.to_text();
        if text != self.stored {
            let partial = self.path.with_extension("partial");
            let write = |file: &mut fs::File| file.write_all(text.as_bytes());
            if let Err(error) = overlay_files::replace_via(&partial, &self.path, 0o600, write) {
                warn!(%error, "cannot store the published ports that the host's processes have");
            }
            self.stored = text;
        }
    }
}
