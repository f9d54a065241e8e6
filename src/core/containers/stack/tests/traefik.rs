//! Traefik and its labels.

use super::*;

const SOCKET: &str = "volumes: ['/var/run/docker.sock:/var/run/docker.sock']";
const ENDPOINT: &str = "unix:///run/overlay-docker/docker.sock";

#[test]
fn each_version_of_traefik_asks_overlay_on_any_host() {
    for (before, after) in [
        (
            "command: [--providers.swarm, --providers.swarm.refreshSeconds, '5', --providers.swarm.network, net, --a=b@swarm]",
            format!(
                "command: [--providers.docker.network=net, --a=b@docker, --providers.docker.endpoint={ENDPOINT}]"
            ),
        ),
        (
            "command: --api --providers.docker=true --providers.docker.swarmMode=true --providers.docker.endpoint=tcp://a:2375",
            format!("command: [--api, --providers.docker.endpoint={ENDPOINT}]"),
        ),
        (
            "command: '--providers.swarm $MORE --a=\"b c\"'",
            format!(r"command: '${{MORE}} --a=b\ c --providers.docker.endpoint={ENDPOINT}'"),
        ),
        ("command: [--docker, --docker.swarmmode]", format!("command: [--docker.endpoint={ENDPOINT}]")),
        (
            "environment: [TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=false]",
            format!(
                "environment: {{TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT: 'false', TRAEFIK_PROVIDERS_DOCKER_ENDPOINT: {ENDPOINT}}}"
            ),
        ),
        (
            "environment: {TRAEFIK_PROVIDERS_DOCKER_SWARMMODE: 'true'}",
            format!("environment: {{TRAEFIK_PROVIDERS_DOCKER_ENDPOINT: {ENDPOINT}}}"),
        ),
    ] {
        let converted =
            web(&format!("{before}, {SOCKET}, deploy: {{placement: {{constraints: [node.role==manager]}}}}"));
        for (key, expected) in yaml(&after).entries() {
            assert_eq!(converted.web(key), *expected, "{before}");
        }
        assert_eq!(converted.web("volumes"), yaml("['/run/overlay-docker:/run/overlay-docker:ro']"));
        assert!(!converted.remarks_on("placement"), "{converted}");
    }
}

#[test]
fn a_file_of_settings_is_left_to_the_user() {
    let converted = stack(&with_web(SOCKET).replace("nginx", "docker.io/library/traefik:v3"));
    assert_eq!(converted.web("volumes"), yaml("['/run/overlay-docker:/run/overlay-docker:ro']"));
    assert!(converted.remarks_on(ENDPOINT));
}

#[test]
fn what_does_not_ask_for_swarm_keeps_dockers_socket() {
    for image in ["traefik/whoami", "traefik, command: --providers.docker"] {
        let converted = stack(&with_web(SOCKET).replace("nginx", image));
        assert_eq!(Some(&converted.web("volumes")), yaml(SOCKET).get("volumes"));
        assert!(converted.remarks_on("only its own host"));
    }
}

#[test]
fn labels_for_swarm_become_labels_for_docker() {
    let labels = "[traefik.swarm.network=default, traefik.swarm.lbswarm=true, 'traefik.r.middlewares=a@swarm,b@file', c=d@swarm]";
    let expected = "{traefik.docker.network: shop_default, traefik.r.middlewares: 'a@docker,b@file', c: d@swarm, overlay.service: shop_web}";
    assert_eq!(web(&format!("deploy: {{labels: {labels}}}")).web("labels"), yaml(expected));
}
