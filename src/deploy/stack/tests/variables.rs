//! The defaults of variables. `spelling.yml` has those that Docker and Compose can compare.

use super::*;

#[test]
fn a_default_is_spelled_so_that_compose_reads_it_as_swarm_did() {
    for (key, before, after) in [
        ("user", "${U:-ab$cd}", "${U:-ab$$cd}"),
        ("user", "${U:-${V}}", "${U:-$${V}}"),
        ("user", "${U:-a{b} ${V}", "a{b ${V}"),
        ("command", "${C:-run a;b}", r"${C:-run a\;b}"),
        ("command", "run${C:- \"a > b\" }c", r"run${C:- a\ \>\ b }c"),
        ("hostname", "${H:-{{.Service.Name}}}", "${H:-shop_web}"),
    ] {
        assert_eq!(web(&format!("{key}: '{before}'")).web(key), after.into(), "{before}");
    }
}

#[test]
fn an_empty_default_means_what_an_empty_value_means() {
    assert_eq!(web("command: '${C:-}', entrypoint: '${E- }'").at("services"), web("").at("services"));
    assert_eq!(web("command: $C").web("command"), "$C".into());

    let converted = stack(&(with_web("") + "volumes: {data: {name: '${V:-}'}}"));
    assert_eq!(converted.at("volumes/data/name"), "shop_data".into());

    let converted = convert_with(&with_web("environment: ['A=${X:-}', 'B=${X:-}']"), &[("A", "a")]).unwrap();
    assert_eq!(converted.web("environment"), yaml("{A: '${A:-}', B: '${X:-}'}"));
}

#[test]
fn a_default_in_a_command_of_overlay_keeps_its_dollar() {
    let converted = stack(&(with_web("") + "networks: {default: {labels: ['a=${A:-b$c}']}}"));
    assert_eq!(converted.commands, ["overlayctl network create shop_default --label 'a=b$c'"]);
}

#[test]
fn an_empty_restriction_is_refused_or_stays_for_compose_up_to_refuse() {
    for empty in ["", "''", "$UNSET"] {
        let port = with_web(&format!("ports: [{{target: 80, published: 80, mode: {empty}}}]"));
        let network = format!("{}networks: {{default: {{internal: {empty}}}}}", with_web(""));
        assert!(convert_with(&port, &[]).is_err() && convert_with(&network, &[]).is_err(), "{empty}");
        let deploy = format!(
            "deploy: {{labels: {{overlay.allow-from: {empty}}}, placement: {{constraints: {empty}}}}}"
        );
        let file = web(&deploy).to_string();
        assert!(file.contains("overlay.allow-from") && file.contains("constraints:"), "{file}");
    }
}
