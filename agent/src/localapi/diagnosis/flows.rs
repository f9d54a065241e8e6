//! Lists and deletes this node's flows. A node may have a quarter of a million flows, so this runs on a thread of its
//! own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::former::{FlowQueryBody, ProtocolFilter};
use overlay_api::model::{EndpointId, Name};
use overlay_api::{ApiError, ErrorCode, FlowFlush, FlowList, FlowQuery, FlowRow, FlowsFlushed};
use overlay_core::containers::attach;
use overlay_core::datapath::flows::{BackendIndex, FlowEntry, FlowFilter, FlowOwner, RecentFlows};
use overlayd_kernel::bpf::Observer;

use crate::error::internal;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

pub(crate) async fn list(context: Context, query: FlowQueryBody) -> Result<FlowList, ApiError> {
    let member = context.member()?;
    let mut filter =
        flow_filter(&context, &member, query.service.as_deref(), query.backend.as_deref()).await?;
    if query.protocol == Some(ProtocolFilter::Icmp) {
        return Ok(FlowList::default());
    }
    filter.protocol = query.protocol.and_then(ProtocolFilter::in_flow_table);
    let limit = query.limit.unwrap_or(FlowQuery::default().limit);
    let idle = context.config.idle;
    let mut recent = RecentFlows::new(limit.min(FlowQuery::MAX_LIMIT));
    let (recent, backends) = run_blocking(&context, move |observer| {
        let backends = observer.backends()?;
        observer.for_each_valid_flow(&idle, |flow| {
            if filter.matches(&flow, backends.owner(&flow)) {
                recent.add(flow);
            }
        })?;
        Ok((recent, backends))
    })
    .await?;
    Ok(FlowList { flows: rows(&context, &member, &recent, &backends), total: recent.total() })
}

pub(crate) async fn flush(
    context: Context,
    FlowFlush { all, service, backend }: FlowFlush,
) -> Result<FlowsFlushed, ApiError> {
    let selects = service.is_some() || backend.is_some();
    if all == selects {
        return Err(ApiError::new(ErrorCode::Invalid, "the request does not say which flows to delete")
            .hint("name a service or a backend, or select all flows"));
    }
    let member = context.member()?;
    let filter = flow_filter(&context, &member, service.as_deref(), backend.as_deref()).await?;
    let flows = run_blocking(&context, move |observer| {
        let backends = observer.backends()?;
        observer.delete_flows(|flow| filter.matches(flow, backends.owner(flow)))
    })
    .await?;
    tracing::info!(flows, ?service, ?backend, "deleted flows");
    Ok(FlowsFlushed { flows })
}

/// Runs `work` with the observer on a thread where it may block.
pub(crate) async fn run_blocking<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce(&Observer) -> anyhow::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let observer = Arc::clone(context.connections.observer());
    tokio::task::spawn_blocking(move || work(&observer)).await.map_err(internal)?.map_err(internal)
}

async fn flow_filter(
    context: &Context,
    member: &MemberHandle,
    service: Option<&str>,
    backend: Option<&str>,
) -> Result<FlowFilter, ApiError> {
    let mut filter = FlowFilter::default();
    if let Some(service) = service {
        let service =
            consistency::find_local_first(member, |intent| intent.service(service).cloned()).await?;
        filter.service = Some(service.id);
    }
    if let Some(backend) = backend {
        let (state, intent, snapshot) = (context.state(), member.intent(), member.snapshot());
        let (_, found) =
            attach::resolve_backend(backend, member.node, &intent, &snapshot.view, &state.attachments)?;
        filter.backend = Some(found.endpoint.id);
    }
    Ok(filter)
}

fn rows(
    context: &Context,
    member: &MemberHandle,
    recent: &RecentFlows,
    backends: &BackendIndex,
) -> Vec<FlowRow> {
    let intent = member.intent();
    let owners: Vec<(&FlowEntry, FlowOwner)> =
        recent.flows().map(|flow| (flow, backends.owner(flow))).collect();
    let backend_of = |owner: &FlowOwner| match owner {
        FlowOwner::Backend(backend) => Some(*backend),
        FlowOwner::NoService | FlowOwner::RemovedBackend => None,
    };
    let shown = owners.iter().filter_map(|(_, owner)| Some(backend_of(owner)?.endpoint)).collect();
    let endpoints = names(context, member, &shown);
    let networks: BTreeMap<_, _> =
        intent.networks.values().map(|network| (network.vni, &network.name)).collect();
    let row = |(flow, owner): &(&FlowEntry, FlowOwner)| {
        let backend = backend_of(owner);
        let service = |id| intent.services.get(&id).map_or_else(|| id.short(), |it| it.name.to_string());
        let endpoint = |id| endpoints.get(&id).map_or_else(|| id.short(), ToString::to_string);
        FlowRow {
            scope: flow.scope,
            protocol: flow.protocol,
            network_name: flow.vni.and_then(|vni| networks.get(&vni).copied().cloned()),
            from: flow.from,
            to: flow.to,
            translated: flow.translated,
            service: backend.map(|backend| service(backend.service)),
            backend: backend.map(|backend| endpoint(backend.endpoint)),
            backend_gone: *owner == FlowOwner::RemovedBackend,
            state: flow.state,
            idle_seconds: u32::try_from(flow.idle.as_secs()).unwrap_or(u32::MAX),
        }
    };
    owners.iter().map(row).collect()
}

/// Returns the names of these endpoints, as far as they are known.
pub(crate) fn names(
    context: &Context,
    member: &MemberHandle,
    endpoints: &BTreeSet<EndpointId>,
) -> BTreeMap<EndpointId, Name> {
    let (state, snapshot) = (context.state(), member.snapshot());
    let here = state.attachments.values().map(|attachment| &attachment.endpoint);
    let known = snapshot.view.endpoints().map(|(_, endpoint)| endpoint).chain(here);
    let selected = known.filter(|endpoint| endpoints.contains(&endpoint.id));
    selected.map(|endpoint| (endpoint.id, endpoint.name.clone())).collect()
}
