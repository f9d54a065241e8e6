//! Evens out replicas that a drain or a lost host has left uneven. Only a container that is replaced anyway changes its host.

use super::{Planner, ServicePlan};
use crate::compose::ComposeError;

impl<'a> Planner<'a> {
    /// Moves replacements from the fullest hosts to the emptiest of the `open` ones in their zones. No host loses its last container.
    pub(super) fn respread(
        self,
        plan: &mut ServicePlan<'a>,
        mut open: Vec<usize>,
        earlier: &[ServicePlan<'a>],
    ) -> Result<(), ComposeError> {
        open.retain(|host| {
            self.cluster.hosts[*host].survey().is_some() && self.image(plan.service, *host).is_ok()
        });
        loop {
            let replacing =
                plan.hosts.iter().filter(|(_, it)| it.reason.is_some() && it.count > it.kept.len());
            let fullest = replacing.map(|(host, it)| (it.count, *host)).max();
            let Some((most, from)) = fullest else { return Ok(()) };
            let zones = |host: usize| plan.service.deploy.zones(&self.cluster.hosts[host]);
            let near = open.iter().filter(|host| zones(**host) == zones(from));
            let emptiest = near.map(|host| (plan.hosts.get(host).map_or(0, |it| it.count), *host)).min();
            let Some((fewest, to)) = emptiest else { return Ok(()) };
            if most < fewest + 2 {
                return Ok(());
            }
            for (host, count) in [(from, most - 1), (to, fewest + 1)] {
                let mut on_host = self.on_host(plan, host, count, earlier)?;
                // The services that restart with this one go by the reason.
                on_host.reason = on_host.reason.or_else(|| plan.hosts.get(&host)?.reason.clone());
                plan.hosts.insert(host, on_host);
            }
        }
    }
}
