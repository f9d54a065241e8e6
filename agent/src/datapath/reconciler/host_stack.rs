//! The reconciler's step that lets endpoints reach the host and the outside.

use overlay_api::FirewallProblem;
use overlay_api::text::Hinted;
use overlay_core::datapath::reconcile::host_access::HostAccess;
use overlay_core::datapath::reconcile::links::Links;
use overlayd_kernel::firewall::Wanted;
use overlayd_kernel::host_access;

use super::{Pass, Reconciler};

/// The name of the step.
const STEP: &str = "let endpoints reach the host and the outside";

impl Reconciler {
    /// Prepares the host's own network stack for endpoints.
    pub(super) async fn host_stack(&mut self, observed: &Links, pass: &mut Pass) -> anyhow::Result<()> {
        let (Some(tables), Some(services), Some(vxlan)) = (&self.tables, &self.services, &observed.vxlan)
        else {
            return Ok(());
        };
        let allowed = host_access::allow_route_lookups(&vxlan.name);
        pass.record(&"let the data path look up routes", allowed);
        let Some(access) = HostAccess::new(&vxlan.name, tables, services) else {
            // Without an endpoint, what is there does no harm.
            return self.firewall.want(None, std::iter::empty());
        };
        let is_known =
            !self.is_resync() && self.firewall.wanted().is_some_and(|wanted| wanted.access == access);
        if !is_known || pass.previous.contains_key(STEP) {
            pass.record(&STEP, self.netlink.add_host_routes(&access.device, access.mtu).await);
            let wanted = Wanted { access, outside: self.netlink.default_devices().await };
            let devices: Vec<String> = self.interfaces().await?.names().collect();
            pass.record(&STEP, self.firewall.want(Some(wanted), devices.into_iter()));
        }
        pass.record(&STEP, self.firewall.result());
        Ok(())
    }

    /// Waits until the node's endpoints can open connections to the outside, or that has failed.
    pub fn firewall_prepared(&self) -> impl Future<Output = ()> + use<> {
        self.firewall.prepared()
    }

    /// Waits until there is news about the host's firewall.
    pub async fn firewall_changed(&mut self) {
        self.firewall.changed().await;
    }

    /// The rules of the host's firewall that keep endpoints from the outside.
    pub fn firewall_problems(&self) -> Vec<FirewallProblem> {
        self.firewall
            .problems()
            .into_iter()
            .map(|Hinted { cause, hint, .. }| FirewallProblem { cause, hint })
            .collect()
    }
}
