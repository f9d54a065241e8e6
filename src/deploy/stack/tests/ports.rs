//! Published ports.

use super::*;

/// The label `overlay.publish`, and the ports that Compose publishes.
fn published(ports: &str, variables: &[(&str, &str)]) -> (String, Value) {
    let converted = convert_with(&with_web(&format!("ports: [{ports}]")), variables).unwrap();
    assert_eq!(converted.commands, ["overlayctl network create shop_default"]);
    (converted.web("labels/overlay.publish").text().unwrap_or_default(), converted.web("ports"))
}

#[test]
fn ports_lead_where_they_led_in_swarm() {
    for (ports, expected) in [
        ("9000-9002:80", "9000:80,9001:80,9002:80"),
        ("9000-9001:53/udp", "9000:53/udp,9001:53/udp"),
        ("9000-9999:8000-8999", "9000-9999:8000-8999"),
        ("8080:80/TCP, 8080:80, 53:53/UDP", "8080:80,53:53/udp"),
        ("0.0.0.0:8081:80, 0.0.0.0:8082:80, '[::]:8082:80'", "0.0.0.0:8081:80,0.0.0.0:8082:80,[::]:8082:80"),
        ("'[::]:8189:80'", "[::]:8189:80"),
        ("22:22", "22:22"),
        ("{published: 53, target: 5353, protocol: udp, mode: ingress}", "53:5353/udp"),
    ] {
        assert_eq!(published(ports, &[]), (expected.to_owned(), Value::Null), "{ports}");
    }
}

#[test]
fn variables_stay_in_ports_unless_they_change_their_form() {
    for (ports, value, expected) in [
        ("'${P:-8080}:80'", None, "${P:-8080}:80"),
        ("'${P}:80/TCP'", None, "${P}:80"),
        ("'${P:-0.0.0.0}:8080:80'", None, "0.0.0.0:8080:80"),
        ("{published: '${P:-8080}', target: 80}", Some("81"), "${P:-8080}:80"),
        ("'53:53/${P:-udp}'", None, "53:53/${P:-udp}"),
        ("'53:53/$P'", Some("UDP"), "53:53/udp"),
        ("'${P:-9000-9001}:80'", None, "9000:80,9001:80"),
        ("'${P}:80'", Some("0.0.0.0:8080"), "0.0.0.0:8080:80"),
        ("'${P:-8080:80}'", None, "8080:80"),
    ] {
        assert_eq!(published(ports, value.map(|value| ("P", value)).as_slice()).0, expected, "{ports}");
    }
}

#[test]
fn compose_publishes_what_is_open_on_one_host() {
    let ports =
        "{published: '${P:-8080}', target: 80, mode: host}, {target: 81, mode: host}, 82, '0:83', 84:84/sctp";
    assert_eq!(
        published(ports, &[]),
        (
            String::new(),
            yaml("[{published: '${P:-8080}', target: 80, mode: host}, '81', '82', '83', 84:84/sctp]")
        )
    );
}

#[test]
fn a_port_with_an_address_stays_there() {
    for (port, value, expected) in [
        ("127.0.0.1:5432:5432", None, "127.0.0.1:5432:5432"),
        ("'[::1]:53:53/udp'", None, "[::1]:53:53/udp"),
        ("'127.0.0.1::80'", None, "127.0.0.1::80"),
        ("{host_ip: '::1', published: 80, target: 80}", None, "[::1]:80:80"),
        ("{host_ip: 192.0.2.1, target: 80, mode: host}", None, "192.0.2.1::80"),
        ("'${P}:5432:5432'", None, "${P}:5432:5432"),
        ("'${P}:5432'", Some("127.0.0.1:5432"), "127.0.0.1:5432:5432"),
    ] {
        let converted = published(port, value.map(|value| ("P", value)).as_slice());
        assert_eq!(converted, (String::new(), Value::List(vec![expected.into()])), "{port}");
    }
}

#[test]
fn ports_that_cannot_be_published_are_refused() {
    for (ports, cause) in
        [("1-65535:80", "at most 100"), ("70000:80", "cannot be"), ("1-2:1-3", "same length")]
    {
        let error = convert_with(&with_web(&format!("ports: [{ports}]")), &[]).unwrap_err().to_string();
        assert!(error.starts_with("services.web.ports: ") && error.contains(cause), "{error}");
    }
}

#[test]
fn a_service_in_internal_networks_gets_another_one_for_its_ports() {
    let converted = stack(&(with_web("ports: [80:80]") + "networks: {default: {internal: true}}"));
    assert_eq!(converted.web("networks"), yaml("[default, overlay-ingress]"));
    assert_eq!(converted.commands[1], "overlayctl network create shop_overlay-ingress");
}

#[test]
fn two_lists_of_clients_must_agree() {
    let convert = |list| {
        let labels = format!(
            "labels: [overlay.allow-from=192.0.2.7], deploy: {{labels: [overlay.allow-from={list}]}}"
        );
        convert_with(&with_web(&labels), &[]).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(convert("192.0.2.7"), Ok(()));
    assert!(convert("any").unwrap_err().contains("different values for overlay.allow-from"));
}
