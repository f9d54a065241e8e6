//! Says which handler serves each route, and what runs around it.

use std::convert::identity;

use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{Method, Uri};
use axum::middleware::{from_fn_with_state, map_response_with_state};
use axum::response::{IntoResponse as _, Response};
use overlay_api::http::RouteInfo;
use overlay_api::routes::*;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::diagnosis::doctor::{LOST_MAJORITY_HINT, NO_AGREEMENT_HINT};

use super::audit::{self, Policy};
use super::cluster::{
    addresses, encryption, managers, membership, membership_check, nodes, recovery, rotation, set_address,
    settings, takeover,
};
use super::containers::{deployments, endpoints, exposure, holds, networks, proxy, steps};
use super::diagnosis::{capture, dashboard, doctor, events, flows, stats, status};
use super::handler::{ErrorResponse, Routes};
use super::services::{manage, manifests};
use super::{Context, addresses as floating, bans, consistency, level, policies};

pub(super) fn router(context: Context) -> Router {
    let Routes { router, served } = routes(
        |router| router.route_layer(from_fn_with_state(context.clone(), consistency::sync_before_read)),
        |router| router.route_layer(from_fn_with_state(context.clone(), level::tell_of_rise)),
    );
    router
        .layer(map_response_with_state(context.clone(), offer_recovery))
        // The audit log reads the bodies first, and limits their size.
        .layer(DefaultBodyLimit::disable())
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_path)
        .layer(from_fn_with_state(Policy::new(served), audit::log))
        .with_state(context)
}

/// The routes that have a handler. The program tests them, because a unit test here would compile all handlers again.
pub fn served_routes() -> Vec<RouteInfo> {
    routes(identity, identity).served
}

