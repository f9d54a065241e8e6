//! The reconciler's step that lets floating addresses move past agents that are away. The holder tells the data paths of those nodes, and
//! each data path knows whom it may believe.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use overlay_core::addresses::EgressIpId;
use overlay_core::datapath::reconcile::floating::{EgressIpEntry, Notice};
use overlay_core::datapath::reconcile::links::Underlay;
use overlayd_kernel::process::tasks;
use tokio::task::JoinSet;
use tracing::debug;

use super::{Kernel, Pass, ReconcileInput};

/// The pause between two notices. No answer tells whether one has arrived.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// What the step remembers.
#[derive(Default)]
pub(super) struct Takeovers {
    /// The version of the intent and the egress IPs whose candidates the data path has.
    candidates_of: Option<(u64, BTreeMap<EgressIpId, EgressIpEntry>)>,
    /// What the task sends, to which VTEPs, and by which device.
    notices: Option<(Vec<(IpAddr, Notice)>, Underlay)>,
    task: JoinSet<()>,
}

impl Takeovers {
    pub(super) fn apply(&mut self, kernel: &mut Kernel, input: &ReconcileInput<'_>, pass: &mut Pass) {
        let basis = Some((input.intent.version, input.floating.egress_ips.clone()));
        if self.candidates_of != basis {
            let written = kernel.data_path.set_candidates(&input.floating.candidates(input.intent, input.me));
            self.candidates_of = basis.filter(|_| written.is_ok());
            pass.record(&"write the candidates for the floating IPs", written);
        }
        pass.record(&"tell nodes without an agent of the floating IPs", self.send_notices(kernel, input));
    }

    fn send_notices(&mut self, kernel: &Kernel, input: &ReconcileInput<'_>) -> Result<()> {
        let wanted = input.underlay.and_then(|underlay| {
            let notices = input.floating.notices(underlay.vtep, input.intent, input.view);
            (!notices.is_empty()).then(|| (notices, underlay.clone()))
        });
        if wanted == self.notices {
            return Ok(());
        }
        self.task = JoinSet::new();
        self.notices = None;
        let Some((notices, underlay)) = wanted.clone() else { return Ok(()) };
        let client = kernel.data_path.echo_client()?;
        let data_port = kernel.config.data_port;
        let mark = kernel.mark;
        self.task.spawn(tasks::endless("takeovers", async move {
            loop {
                for (peer, notice) in &notices {
                    if let Err(error) = client.notify(&underlay, data_port, mark, *peer, *notice) {
                        debug!(%peer, error = format!("{error:#}"), "cannot tell a node of a floating IP");
                    }
                }
                tokio::time::sleep(NOTICE_INTERVAL).await;
            }
        }));
        self.notices = wanted;
        Ok(())
    }
}
