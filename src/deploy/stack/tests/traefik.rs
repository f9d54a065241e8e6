//! Traefik and its labels.

use super::*;

const SOCKET: &str = "volumes: ['/var/run/docker.sock:/var/run/docker.sock']";
const ENDPOINT: &str = "unix:///run/overlay-docker/docker.sock";

const PORT: &str = "traefik.http.services.a.loadbalancer.server.port=80";

/// A stack with Traefik and the service `web`, each with these settings.
fn behind(proxy: &str, web: &str) -> Converted {
    stack(&format!("services: {{web: {{image: nginx, {web}}}, proxy: {{image: traefik, {proxy}}}}}"))
}

fn enable(converted: &Converted) -> Option<String> {
    converted.web("labels/traefik.enable").text()
}

#[test]
fn each_version_of_traefik_asks_overlay_and_is_closed() {
    let flags = format!("--providers.docker.exposedbydefault=false, --providers.docker.endpoint={ENDPOINT}");
    let variables = format!(
        "environment: {{TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT: 'false', TRAEFIK_PROVIDERS_DOCKER_ENDPOINT: {ENDPOINT}}}"
    );
    for (before, after) in [
        (
            "command: [--providers.swarm, --providers.swarm.refreshSeconds, '5', --providers.swarm.network, net, --a=b@swarm]",
            format!("command: [--providers.docker.network=net, --a=b@docker, {flags}]"),
        ),
        (
            "command: --api --providers.docker=true --providers.docker.swarmMode=true --providers.docker.endpoint=tcp://a:2375",
            format!("command: [--api, {flags}]"),
        ),
        (
            "entrypoint: [traefik, --providers.swarm.exposedByDefault=true]",
            format!("entrypoint: [traefik, {flags}]"),
        ),
        (
            "command: [--providers.swarm.network=a, --providers.docker.network=b, --providers.docker.exposedByDefault]",
            format!("command: [--providers.docker.network=a, {flags}]"),
        ),
        (
            "command: '--providers.swarm $MORE --a=\"b c\"'",
            format!(r"command: '${{MORE}} --a=b\ c {}'", flags.replace(',', "")),
        ),
        ("command: ['${FLAG:---providers.swarm=true}']", format!("command: [{flags}]")),
        ("command: ['--providers.${P:-swarm}.exposedByDefault=${E:-true}']", format!("command: [{flags}]")),
        (
            "command: [--docker, --docker.swarmmode]",
            format!("command: [{}]", flags.replace("providers.", "")),
        ),
        ("environment: [TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=false]", variables.clone()),
        ("environment: {TRAEFIK_PROVIDERS_DOCKER_SWARMMODE: 'true'}", variables),
    ] {
        let converted = web(&format!("{before}, {SOCKET}"));
        for (key, expected) in yaml(&after).entries() {
            assert_eq!(converted.web(key), *expected, "{before}");
        }
        assert_eq!(converted.web("volumes"), yaml("['/run/overlay-docker:/run/overlay-docker:ro']"));
    }
}

#[test]
fn traefik_routes_to_the_services_that_it_routed_to() {
    const OPEN: &str = "command: --providers.swarm";
    const CLOSED: &str = "command: '--providers.swarm.exposedByDefault=${E:-0}'";
    const ROUTER: &str = "traefik.enable=true, traefik.http.routers.a.service=api@internal";
    for (proxy, labels, expected) in [
        (OPEN, "", None),
        (OPEN, PORT, Some("true")),
        (OPEN, &format!("{PORT}, traefik.Enable=false"), Some("false")),
        (OPEN, "'${L:-traefik.tcp.services.a.loadbalancer.server.port=5}'", Some("true")),
        (CLOSED, PORT, None),
        (CLOSED, ROUTER, Some("false")),
        (CLOSED, &format!("{ROUTER}, {PORT}"), Some("true")),
        (CLOSED, &format!("{ROUTER}, {}", PORT.replace("http", "tcp")), Some("false")),
        ("environment: [TRAEFIK_PROVIDERS_SWARM=true]", PORT, Some("true")),
        (&format!("{CLOSED}, environment: [TRAEFIK_PROVIDERS_SWARM=true]"), PORT, None),
        ("command: --docker.swarmMode", "traefik.port=80", Some("true")),
    ] {
        let converted = behind(proxy, &format!("deploy: {{labels: [{labels}]}}"));
        assert_eq!(enable(&converted).as_deref(), expected, "{proxy}: {labels}");
    }
}

