//! Names the policy that stops a trace.

use overlay_api::EndVerdict;
use overlay_api::model::{Ports, Protocol};

use super::evidence::ProbeSource;
use super::plan::Plan;
use super::report::{Fault, Report};
use super::sender::Sender;
use super::target::Target;
use crate::containers::attach::ResolvedEndpoint;
use crate::diagnosis::denial::{self, Party};

impl Report<'_> {
    /// Why policies drop the packet.
    pub(super) fn denial(&self, plan: &Plan<'_>) -> Option<Fault> {
        let roster = self.roster;
        let (client, network) = match plan.source {
            ProbeSource::Endpoint(id) => {
                let found = roster.endpoints().find(|found| found.endpoint.id == id)?;
                (Party::Endpoint(found), roster.intent.networks.get(&found.endpoint.network))
            }
            ProbeSource::Client(address) => (Party::Outside(Some(address), None), None),
            ProbeSource::Host => (Party::Host, None),
        };
        let protocol = plan.probe.protocol.map_or(Ports::ICMP, Protocol::number);
        let mut pairs = roster.pairs(client, network, plan.probe.to, protocol);
        for pair in &mut pairs {
            if let Party::Outside(_, name) = &mut pair.server {
                *name = self.looked_up.as_deref();
            }
        }
        roster.denial(pairs).as_ref().map(fault)
    }

    /// Why policies deny the sender a name outside. The advice also allows what the trace would send: without a port, a ping.
    pub(super) fn denied_name(&self, name: &str) -> Option<Fault> {
        let Sender::Container { node, endpoint, .. } = self.sender else { return None };
        let identity = self.roster.identity(ResolvedEndpoint { owner: node, endpoint });
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let ports = match self.to.parse::<Target>().ok()?.port {
            Some((protocol, port)) => Ports::one(protocol.number(), port),
            None => Ports::one(Ports::ICMP, 0),
        };
        denial::of_lookup(&identity, self.roster.intent, &name, Some(ports)).as_ref().map(fault)
    }
}

fn fault(end: &EndVerdict) -> Fault {
    Fault::new(
        &end.message,
        denial::fix_command(end)
            .map(|command| format!("on a manager, `{command}` does that"))
            .unwrap_or_default(),
    )
}
