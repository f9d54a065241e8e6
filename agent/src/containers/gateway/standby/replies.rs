//! Keeps containers' replies on their way while the agent is away. Docker connects a container to a bridge without asking the agent,
//! and may give it the default route there.

use std::collections::BTreeMap;
use std::convert::Infallible;

use overlay_core::config::Config;
use overlay_core::containers::names::Knowledge;
use overlay_core::datapath::reconcile::desired::{self, Host};
use overlay_core::datapath::reconcile::links::VethSpec;
use overlayd_kernel::netlink::Netlink;
use tracing::info;

/// The endpoints' interfaces, as far as their routes go. The standby knows neither their MTUs nor the names of their host ends.
pub(super) fn veths(
    config: &Config,
    Knowledge { me, intent, view, attachments, .. }: &Knowledge,
) -> Vec<VethSpec> {
    let host = Host { me: *me, config, underlay: None, path_mtus: &BTreeMap::new(), mark: 0 };
    desired::links(&host, intent, view, attachments).veths.into_values().collect()
}

/// Adds the routing rules of each container that comes to need them.
pub(super) async fn keep_routed(veths: Vec<VethSpec>) -> Infallible {
    if !veths.is_empty() {
        let Err(error) = Netlink::add_rules_on_demand(&veths).await;
        info!(
            cause = format!("{error:#}"),
            hint = "restart the standby with CAP_NET_ADMIN and CAP_NET_BROADCAST",
            "containers get no routing rules until the agent is back"
        );
    }
    std::future::pending().await
}
