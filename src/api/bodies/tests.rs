use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};

use crate::{NetworkCreate, ServiceCreate, ServiceUpdate};

/// Tries each of `options` in both places of a request. Each has a value, and its default or another value.
fn check_both_forms<T: DeserializeOwned + Serialize + PartialEq + Debug>(base: &Value, options: &Value) {
    for (name, values) in options.as_object().unwrap() {
        let (value, other) = (&values[0], &values[1]);
        let parse = |field: Option<&Value>, option: Option<&Value>| {
            let mut body = base.clone();
            body["options"] = option.map_or(json!({}), |option| json!({name: option}));
            body.as_object_mut().unwrap().extend(field.map(|field| (name.clone(), field.clone())));
            from_value::<T>(body)
        };
        let request = parse(Some(value), None).unwrap();
        let sent = json!(request);
        assert_eq!((&sent["options"][name], sent.get(name)), (value, None));
        for field in [None, Some(&Value::Null), Some(value)] {
            assert_eq!(parse(field, Some(value)).unwrap(), request);
        }
        for (field, option) in [(value, other), (other, value)] {
            let error = parse(Some(field), Some(option)).unwrap_err().to_string();
            assert!(error.contains(&format!("but `options.{name}`")), "{error}");
        }
    }
}

#[test]
fn requests_take_an_option_in_either_place_and_refuse_a_contradiction() {
    let options = json!({"mtu": [1400, 1300], "internal": [true, false], "allow_overlap": [true, false]});
    check_both_forms::<NetworkCreate>(&json!({"name": "blue"}), &options);
    let options = json!({
        "endpoint_mode": ["dnsrr", "vip"],
        "source_ip": ["snat", "preserve"],
        "affinity": ["client-ip:5", "none"],
        "stop_grace_period": ["3s", "10s"],
        "unavailable": ["drop", "reject"],
    });
    check_both_forms::<ServiceCreate>(&json!({"name": "web", "networks": ["blue"]}), &options);
    check_both_forms::<ServiceUpdate>(&json!({}), &options);
}
