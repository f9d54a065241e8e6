//! The settings of services.

use super::*;

#[test]
fn what_both_read_alike_stays() {
    let settings = "command: nginx -g 'daemon off', cap_add: [NET_ADMIN], user: '0', volumes: ['/a:/a:ro'], expose: [80]";
    let added = "networks: [default], restart: always, labels: {overlay.service: shop_web}";
    let converted = web(settings);
    assert_eq!(converted.at("services/web"), yaml(&format!("{{image: nginx, {settings}, {added}}}")));
    assert_eq!(converted.remarks, [""; 0]);
}

#[test]
fn what_swarm_ignored_is_left_out() {
    for setting in [
        "depends_on: [db]",
        "links: [db]",
        "container_name: web",
        "build: .",
        "network_mode: host",
        "privileged: true",
        "pid: host",
        "tmpfs: /tmp",
    ] {
        let converted = web(setting);
        assert_eq!(converted.at("services"), web("").at("services"), "{setting}");
        assert!(converted.remarks_on("Swarm ignored"), "{setting}");
    }
    let converted = web("networks: {default: {ipv4_address: 10.0.0.9, aliases: [www]}}");
    assert_eq!(converted.web("networks"), yaml("default: {aliases: [www]}"));
}

#[test]
fn containers_restart_as_in_swarm() {
    for (settings, expected) in [
        ("restart: 'no'", "always"),
        ("restart: 'on-failure:2'", "on-failure:2"),
        ("restart: on-failure, deploy: {restart_policy: {delay: 1s}}", "always"),
        ("deploy: {restart_policy: {condition: '${C:-none}'}}", "no"),
        ("deploy: {restart_policy: {condition: on-failure, max_attempts: 0}}", "on-failure"),
        ("deploy: {mode: replicated-job}", "on-failure"),
    ] {
        assert_eq!(web(settings).web("restart"), expected.into(), "{settings}");
    }
}

#[test]
fn what_a_deployment_ignores_is_named() {
    let obeyed = "{update_config: {failure_action: rollback, max_failure_ratio: 0}, rollback_config: {parallelism: 2}}";
    let converted = web(&format!("deploy: {obeyed}"));
    assert_eq!((converted.web("deploy"), converted.remarks_on("is ignored")), (yaml(obeyed), false));
    for setting in ["update_config: {failure_action: continue}", "rollback_config: {max_failure_ratio: 0.2}"]
    {
        assert!(web(&format!("deploy: {{{setting}}}")).remarks_on("is ignored"), "{setting}");
    }
    assert!(
        web("deploy: {placement: {preferences: [{spread: node.labels.zone}]}}").remarks_on("--label-add")
    );
}

#[test]
fn the_placement_stays_for_the_deployment() {
    for deploy in [
        "{replicas: 0}",
        "{replicas: '${N:-3}', update_config: {order: stop-first}}",
        "{mode: global, placement: {constraints: [node.hostname != n1]}}",
    ] {
        assert_eq!(web(&format!("deploy: {deploy}")).web("deploy"), yaml(deploy));
    }
    assert_eq!(web("deploy: {mode: global-job}").web("deploy"), yaml("mode: global"));
    assert!(web("deploy: {placement: {constraints: [node.labels.a==b]}}").remarks_on("--label-add"));
}

#[test]
fn a_mode_that_swarm_does_not_have_is_refused() {
    for key in ["mode", "endpoint_mode"] {
        let error = convert_with(&with_web(&format!("deploy: {{{key}: other}}")), &[]).unwrap_err();
        assert!(error.to_string().starts_with(&format!("services.web.deploy.{key}: ")), "{error}");
    }
}

#[test]
fn labels_with_a_variable_in_the_key_stay_a_list() {
    let converted =
        web("labels: {$a: 1.50, b: 0x10, c: 1e7}, deploy: {labels: ['proxy.${SITE:-a=b}.port=80', $ALL]}");
    let labels = "[$$a=1.5, b=16, c=1e+07, 'proxy.${SITE:-a=b}.port=80', $ALL, overlay.service=shop_web]";
    assert_eq!(converted.web("labels"), yaml(labels));
}

#[test]
fn the_environment_is_read_as_swarm_read_it() {
    let converted = web("environment: [A, B=, C=a=b], env_file: a.env");
    assert_eq!(converted.web("environment"), yaml("{A: null, B: '${B:-}', C: a=b}"));
    assert_eq!(converted.web("env_file"), yaml("[{path: a.env, format: raw}]"));
}

#[test]
fn an_empty_command_leaves_that_of_the_image() {
    assert_eq!(web("command: [], entrypoint: ''").at("services"), web("").at("services"));
}

#[test]
fn templates_become_values_or_variables() {
    let settings = "hostname: '{{ .Node.Hostname }}', environment: {A: '{{.Task.Name}}', B: '{{.Odd}}'}, \
                    volumes: ['data:/data'], logging: {options: {tag: '{{.Name}}'}}";
    let converted =
        stack(&(with_web(settings) + "volumes: {data: {name: '{{.Service.Name}}-{{.Node.ID}}'}}"));
    assert_eq!(converted.web("hostname"), "${HOSTNAME}".into());
    assert_eq!(converted.web("environment"), yaml("{A: 'shop_web.${TASK_SLOT:-1}', B: '{{.Odd}}'}"));
    assert_eq!(converted.web("logging/options/tag"), "{{.Name}}".into());
    assert_eq!(converted.at("volumes/data/name"), "shop_web-${NODE_ID:?}".into());
    assert!(converted.remarks_on("services.web.environment: Compose does not replace"));
}
