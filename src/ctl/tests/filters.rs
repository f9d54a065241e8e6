//! The filters `for`, `from` and `to`.

use serde_json::{Value, json};

use super::*;

/// The values of `key` in the rows that the command prints.
fn shown(line: &str, response: &Value, key: &str) -> String {
    let outcome = run(&format!("{line} -o json"), vec![http(200, &response.to_string())]);
    outcome.result.unwrap();
    let rows: Vec<Value> = serde_json::from_str(&outcome.stdout).unwrap();
    Vec::from_iter(rows.iter().map(|row| row[key].as_str().unwrap())).join(" ")
}

#[test]
fn policies_are_filtered_by_whole_conditions() {
    let policies = [
        ("shop", "project=shop"),
        ("shop-db", "project=shop,service=db"),
        ("shop-dbs", "project=shop,service=dbs,tag.tier=1"),
        ("shop-eu", "project=shop-eu"),
        ("both", "project=blog|shop"),
        ("others", "project!=shop"),
        ("tagged", "tag.project=shop"),
        ("everybody", "all"),
        ("wall", "service=wall"),
    ];
    let rows = policies
        .map(|(name, selector)| json!({"name": name, "for": selector, "containers": 0, "warnings": []}));
    for (filters, expected) in [
        ("for=project=shop", "shop shop-db shop-dbs"),
        ("for=PROJECT==Shop", "shop shop-db shop-dbs"),
        ("for=project=sho", ""),
        ("for=service=db,project=shop", "shop-db"),
        ("for=tag.tier=1,project=shop", "shop-dbs"),
        ("for=project=shop|blog", "both"),
        ("for=project=blog", ""),
        ("for=project!=shop", "others"),
        ("for=all", "everybody"),
        ("for=service=db -f for=project=shop-eu", "shop-db shop-eu"),
        ("for!=project=shop -f name=shop", "shop-eu"),
    ] {
        assert_eq!(shown(&format!("policy ls -f {filters}"), &json!(rows), "name"), expected, "{filters}");
    }
}

#[test]
fn connections_are_filtered_by_whole_ends() {
    let peers = [
        "project=shop,service=db",
        "project=shop-eu,service=db",
        "service=host",
        "host",
        "outside",
        "10.0.0.1",
        "10.0.0.12",
        "110.0.0.1",
        "fd00::1",
        "dns:example.com",
        "dns:api.example.com",
        "dns:example.com.test",
    ];
    let connections = peers.map(|peer| {
        json!({"from": peer, "to": peer, "verdict": "allowed", "count": 1, "per_minute": 0, "last_seen": 0})
    });
    let response = json!({"connections": connections, "warnings": []});
    for (value, expected) in [
        ("project=shop", "project=shop,service=db"),
        ("service=db", "project=shop,service=db project=shop-eu,service=db"),
        ("host", "host"),
        ("outside", "outside"),
        ("10.0.0.1", "10.0.0.1"),
        ("10.0.0.0/8", "10.0.0.1 10.0.0.12"),
        ("FD00:0::1", "fd00::1"),
        ("dns:Example.com.", "dns:example.com"),
        ("dns:*.example.com", "dns:api.example.com"),
        ("dns:", "dns:example.com dns:api.example.com dns:example.com.test"),
    ] {
        for key in ["from", "to"] {
            assert_eq!(shown(&format!("connections -f {key}={value}"), &response, key), expected, "{value}");
        }
    }
}

#[test]
fn a_value_that_is_no_condition_is_refused() {
    for (line, words) in [
        ("policy ls -f for=shop", "write service=shop or project=shop"),
        ("policy ls -f for!=shop", "write service=shop or project=shop"),
        ("policy ls -f for=project=", "is not a value for project"),
        ("policy inspect -f for=host", "is not a condition"),
        ("connections -f to=example.com", "write dns:example.com"),
        ("connections -f from=10.0", "is not the other end"),
    ] {
        let error = Cli::try_parse_from(["overlayctl"].into_iter().chain(line.split(' '))).unwrap_err();
        let error = error.to_string();
        assert!(error.contains(words) && error.contains("hint: "), "{error}");
    }
}
