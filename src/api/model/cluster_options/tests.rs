use serde_json::json;

use super::*;
use crate::ClusterUpdate;

cluster_options! {
    /// A table with options of two levels.
    struct TwoLevels {
        /// An option of the lower level.
        ports: AllowedPorts = AllowedPorts::all(), ClusterOption { ..ClusterOptions::ALL[0] };
        /// A later one.
        image_labels: bool = true, ClusterOption { level: Level::EIGHTH, ..ClusterOptions::ALL[0] };
    }
}

#[test]
fn each_row_has_a_level_of_this_build_and_an_example_that_users_can_write() {
    for option in ClusterOptions::ALL {
        let ClusterOption { key, level, flag, example, shown_as: (label, _), .. } = *option;
        assert!(level <= Level::SUPPORTED, "{key}: raise Level::SUPPORTED");
        assert_eq!(flag, key.replace('_', "-"));
        assert!(label.len() <= 9, "{key}");
        let options = ClusterOptions::parse(key, example).unwrap().differing_from(&ClusterOptions::default());
        assert_eq!(Vec::from_iter(options.given()), [(option, example.to_owned())]);
    }
    // The report of a recovery may tell users to set a default again.
    for (option, default) in ClusterOptions::default().with_defaults().given() {
        let options = ClusterOptions::parse(option.key, &default).unwrap();
        assert!(options.differing_from(&ClusterOptions::default()).is_empty(), "{default}");
    }
}

#[test]
fn only_an_option_that_changes_is_written_and_needs_its_level() {
    let parse = |key, text| TwoLevels::parse(key, text).unwrap();
    let wanted = parse("ports", "80").or(parse("image_labels", "true"));
    let change = wanted.clone().differing_from(&TwoLevels::default());
    assert_eq!((json!(change), change.level()), (json!({"ports": ["80"]}), Level::SEVENTH));

    let present = parse("ports", "80").or(parse("image_labels", "false"));
    let change = wanted.differing_from(&present);
    assert_eq!((json!(change), change.level()), (json!({"image_labels": true}), Level::EIGHTH));
    assert!(!change.is_empty() && change.or(present).image_labels());

    assert_eq!(TwoLevels::default().level(), Level::SEVENTH);
    assert_eq!(
        json!(TwoLevels::default().with_defaults()),
        json!({"ports": ["1-65535"], "image_labels": true})
    );
    assert!(
        TwoLevels::parse("image_labels", "perhaps").is_err() && TwoLevels::parse("colour", "red").is_err()
    );
}

#[test]
fn the_options_have_the_json_of_the_released_request() {
    let ranges = ["90", "80-89", "7"].map(|range| range.parse().unwrap()).to_vec();
    let options: ClusterOptions =
        serde_json::from_value(json!(ClusterUpdate { worker_ports: Some(ranges) })).unwrap();
    assert_eq!(options.worker_ports().to_string(), "7,80-90");
    let released: ClusterUpdate = serde_json::from_value(json!(options)).unwrap();
    assert_eq!(released.worker_ports, options.worker_ports().into_limit());
}

#[test]
fn allowed_ports_are_read_as_users_write_them() {
    for (text, shown) in [(" ALL", "all"), ("1-80,81-65535", "all"), ("None", "none"), ("443, 80", "80,443")]
    {
        assert_eq!(text.parse::<AllowedPorts>().unwrap().to_string(), shown);
    }
    for text in ["", "80,,90", "0", "http"] {
        assert!(
            ClusterOptions::parse("worker_ports", text).unwrap_err().contains("\nhint: write a list"),
            "{text}"
        );
    }
}

#[test]
fn a_pool_from_which_no_network_could_take_a_subnet_is_refused() {
    for pool in ["127.0.0.0/8", "10.20.0.0/16,224.0.0.0/8", "169.254.0.0/16"] {
        let error = pool.parse::<AddressPool>().unwrap_err();
        assert!(error.cause.contains("which no network can use"), "{pool}: {}", error.cause);
    }
}
