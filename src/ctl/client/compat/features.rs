//! The table of what earlier agents do not know, and how to find that in a request. A new option needs a row here.
//!
//! What 98b5dfd has added has no rows: the agent of 3b8f79e refuses all of that, and tells the same version.

use overlay_api::ApiError;
use overlay_api::http::{Call, RouteInfo};
use overlay_api::model::ResetAfter;
use overlay_api::model::{
    Bandwidth, Direction, EGRESS_LABEL, HOST_LABEL, IFNAME_PREFIX_OPTION, Labels, Multicast, TAG_LABEL,
    VIP_LABEL, WILDCARDS_LABEL,
};
use overlay_api::routes::*;
use overlay_core::services::manifest;
use overlay_core::services::stand_in::{ALIASES_LABEL, AWAIT_LABEL};
use serde_json::Value;

use self::Sign::{EndpointLabel, Field, Key, NetworkLabel, Route, ServiceLabel, WildcardName};
use crate::client::release::{BUILD_0B44F1C, Release, V0_2_0, V0_3_0, V0_5_0, V0_6_0, V0_7_0};

/// A command or an option that came with a later release than the first.
#[derive(Debug)]
pub(super) struct Feature {
    /// The first release whose agent knows it.
    pub(super) since: Release,
    /// What users call it.
    pub(super) name: &'static str,
    /// Whether it needs all nodes, although no level of the cluster demands that.
    pub(super) needs_all_nodes: bool,
    signs: &'static [Sign],
}

