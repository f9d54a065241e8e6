//! Blames a container's bandwidth limit for the harm to its connections. A limit that only slows a container down is no fault.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::{Bandwidth, Direction, EndpointId};

use super::harm::Scene;
use super::kinds::{FindingKind, is_harm};
use super::symptoms::symptom;
use crate::cluster::facts::Symptom;
use crate::datapath::reconcile::desired::container_id;

/// The lead over its rate from which a container counts as at its limit. The data path drops packets from 250 ms on.
const MIN_DEBT: Duration = Duration::from_millis(125);

/// How long a limit explains harm after it was reached. Stalled connections outlast their cause.
const MEMORY: Duration = Duration::from_mins(1);

/// The state of one direction of a container's limit in the data path.
#[derive(Debug, Clone, Copy)]
pub struct Policer {
    /// The container's [id](container_id).
    pub container: u32,
    /// The direction.
    pub direction: Direction,
    /// The limit.
    pub rate: Bandwidth,
    /// When the admitted bytes are paid for, since the host's boot.
    pub paid_until: Duration,
}

/// The limits that this node's containers have lately reached, and when.
#[derive(Debug, Default)]
pub struct Saturation(BTreeMap<(u32, Direction), (Bandwidth, Duration)>);

impl Saturation {
    /// Records a reading of all policers. `drops` are the lasting drop reasons of the packets that endpoints send.
    pub fn record(
        &mut self,
        scene: &Scene<'_>,
        policers: &[Policer],
        drops: &[(EndpointId, &str)],
        now: Duration,
    ) {
        self.0.retain(|_, (_, reached_at)| now < *reached_at + MEMORY);
        let senders = drops.iter().filter(|(_, reason)| *reason == "bandwidth");
        let senders: Vec<u32> =
            senders.filter_map(|(id, _)| Some(container_id(&scene.attachments.get(id)?.netns))).collect();
        for &Policer { container, direction, rate, paid_until } in policers {
            if paid_until >= now + MIN_DEBT || direction == Direction::Out && senders.contains(&container) {
                self.0.insert((container, direction), (rate, now));
            }
        }
    }

    /// Returns a symptom for each of these limits whose container has a part in the `own` harm, or in that of another node.
    pub fn symptoms(&self, scene: &Scene<'_>, own: &[Symptom]) -> Vec<Symptom> {
        let mut symptoms = Vec::new();
        for ((container, direction), (rate, _)) in &self.0 {
            let attachments =
                scene.attachments.values().filter(|attachment| container_id(&attachment.netns) == *container);
            for endpoint in attachments.map(|attachment| &attachment.endpoint) {
                let name = endpoint.name.to_string();
                let others = scene.view.nodes().filter(|(node, _)| *node != scene.me);
                let announced = others.flat_map(|(_, fact)| &fact.report.symptoms);
                let mut harms =
                    own.iter().chain(announced).filter(|symptom| may_come_from_loss(&symptom.kind));
                if !harms.any(|harm| harm.endpoints.contains(&name) || harm.servers.contains(&name)) {
                    continue;
                }
                let service = endpoint.service.as_ref().map(|membership| membership.service.to_string());
                let mut hint = format!(
                    "raise the limit, or use fewer connections at once; it is the container's label {}",
                    Bandwidth::label(*direction)
                );
                if let Some(service) = &service {
                    hint += &format!(
                        ", or `overlayctl service update {service} --bandwidth-{direction} RATE` sets it"
                    );
                }
                let verb = if *direction == Direction::Out { "sends" } else { "receives" };
                let text = format!("a container {verb} more than its bandwidth limit allows");
                symptoms.push(Symptom {
                    evidence: vec![format!("Overlay drops what {name} {verb} beyond {rate}")],
                    endpoints: vec![name],
                    service,
                    ..symptom(
                        FindingKind::BandwidthExhausted,
                        [&text, "its connections stall or fail", &hint],
                    )
                });
            }
        }
        symptoms
    }
}

fn may_come_from_loss(kind: &str) -> bool {
    is_harm(kind) && !FindingKind::RequestsUnanswered.is(kind) && !FindingKind::KernelDrops.is(kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, attachment};

    #[test]
    fn a_limit_is_blamed_only_if_it_is_reached_and_its_container_loses_packets() {
        let mut world = World::new();
        let limited = attachment(1, &world.network("mynet"), [10, 1, 0, 9]);
        let container = container_id(&limited.netns);
        world.add_local(limited);
        let World { me, intent, view, attachments, .. } = &world;
        let scene = Scene { me: *me, intent, view, attachments, boot: Duration::ZERO };
        let is_blamed = |debt, kind, server: &str| {
            let paid_until = Duration::from_millis(debt);
            let policer =
                Policer { container, direction: Direction::In, rate: "1mbit".parse().unwrap(), paid_until };
            let mut saturation = Saturation::default();
            saturation.record(&scene, &[policer], &[], Duration::ZERO);
            let harm = Symptom { servers: vec![server.to_owned()], ..symptom(kind, [""; 3]) };
            !saturation.symptoms(&scene, &[harm]).is_empty()
        };
        assert!(is_blamed(250, FindingKind::ConnectionsStall, "c1"));
        assert!(!is_blamed(10, FindingKind::ConnectionsStall, "c1"));
        assert!(!is_blamed(250, FindingKind::ConnectionsStall, "c2"));
        assert!(!is_blamed(250, FindingKind::RequestsUnanswered, "c1"));
    }
}
