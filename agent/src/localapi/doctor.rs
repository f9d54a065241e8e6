//! Has all nodes examine themselves, and makes findings of their reports.

use std::collections::BTreeMap;

use axum::extract::State;
use overlay::api::{ApiError, Diagnosis, DoctorRequest, ErrorCode, UnconfirmedNode};
use overlay::doctor::of_lone_host;

use super::{ApiResult, Body, Context, Json, parse};
use crate::cluster_api::{ExamineRequest, Examined};
use crate::member::description::hostname;
use crate::{clock, doctor};

/// Has all nodes examine themselves, and returns what is wrong in the cluster.
pub(super) async fn examine(State(context): State<Context>, body: Body) -> ApiResult<Diagnosis> {
    let DoctorRequest { repair } = parse(&body)?;
    let member = context.state().member.clone();
    let ask_others = async {
        let Some(member) = member.as_ref().filter(|member| member.speaks_for_node()) else {
            return Vec::new();
        };
        let intent = member.intent();
        let others = intent.nodes.values().filter(|node| node.id != member.node).cloned().collect();
        member
            .peers
            .examine(others, ExamineRequest { repair: repair && intent.is_manager(member.node) })
            .await
    };
    let (own, others) = tokio::join!((context.examine)(ExamineRequest { repair }), ask_others);
    let own = own.ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "the agent is stopping"))?;

    let mut diagnosis = Diagnosis::default();
    let mut take = |hostname: &str, Examined { report, repaired }| {
        let on_host = |what: String| format!("{what} on {hostname}").replace(char::is_control, " ");
        diagnosis.repaired.extend(repaired.into_iter().map(on_host));
        diagnosis.examined += 1;
        report
    };
    let own_name = hostname(&context.config);
    let own = take(&own_name, own);
    let Some(member) = member else {
        return Ok(Json(Diagnosis {
            findings: of_lone_host(&own_name, &own, clock::unix_seconds()),
            ..diagnosis
        }));
    };
    let (mut reports, mut unexamined) = (BTreeMap::from([(member.node, own)]), Vec::new());
    for (node, answer) in others {
        match answer {
            Ok(examined) => drop(reports.insert(node.id, take(&node.hostname, examined))),
            Err(cause) => unexamined.push(UnconfirmedNode { hostname: node.hostname, cause }),
        }
    }
    Ok(Json(Diagnosis { findings: doctor::diagnose(&member, &reports), unexamined, ..diagnosis }))
}