/// `sync_before_read` wraps the routes of the intent, and `tell_of_rise` those that may raise the cluster's level.
fn routes(
    sync_before_read: impl FnOnce(Router<Context>) -> Router<Context>,
    tell_of_rise: impl FnOnce(Router<Context>) -> Router<Context>,
) -> Routes {
    let of_intent = Routes::default()
        .route(LIST_SERVICES, manage::list)
        .route(CREATE_SERVICE, manage::create)
        .route(INSPECT_SERVICE, manage::inspect)
        .route(UPDATE_SERVICE, manage::update)
        .route(REMOVE_SERVICE, manage::remove)
        .route(CA_ROTATION, rotation::ca)
        .route(ROTATE_CA, rotation::rotate_ca)
        .route(GOSSIP_KEY_ROTATION, rotation::key)
        .route(ROTATE_GOSSIP_KEY, rotation::rotate_key)
        .route(ENCRYPTION_PROGRESS, encryption::progress)
        .route(CHANGE_ENCRYPTION, encryption::change)
        .route(LIST_NODES, nodes::list)
        .route(LIST_NODE_DETAILS, nodes::list_details)
        .route(INSPECT_NODE, nodes::inspect)
        .route(UPDATE_NODE, nodes::update)
        .route(REMOVE_NODE, nodes::remove)
        .route(SET_NODE_ROLE, nodes::set_role)
        .route(LIST_NETWORKS, networks::list)
        .route(CREATE_NETWORK, networks::create)
        .route(INSPECT_NETWORK, networks::inspect)
        .route(UPDATE_NETWORK, networks::update)
        .route(REMOVE_NETWORK, networks::remove)
        .route(REMOVE_UNUSED_NETWORK, networks::remove_unused)
        .route(LIST_FLOATING, floating::list)
        .route(CREATE_FLOATING, floating::create)
        .route(INSPECT_FLOATING, floating::inspect)
        .route(UPDATE_FLOATING, floating::update)
        .route(MOVE_FLOATING, floating::move_to)
        .route(REMOVE_FLOATING, floating::remove)
        .route(LIST_BANS, bans::list)
        .route(ADD_BANS, bans::add)
        .route(REMOVE_BANS, bans::remove)
        .route(IMPORT_BANS, bans::import)
        .route(LIST_POLICIES, policies::list)
        .route(CREATE_POLICY, policies::edits::create)
        .route(INSPECT_POLICY, policies::inspect)
        .route(UPDATE_POLICY, policies::edits::update)
        .route(REMOVE_POLICY, policies::edits::remove)
        .route(EDIT_POLICIES, policies::edits::edit)
        .wrap(sync_before_read);
    Routes::default()
        .route(LIST_FLOWS, flows::list)
        .route(FLUSH_FLOWS, flows::flush)
        .route(STATUS, status::report)
        .route(DOCTOR, doctor::examine)
        .route(DOCTOR_PROGRESS, doctor::progress)
        .route(INIT_CLUSTER, membership::init)
        .route(JOIN_CLUSTER, membership::join)
        .route(JOIN_EPHEMERAL, membership::join_ephemeral)
        .route(CHECK_INIT, membership_check::init)
        .route(CHECK_JOIN, membership_check::join)
        .route(LEAVE_CLUSTER, membership::leave)
        .route(JOIN_TOKEN, managers::join_token)
        .route(BACKUP, managers::backup)
        .route(RESTORE_CLUSTER, recovery::restore)
        .route(RECOVER_CLUSTER, takeover::recover)
        .route(TRUST_MANAGER, takeover::trust)
        .route(SET_ADDRESS, set_address::set)
        .route(FIND_ADDRESS, addresses::find)
        .route(FIND_MANAGER, addresses::find_manager)
        .route(RAISE_LEVEL, settings::raise_level)
        .route(UPDATE_CLUSTER, settings::update)
        .route(CLUSTER_OPTIONS, settings::options)
        .route(PREPARE_SHUTDOWN, nodes::prepare_shutdown)
        .route(ROTATE_TUNNEL_KEY, encryption::rotate_key)
        .route(LIST_ENDPOINTS, endpoints::list)
        .route(LIST_LOCAL_ENDPOINTS, endpoints::list_local)
        .route(ATTACH_ENDPOINT, endpoints::attach)
        .route(INSPECT_ENDPOINT, endpoints::inspect)
        .route(UPDATE_ENDPOINT, endpoints::update)
        .route(DETACH_ENDPOINT, endpoints::detach)
        .route(ENDPOINT_INTERFACE, endpoints::interface)
        .route(TAKE_CONTAINER_STEP, steps::take)
        .route(LIST_LOCAL_NETWORKS, networks::list_local)
        .route(EXPOSE_NETWORK, exposure::expose)
        .route(UNEXPOSE_NETWORK, exposure::unexpose)
        .route(PREPARE_PROXY, proxy::prepare)
        .route(CONNECT_BY_PROXY, proxy::connect)
        .route(UPDATE_BACKEND, manage::drain)
        .route(CONFIRM, manage::confirm)
        .route(CONFIRM_ENDPOINTS, deployments::confirm)
        .route(ENDPOINT_SOCKETS, deployments::sockets)
        .route(CHECK_PORTS, deployments::check_ports)
        .route(CHECK_FIREWALLS, deployments::check_firewalls)
        .route(LIST_PROJECTS, deployments::list_projects)
        .route(CHANGE_PROJECT, deployments::change_project)
        .route(CHANGE_LOCK, deployments::change_lock)
        .route(CHANGE_HOLD, holds::change)
        .route(INSPECT_HOLD, holds::inspect)
        .route(CHECK_POLICIES, policies::check)
        .route(SUGGEST_POLICIES, policies::suggest)
        .route(LIST_CONNECTIONS, policies::connections)
        .route(STATS, stats::all)
        .route(SERVICE_STATS, stats::one)
        .route(CONNECTION_STATS, stats::connections)
        .route(DASHBOARD, dashboard::address)
        .route(CONNECT_TO_DASHBOARD, dashboard::connect)
        .route(CAPTURE, capture::stream)
        .route(TRACE, events::trace)
        .route(EVENTS, events::stream)
        .merge(of_intent)
        .wrap(tell_of_rise)
        // Its response has the warning of a rise, also in a dry run.
        .route(APPLY, manifests::apply)
}

/// Gives an error of managers that do not agree the hint of a lost majority, if the loss is established.
async fn offer_recovery(State(context): State<Context>, mut response: Response) -> Response {
    if let Some(error) = response.extensions_mut().remove::<ApiError>()
        && error.hint.as_deref() == Some(NO_AGREEMENT_HINT)
        && context.member().is_ok_and(|member| member.is_majority_lost())
    {
        return ErrorResponse(error.hint(LOST_MAJORITY_HINT)).into_response();
    }
    response
}

async fn no_such_path(method: Method, uri: Uri) -> ErrorResponse {
    let error =
        ApiError::new(ErrorCode::NotFound, format!("the local API has no path {method} {}", uri.path()));
    ErrorResponse(error.hint(
        "use the overlayctl of the agent's version; /usr/share/doc/overlayd/openapi.json lists the paths",
    ))
}