#[test]
fn a_service_of_another_stack_than_traefik_stays_closed() {
    let converted = web(&format!("deploy: {{labels: [{PORT}]}}"));
    assert!(enable(&converted).is_none() && converted.remarks_on("add traefik.enable=true"), "{converted}");
}

#[test]
fn the_labels_of_containers_count_only_if_traefik_has_read_them() {
    for (proxy, expected) in [
        ("--providers.swarm", None),
        ("--providers.docker", Some("true")),
        ("--providers.docker --providers.swarm", Some("true")),
    ] {
        let converted = behind(&format!("command: {proxy}"), "labels: [traefik.enable=true]");
        assert_eq!(enable(&converted).as_deref(), expected, "{proxy}");
    }
}

#[test]
fn a_file_of_settings_is_left_to_the_user_and_opens_no_service() {
    for proxy in [
        SOCKET,
        "env_file: traefik.env",
        "command: --providers.swarm.exposedByDefault=false --configFile=/a.yml",
        "command: --providers.file.directory=/a, volumes: ['./a.toml:/traefik.toml:ro']",
        "command: --providers.swarm, configs: [{source: a, target: /etc/traefik/traefik.yml}]",
        "command: --providers.swarm, volumes: ['./a:/etc/traefik/']",
    ] {
        let converted = behind(proxy, "");
        let mounts = converted.at("services/proxy/volumes");
        assert_eq!(mounts.items().last(), Some(&"/run/overlay-docker:/run/overlay-docker:ro".into()));
        assert!(
            converted.remarks_on(ENDPOINT) && converted.remarks_on("exposedByDefault to false"),
            "{proxy}"
        );
        assert_eq!(enable(&converted).as_deref(), Some("false"), "{proxy}");
    }
    let hidden = with_web(SOCKET).replace("nginx", "'${IMAGE:-docker.io/library/traefik:v3}'");
    assert!(stack(&hidden).remarks_on(ENDPOINT));
}

#[test]
fn what_does_not_ask_for_swarm_keeps_dockers_socket() {
    for image in [
        "traefik/whoami",
        "traefik, command: --providers.docker",
        "traefik, command: '--providers.docker.swarmMode=${S:-false}'",
    ] {
        let converted = stack(&with_web(SOCKET).replace("nginx", image));
        assert_eq!(Some(&converted.web("volumes")), yaml(SOCKET).get("volumes"));
        assert!(converted.remarks_on("only its own host"));
    }
}

#[test]
fn labels_for_swarm_become_labels_for_docker() {
    for (before, key, after) in [
        ("traefik.swarm.network=default", "traefik.docker.network", "shop_default"),
        ("traefik.swarm.network=${N:-default}", "traefik.docker.network", "${N:-shop_default}"),
        ("traefik.swarm.network=${N:-default}_2", "traefik.docker.network", "${N:-default}_2"),
        ("traefik.r.middlewares=a@swarm,b@file", "traefik.r.middlewares", "a@docker,b@file"),
        ("traefik.r.middlewares=${M:-a@swarm},b@swarm", "traefik.r.middlewares", "${M:-a@docker},b@docker"),
        ("traefik.r.middlewares=a@${P:-swarm}", "traefik.r.middlewares", "a@docker"),
        ("c=d@swarm", "c", "d@swarm"),
    ] {
        let labels =
            web(&format!("deploy: {{labels: ['{before}', traefik.swarm.lbswarm=true]}}")).web("labels");
        assert_eq!(labels.get(key), Some(&after.into()), "{before}");
        assert!(labels.entries().all(|(key, _)| !key.starts_with("traefik.swarm.")), "{labels:?}");
    }
}
