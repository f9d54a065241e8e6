//! Has all nodes examine themselves, and makes findings of their reports.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use overlay_api::{ApiError, Diagnosis, DoctorProgress, DoctorRequest, ErrorCode};
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::doctor::{of_lone_host, shut_out_symptoms};
use overlayd_cluster::peers::table::EXAMINE;
use overlayd_cluster::peers::wire::{ExamineRequest, Examined};
use overlayd_cluster::peers::{MAX_CONCURRENT, PeerError};
use overlayd_kernel::clock;

use crate::diagnosis::doctor::{self, Answers};
use crate::localapi::Context;
use crate::node::member::description::hostname;
use crate::node::state::MemberHandle;

/// How many nodes examine themselves at a time. That takes each a second or two, mostly of waiting.
const MAX_EXAMINING: usize = 512;

/// How long the nodes of a large cluster get, all together. For the late ones, their announced reports count.
const DEADLINE: Duration = Duration::from_secs(9);

pub(crate) async fn examine(
    context: Context,
    DoctorRequest { repair }: DoctorRequest,
) -> Result<Diagnosis, ApiError> {
    let member = context.state().member.clone();
    let ask_others = async {
        let Some(member) = member.as_ref().filter(|member| member.speaks_for_node()) else {
            return Vec::new();
        };
        ask_all(&context, member, repair).await
    };
    let (own, others) = tokio::join!((context.examine)(ExamineRequest { repair }), ask_others);
    let own = own.ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "the agent is stopping"))?;

    let answered = others.iter().filter_map(|(node, answer)| Some((node.id, answer.as_ref().ok()?)));
    let answered = answered.chain(member.as_ref().map(|member| (member.node, &own)));
    let admissions = answered.map(|(node, examined)| (node, examined.admissions.clone())).collect();
    let mut answers = Answers::of(others);
    let own_name = hostname(&context.config);
    let own = answers.count(&own_name, own);
    let findings = match member {
        Some(member) => {
            answers.reports.insert(member.node, own);
            for (node, symptom) in shut_out_symptoms(&member.intent(), &admissions) {
                answers.reports.entry(node).or_default().symptoms.push(symptom);
            }
            doctor::diagnose(&context.state(), &member, &answers.reports).1
        }
        None => of_lone_host(&own_name, &own, clock::unix_seconds()),
    };
    Ok(Diagnosis { findings, ..answers.diagnosis })
}

pub(crate) async fn progress(context: Context) -> Result<DoctorProgress, ApiError> {
    Ok(*context.doctor_progress.lock())
}

/// Asks the other nodes, the live ones first. Returns the answers in the order of the host names.
async fn ask_all(
    context: &Context,
    member: &MemberHandle,
    repair: bool,
) -> Vec<(Node, Result<Examined, PeerError>)> {
    let (intent, snapshot) = (member.intent(), member.snapshot());
    let request = &ExamineRequest { repair: repair && intent.is_manager(member.node) };
    let mut others: Vec<Node> =
        intent.nodes.values().filter(|node| node.id != member.node).cloned().collect();
    others.sort_by_key(|node| !snapshot.alive.contains(&node.id));
    let mut progress = DoctorProgress::default();
    progress.nodes = others.len();
    *context.doctor_progress.lock() = progress;

    // A repair must reach every node, however long that takes.
    let deadline = if request.repair || others.len() <= MAX_CONCURRENT { Duration::MAX } else { DEADLINE };
    let ask = |node: Node| async move { (node.id, member.peers.ask(&node, EXAMINE, request).await) };
    let arriving = stream::iter(others.clone()).map(ask).buffer_unordered(MAX_EXAMINING);
    let mut arriving = std::pin::pin!(arriving.take_until(tokio::time::sleep(deadline)));
    let mut answers = BTreeMap::new();
    while let Some((node, answer)) = arriving.next().await {
        progress.answered += usize::from(answer.is_ok());
        *context.doctor_progress.lock() = progress;
        answers.insert(node, answer);
    }
    others.sort_by(|one, other| (&one.hostname, one.id).cmp(&(&other.hostname, other.id)));
    let with_answer = |node: Node| {
        let answer = answers.remove(&node.id).unwrap_or(Err(PeerError::Timeout(DEADLINE)));
        (node, answer)
    };
    others.into_iter().map(with_answer).collect()
}
