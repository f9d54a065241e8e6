//! The reconciler's step that lets endpoints reach the host and the outside.

use overlay::reconcile::host_access::HostAccess;
use overlay::reconcile::links::Links;

use super::{Pass, Reconciler};
use crate::kernel::host_access;

impl Reconciler {
    /// Prepares the host's own network stack for endpoints.
    pub(super) async fn host_stack(&mut self, observed: &Links, pass: &mut Pass) -> anyhow::Result<()> {
        let (Some(tables), Some(services), Some(vxlan)) = (&self.tables, &self.services, &observed.vxlan)
        else {
            return Ok(());
        };
        let allowed = host_access::allow_route_lookups(&vxlan.name);
        pass.record(&"let the data path look up routes", allowed);
        // Without an endpoint, what is there does no harm.
        let Some(access) = HostAccess::new(&vxlan.name, tables, services) else { return Ok(()) };
        // The kernel does not report it when others change these settings.
        let verify = self.hooks.is_none();
        self.interfaces().await?;
        let Some(interfaces) = &self.interfaces else { return Ok(()) };
        let applied = self.host_stack.apply(&access, &self.netlink, interfaces.names(), verify).await;
        pass.record(&"let endpoints reach the host and the outside", applied);
        Ok(())
    }
}
