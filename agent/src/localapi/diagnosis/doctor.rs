//! Has all nodes examine themselves, and makes findings of their reports.

use overlay_api::{ApiError, Diagnosis, DoctorRequest, ErrorCode};
use overlay_core::diagnosis::doctor::of_lone_host;
use overlayd_cluster::peers::table::EXAMINE;
use overlayd_cluster::peers::wire::ExamineRequest;
use overlayd_kernel::clock;

use crate::diagnosis::doctor::{self, Answers};
use crate::localapi::Context;
use crate::node::member::description::hostname;

pub(crate) async fn examine(
    context: Context,
    DoctorRequest { repair }: DoctorRequest,
) -> Result<Diagnosis, ApiError> {
    let member = context.state().member.clone();
    let ask_others = async {
        let Some(member) = member.as_ref().filter(|member| member.speaks_for_node()) else {
            return Vec::new();
        };
        let intent = member.intent();
        let others = intent.nodes.values().filter(|node| node.id != member.node).cloned().collect();
        let request = ExamineRequest { repair: repair && intent.is_manager(member.node) };
        member.peers.ask_each(others, EXAMINE, &request).await
    };
    let (own, others) = tokio::join!((context.examine)(ExamineRequest { repair }), ask_others);
    let own = own.ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "the agent is stopping"))?;

    let mut answers = Answers::of(others);
    let own_name = hostname(&context.config);
    let own = answers.count(&own_name, own);
    let findings = match member {
        Some(member) => {
            answers.reports.insert(member.node, own);
            doctor::diagnose(&context.state(), &member, &answers.reports).1
        }
        None => of_lone_host(&own_name, &own, clock::unix_seconds()),
    };
    Ok(Diagnosis { findings, ..answers.diagnosis })
}