/// What shows that a request uses a feature.
#[derive(Debug)]
enum Sign {
    Route(RouteInfo),
    /// A field in the body of a route, as a JSON pointer (RFC 6901). Requests without the feature leave it out.
    Field(RouteInfo, &'static str),
    /// One of [`manifest::Manifest::keys`].
    Key(&'static str),
    /// The key of a label that the request sets. If it ends in a dot, it stands for all keys that start so.
    NetworkLabel(&'static str),
    ServiceLabel(&'static str),
    EndpointLabel(&'static str),
    /// A wildcard among the DNS names that a runtime gives a container.
    WildcardName,
}

const BANDWIDTH_IN: &str = Bandwidth::label(Direction::In);
const BANDWIDTH_OUT: &str = Bandwidth::label(Direction::Out);

const fn row(since: Release, name: &'static str, signs: &'static [Sign]) -> Feature {
    Feature { since, name, needs_all_nodes: false, signs }
}

#[rustfmt::skip]
static FEATURES: &[Feature] = &[
    row(BUILD_0B44F1C, "`apply`", &[Route(APPLY.info)]),
    row(BUILD_0B44F1C, "`capture`", &[Route(CAPTURE.info)]),
    row(BUILD_0B44F1C, "`cluster encryption`", &[Route(CHANGE_ENCRYPTION.info)]),
    row(BUILD_0B44F1C, "`cluster set-address`", &[Route(SET_ADDRESS.info)]),
    row(BUILD_0B44F1C, "`cluster update`", &[Route(UPDATE_CLUSTER.info)]),
    row(BUILD_0B44F1C, "`dashboard`", &[Route(DASHBOARD.info), Route(CONNECT_TO_DASHBOARD.info)]),
    row(BUILD_0B44F1C, "`doctor`", &[Route(DOCTOR.info)]),
    row(BUILD_0B44F1C, "`monitor`", &[Route(EVENTS.info)]),
    row(BUILD_0B44F1C, "`node prepare-shutdown`", &[Route(PREPARE_SHUTDOWN.info)]),
    row(BUILD_0B44F1C, "`node rotate-key`", &[Route(ROTATE_TUNNEL_KEY.info)]),
    row(BUILD_0B44F1C, "`trace`", &[Route(TRACE.info)]),
    row(BUILD_0B44F1C, "--if-not-exists", &[Route(CHECK_INIT.info), Route(CHECK_JOIN.info)]),
    row(BUILD_0B44F1C, "--constraint", &[
        Field(CREATE_NETWORK.info, "/options/constraints"), Field(CREATE_SERVICE.info, "/options/constraints"),
    ]),
    row(BUILD_0B44F1C, "--constraint-add", &[Field(UPDATE_SERVICE.info, "/constraints_add")]),
    row(BUILD_0B44F1C, "--constraint-rm", &[Field(UPDATE_SERVICE.info, "/constraints_rm")]),
    row(BUILD_0B44F1C, "--prefer", &[
        Field(CREATE_SERVICE.info, "/options/prefer"), Field(UPDATE_SERVICE.info, "/options/prefer"),
    ]),
    row(BUILD_0B44F1C, "encryption", &[Field(INIT_CLUSTER.info, "/encrypt"), Route(ENCRYPTION_PROGRESS.info)]),
    row(BUILD_0B44F1C, "an interface in place of an address", &[Route(FIND_ADDRESS.info)]),
    row(BUILD_0B44F1C, "a service that follows labels", &[ServiceLabel(overlay_core::cluster::model::Service::FOLLOWS_LABELS.0)]),
    row(BUILD_0B44F1C, "this plugin", &[
        Field(ATTACH_ENDPOINT.info, "/container_info"), Route(ENDPOINT_INTERFACE.info),
    ]),

    row(V0_2_0, "`compose`", &[
        Route(LIST_NODE_DETAILS.info), Route(CHECK_PORTS.info), Route(CHANGE_LOCK.info),
        Route(CONFIRM_ENDPOINTS.info), Route(ENDPOINT_SOCKETS.info),
        ServiceLabel(AWAIT_LABEL), ServiceLabel(ALIASES_LABEL.0),
    ]),
    row(V0_2_0, "`connections`", &[Route(LIST_CONNECTIONS.info)]),
    row(V0_2_0, "`network expose`", &[
        Route(EXPOSE_NETWORK.info), Route(UNEXPOSE_NETWORK.info), EndpointLabel(HOST_LABEL),
    ]),
    row(V0_2_0, "`network update`", &[Route(UPDATE_NETWORK.info)]),
    row(V0_2_0, "`proxy`", &[Route(PREPARE_PROXY.info), Route(CONNECT_BY_PROXY.info)]),
    row(V0_2_0, "policies", &[
        Route(CREATE_POLICY.info), Route(INSPECT_POLICY.info), Route(UPDATE_POLICY.info), Route(REMOVE_POLICY.info),
        Route(CHECK_POLICIES.info), Route(SUGGEST_POLICIES.info), Key("policies"),
    ]),
    row(V0_2_0, "floating IPs", &[
        Route(CREATE_FLOATING.info), Route(INSPECT_FLOATING.info), Route(REMOVE_FLOATING.info), Key("addresses"),
    ]),
    row(V0_2_0, "--image-labels", &[
        Field(INIT_CLUSTER.info, "/image_labels"), Field(CHECK_INIT.info, "/image_labels"),
        Field(UPDATE_CLUSTER.info, "/image_labels"),
    ]),
    row(V0_2_0, "`cluster init --worker-ports`", &[
        Field(INIT_CLUSTER.info, "/worker_ports"), Field(CHECK_INIT.info, "/worker_ports"),
    ]),
    row(V0_2_0, "--multicast", &[Key("networks.multicast"), NetworkLabel(Multicast::LABEL)]),
    row(V0_2_0, "--shared-address", &[Key("networks.shared_addresses"), NetworkLabel(Multicast::SHARED_LABEL)]),
    row(V0_2_0, "--vip", &[Key("services.vip"), ServiceLabel(VIP_LABEL)]),
    row(V0_2_0, "--egress", &[Key("services.egress"), ServiceLabel(EGRESS_LABEL), EndpointLabel(EGRESS_LABEL)]),
    row(V0_2_0, "--bandwidth-in", &[
        Key("services.bandwidth_in"), ServiceLabel(BANDWIDTH_IN), EndpointLabel(BANDWIDTH_IN),
    ]),
    row(V0_2_0, "--bandwidth-out", &[
        Key("services.bandwidth_out"), ServiceLabel(BANDWIDTH_OUT), EndpointLabel(BANDWIDTH_OUT),
    ]),
    row(V0_2_0, "--reset-after", &[
        Key("services.reset_after"), ServiceLabel(ResetAfter::LABEL), EndpointLabel(ResetAfter::LABEL),
    ]).on_all_nodes(),
    row(V0_2_0, "a prefix for interfaces", &[NetworkLabel(IFNAME_PREFIX_OPTION)]).on_all_nodes(),
    row(V0_2_0, "a driver's options", &[Key("networks.driver_opts")]),
    row(V0_2_0, "a tag", &[EndpointLabel(TAG_LABEL)]),
    row(V0_2_0, "a wildcard in --alias", &[EndpointLabel(WILDCARDS_LABEL), WildcardName]),
    row(V0_2_0, "a manager's DNS name", &[Route(FIND_MANAGER.info)]),

    row(V0_3_0, "`address move`", &[Route(MOVE_FLOATING.info)]),
    row(V0_3_0, "`address update`", &[Route(UPDATE_FLOATING.info)]),
    row(V0_3_0, "holding connections", &[Route(CHANGE_HOLD.info), Route(INSPECT_HOLD.info)]),
    row(V0_3_0, "a dry run of policies, or such a change of them", &[Route(EDIT_POLICIES.info)]),

    row(V0_5_0, "the progress of `doctor`", &[Route(DOCTOR_PROGRESS.info)]),
    row(V0_5_0, "--level", &[Route(RAISE_LEVEL.info)]),
    row(V0_5_0, "--ephemeral", &[Route(JOIN_EPHEMERAL.info)]),

    row(V0_6_0, "`ban`", &[
        Route(LIST_BANS.info), Route(ADD_BANS.info), Route(REMOVE_BANS.info), Route(IMPORT_BANS.info),
    ]),

    row(V0_7_0, "--no-encrypt or --clear-text", &[
        Field(INIT_CLUSTER.info, "/clear_text"), Field(CHECK_INIT.info, "/clear_text"),
        Field(UPDATE_CLUSTER.info, "/clear_text"),
    ]),
];

impl Feature {
    const fn on_all_nodes(self) -> Self {
        Self { needs_all_nodes: true, ..self }
    }
}

/// A feature in a request.
#[derive(Debug)]
pub(super) struct Usage {
    pub(super) feature: &'static Feature,
    /// Its name, with the label or the key that stands for it.
    pub(super) text: String,
}

/// The features that a request has in its labels, its names or its manifest. An older agent takes any label, and ignores it.
///
/// # Errors
/// The request has an invalid manifest.
pub(super) fn in_content<Response>(call: &Call<Response>) -> Result<Vec<Usage>, ApiError> {
    let content = Content::of(call)?;
    let label = |keys: &[String], wanted: &str| {
        let is_wanted = |key: &&String| *key == wanted || wanted.ends_with('.') && key.starts_with(wanted);
        keys.iter().find(is_wanted).map(|key| format!(" (the label {key})"))
    };
    Ok(find(|sign| match sign {
        Key(key) => content.keys.iter().find(|it| it == key).map(|key| format!(" (the key {key})")),
        NetworkLabel(key) => label(&content.network_labels, key),
        ServiceLabel(key) => label(&content.service_labels, key),
        EndpointLabel(key) => label(&content.endpoint_labels, key),
        WildcardName => content.wildcard.as_ref().map(|name| format!(" ({name})")),
        Route(_) | Field(..) => None,
    }))
}

/// The features that a request has in its route and its fields. Every agent refuses those that it does not know.
pub(super) fn in_form<Response>(call: &Call<Response>) -> Vec<Usage> {
    find(|sign| match sign {
        Route(route) if is_for(call, route) => Some(String::new()),
        Field(route, pointer) if is_for(call, route) && !field(call, pointer).is_null() => {
            Some(String::new())
        }
        _ => None,
    })
}

/// `detail` returns the text after a feature's name, if the request has the sign.
fn find(detail: impl Fn(&Sign) -> Option<String>) -> Vec<Usage> {
    let usage = |feature: &'static Feature| {
        let detail = feature.signs.iter().find_map(&detail)?;
        Some(Usage { feature, text: format!("{}{detail}", feature.name) })
    };
    FEATURES.iter().filter_map(usage).collect()
}

/// The parts of a request whose meaning the agent's check of fields does not cover.
#[derive(Default)]
struct Content {
    keys: Vec<String>,
    network_labels: Vec<String>,
    service_labels: Vec<String>,
    endpoint_labels: Vec<String>,
    wildcard: Option<String>,
}

impl Content {
    fn of<Response>(call: &Call<Response>) -> Result<Self, ApiError> {
        let labels = |pointer| keys_of(&serde_json::from_value(field(call, pointer)).unwrap_or_default());
        let text = |pointer| field(call, pointer).as_str().unwrap_or_default().to_owned();
        let mut content = Self::default();
        if is_for(call, &CREATE_NETWORK.info) {
            content.network_labels = labels("/labels");
        } else if is_for(call, &CREATE_SERVICE.info) {
            content.service_labels = labels("/labels");
        } else if is_for(call, &UPDATE_SERVICE.info) {
            content.service_labels = labels("/labels_add");
        } else if is_for(call, &ATTACH_ENDPOINT.info) {
            let names: Vec<String> =
                serde_json::from_value(field(call, "/container_info/dns_names")).unwrap_or_default();
            content.wildcard = names.into_iter().find(|name| name.starts_with('*'));
            content.endpoint_labels = labels("/labels");
        } else if is_for(call, &APPLY.info) {
            let manifest = manifest::read(&text("/file"), &text("/content"))?;
            content.keys = manifest.keys().into_iter().collect();
            content.network_labels = manifest.networks().iter().flat_map(|it| keys_of(&it.labels)).collect();
            content.service_labels = manifest.services().iter().flat_map(|it| keys_of(&it.labels)).collect();
        }
        Ok(content)
    }
}

/// Every agent can make a network without multicast, so a label that asks for that does not count.
fn keys_of(labels: &Labels) -> Vec<String> {
    let is_off =
        |key: &str, value: &str| key == Multicast::LABEL && value.trim().eq_ignore_ascii_case("false");
    labels.iter().filter(|(key, value)| !is_off(key, value)).map(|(key, _)| key.clone()).collect()
}

/// The value in the request's body, or null.
fn field<Response>(call: &Call<Response>, pointer: &str) -> Value {
    let mut body: Value = serde_json::from_slice(&call.body).unwrap_or_default();
    body.pointer_mut(pointer).map(Value::take).unwrap_or_default()
}

/// A reference is percent-encoded, so it is one segment of the path.
fn is_for<Response>(call: &Call<Response>, route: &RouteInfo) -> bool {
    let given = call.target.split('/');
    let declared = route.path.split('/');
    call.method == route.method
        && given.clone().count() == declared.clone().count()
        && given.zip(declared).all(|(given, declared)| given == declared || declared.starts_with('{'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commands that use these routes do without them if the agent has none, or `overlayctl` does not use them.
    const WITHOUT_ROW: [RouteInfo; 6] = [
        CLUSTER_OPTIONS.info,
        CONNECTION_STATS.info,
        LIST_FLOATING.info,
        LIST_POLICIES.info,
        REMOVE_UNUSED_NETWORK.info,
        TAKE_CONTAINER_STEP.info,
    ];

    /// Whether the recorded interface of a commit has the line as one of its additions.
    fn has_added(commit: &str, line: &str) -> bool {
        let file = format!("{}/tests/interface/recorded/{commit}.txt", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(file).unwrap().lines().any(|recorded| recorded == line)
    }

    #[test]
    fn each_later_route_has_the_release_that_has_added_it() {
        for route in all().map(|route| route.info).filter(|route| !WITHOUT_ROW.contains(route)) {
            let has_route = |sign: &Sign| matches!(sign, Route(other) if *other == route);
            let since = FEATURES.iter().find(|it| it.signs.iter().any(has_route)).map(|it| it.since);
            let line = format!("{} {}", route.method, route.path.replace("{reference}", "*"));
            let releases = [
                ("3b8f79e", None),
                ("98b5dfd", None),
                ("0b44f1c", Some(BUILD_0B44F1C)),
                ("173ed4e", Some(V0_2_0)),
                ("9dd4d0e", Some(V0_3_0)),
            ];
            match releases.into_iter().find(|(commit, _)| has_added(commit, &line)) {
                Some((_, release)) => assert_eq!(since, release, "{line}"),
                None => assert!(since > Some(V0_3_0), "{line} needs a row in FEATURES"),
            }
        }
    }
}
