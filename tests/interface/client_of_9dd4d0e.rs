//! A program that was written against the package `overlay` of 9dd4d0e. It uses what that release has added to the program of
//! 173ed4e, and passes calls to generic functions, as a client with its own transport does.
//!
//! Never adapt this file to a change. If it does not compile, users' programs do not either.

use std::collections::BTreeSet;

use anyhow::Result;
use overlay::api::http::{Call, Json};
use overlay::api::routes::*;
use overlay::api::{
    ContainerSpec, ContainerStep, FloatingMove, FloatingUpdate, HOLD_TIME, HoldAction, HoldRequest,
    HoldState, ListedService, PolicyEdits, ServiceRow, Status, StatusReport, Trace, TraceQuery, TraceReport,
};
use overlay::model::{
    Announcement, Direction, Endpoint, EndpointId, HELD_LABEL, Labels, NetworkId, Peer, Policy, PolicyMode,
    Protocol, Rule, Selector,
};
use serde_json::{Value, json};

/// Checks that a request has the method, the path and the JSON that the agent of 9dd4d0e takes.
macro_rules! sends {
    ($call:expr, $line:literal) => {
        let call = $call;
        assert_eq!(format!("{} {}", call.method, call.target), $line);
        assert!(call.body.is_empty(), "{} has a body", $line);
    };
    ($call:expr, $line:literal, $json:tt) => {
        let call = $call;
        assert_eq!(format!("{} {}", call.method, call.target), $line);
        assert_eq!(serde_json::from_slice::<Value>(&call.body)?, json!($json), "{}", $line);
    };
}

/// The text of the id whose bytes are all 1.
const ID: &str = "01010101010101010101010101010101";

#[test]
fn calls_pass_through_generic_functions() {
    fn send<T>(_: Call<Json<T>>) -> Option<T> {
        None
    }
    fn send_any<T, InAgent>(_: Call<Json<T, InAgent>>) -> Option<T> {
        None
    }
    fn send_in_full<T, InAgent>(call: Call<Json<T, InAgent>>) -> Option<InAgent> {
        send(call.in_full())
    }

    let query = TraceQuery { from: "web1".into(), to: "db:5432".into() };
    let _: Option<HoldState> = send(INSPECT_HOLD.request("x"));
    let _: Option<Status> = send_any(STATUS.request());
    let _: Option<Vec<ServiceRow>> = send_any(LIST_SERVICES.request());
    let _: Option<Trace> = send_any(TRACE.request(&query));
    let _: Option<StatusReport> = send_in_full(STATUS.request());
    let _: Option<Vec<ListedService>> = send_in_full(LIST_SERVICES.request());
    let _: Option<TraceReport> = send_in_full(TRACE.request(&query));
    let status: Call<Json<Status, StatusReport>> = STATUS.request();
    sends!(status.in_full(), "GET /v1/status");
}

#[test]
fn requests_of_deployments() -> Result<()> {
    sends!(INSPECT_HOLD.request("db"), "GET /v1/holds/db");
    for (action, word) in [
        (HoldAction::Begin, "begin"),
        (HoldAction::Adopt, "adopt"),
        (HoldAction::Renew, "renew"),
        (HoldAction::GiveUp, "give_up"),
        (HoldAction::Release, "release"),
    ] {
        let mut request = HoldRequest::new("db".parse()?, action);
        request.endpoints = vec![EndpointId::from_bytes([1; 16])];
        request.limit = Some(HOLD_TIME);
        sends!(CHANGE_HOLD.request(&request), "POST /v1/holds", {"name": "db", "action": word, "endpoints": [ID], "limit": "1m"});
    }
    let container = ContainerSpec::new("c1".into(), "web1".parse()?);
    let step = ContainerStep::Reserve { network: NetworkId::from_bytes([1; 16]), container };
    sends!(TAKE_CONTAINER_STEP.request(&step), "POST /v1/local/container-steps", {
        "reserve": {
            "network": ID,
            "container": {"id": "c1", "name": "web1", "declaration": null, "labels": {}, "gateway_priorities": {}},
        },
    });
    let _: fn(&Endpoint) -> bool = Endpoint::is_held;
    assert_eq!((HELD_LABEL, Protocol::Udp.number()), ("overlay.held", 17));
    Ok(())
}

#[test]
fn requests_about_policies() -> Result<()> {
    let mut policy = Policy::new("db".parse()?, Selector::read("service=db")?, PolicyMode::Enforce);
    policy.incoming =
        Some(vec![Rule::read("service=web port 53/udp")?, Rule::new(Peer::read("host")?, None)]);
    policy.check_slips(None)?;
    policy.selector.check_slips()?;
    let of_policy = json!({
        "name": "db", "for": "service=db", "mode": "enforce",
        "in": [{"peer": "service=web", "ports": ["53/udp"]}, {"peer": "host"}],
    });
    let mut edits = PolicyEdits::default();
    edits.create = Some(policy.clone());
    edits.update = vec!["web".into()];
    edits.change.mode = Some(PolicyMode::Audit);
    edits.open = vec![Direction::Out];
    edits.put = vec![policy];
    edits.remove = vec!["old".parse()?];
    edits.dry_run = true;
    edits.without_impact = true;
    sends!(EDIT_POLICIES.request(&edits), "POST /v1/policy-edits", {
        "create": of_policy, "update": ["web"], "change": {"for": null, "mode": "audit", "rules_rm": [], "rules_add": []},
        "open": ["out"], "put": [of_policy], "remove": ["old"], "dry_run": true, "without_impact": true,
    });
    Ok(())
}

#[test]
fn requests_about_floating_addresses() -> Result<()> {
    let mut update = FloatingUpdate::default();
    update.ips_rm = BTreeSet::from(["192.0.2.50".parse()?]);
    update.ips_add = BTreeSet::from(["192.0.2.51".parse()?]);
    update.announce = Some(Announcement::Bgp);
    update.constraints_rm = vec!["node.role==manager".parse()?];
    update.constraints_add = vec!["node.role==worker".parse()?];
    update.labels_rm = vec!["c".into()];
    update.labels_add = Labels::from([("a".to_owned(), "b".to_owned())]);
    sends!(UPDATE_FLOATING.request("front", &update), "POST /v1/floating-addresses/front", {
        "ips_rm": ["192.0.2.50"], "ips_add": ["192.0.2.51"], "announce": "bgp", "constraints_rm": ["node.role==manager"],
        "constraints_add": ["node.role==worker"], "labels_rm": ["c"], "labels_add": {"a": "b"},
    });
    sends!(MOVE_FLOATING.request("front", &FloatingMove::to("n2")), "POST /v1/floating-addresses/front/move", {"node": "n2"});
    Ok(())
}
