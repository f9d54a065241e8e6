//! Hooks and profiles work as with the newest Compose, as do `stop`, `start` and `restart`.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use overlay_deploy::compose::is_classified;
use overlay_harness::{Machine, eventually};
use serde_json::Value;

use super::Stage;
use crate::steps::TIMEOUT;

/// `db` listens two seconds after its start, and its own hooks write to its journal. The hook of `web` asks `db` for a page, which
/// `db` logs, and ends only when that page exists.
const FILE: &str = r#"
x-server: &server {image: busybox, init: true, command: httpd -f -h /etc}
services:
  db:
    <<: *server
    command: sh -c 'sleep 2; exec httpd -f -vv -h /data'
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.role==worker]}}
    pre_start: [{command: sh -c 'echo ready >/data/one; echo "pre_start $$WHO" >>/data/journal', environment: {WHO: db}}]
    post_start: [{command: sh -c 'echo post_start >>/data/journal'}]
    pre_stop: [{command: sh -c 'echo "pre_stop $$A $$B" >>/data/journal', environment: {A: a$$b, B: "c\nd"}}]
  web:
    <<: *server
    environment: {RELEASE: "${RELEASE:-one}"}
    depends_on: {db: {condition: service_healthy, restart: true}}
    deploy: {replicas: 2, update_config: {max_failure_ratio: 0.5}}
    pre_start:
      - image: only-here
        command: sh -c 'wget -qO- db/hook-$$RELEASE; [ $$RELEASE != bad ] || exit 9; until wget -qO- db/$$RELEASE; do sleep 1; done'
  client:
    <<: *server
    profiles: [load]
    ulimits: {core: 0}
    healthcheck: {test: "true", interval: 1s}
    command: sh -c 'while :; do wget -qO- -T30 db/one || echo FAILED; sleep 0.1; done'
  worker: {<<: *server, profiles: [load], network_mode: "service:db", command: sleep 1000, healthcheck: {test: "true", interval: 1s}}
  other: {<<: *server, profiles: [load]}
volumes: {data: }
"#;

#[test]
fn hooks_profiles_and_dependencies_work_as_with_compose() {
    Stage::run(|stage| {
        stage.laptop.use_newest_compose()?;
        stage.write("compose.yaml", FILE)?;
        stage.sh("docker import --change 'ENV ONLY=here' /tmp/image.tar only-here")?;
        stage.expect(
            "compose up",
            &["web: deploy.update_config.max_failure_ratio is ignored", "3 containers on 2 hosts"],
        )?;
        ensure!(hooks(stage, "one")? == 1);
        ensure!(stage.containers("")?.len() == 3, "a hook is left");

        a_slow_hook_runs_once(stage)?;
        restart_holds_clients_and_includes_dependents(stage)?;

        let stopped = stage.sh("compose stop -t 5")?;
        ensure!(is_before(&stopped, "stopping shop-web", "stopping shop-db"), "{stopped}");
        ensure!(
            stopped.contains("do not have client and worker") && stopped.contains("Stopped 3 containers"),
            "{stopped}"
        );
        let started = stage.sh("cd /; compose -p shop start web")?;
        ensure!(is_before(&started, "shop-db-1 serves", "starting shop-web"), "{started}");
        ensure!(started.contains("Started 3 containers"), "{started}");
        let (stop, start) = ("pre_stop a$b c\nd\n", "post_start\n");
        let journal = stage.sh("compose exec db cat /data/journal")?;
        ensure!(journal == format!("pre_start db\n{start}{stop}{start}{stop}{start}"), "{journal}");

        let serving = stage.containers("web-[0-9]")?;
        stage.expect("! RELEASE=bad compose up", &["pre_start", "exited with code 9"])?;
        ensure!(stage.containers("web-[0-9]")? == serving);
        stage.expect(
            "compose --profile load down --volumes",
            &["running pre_stop in shop-db-1", "deleted the volume"],
        )?;
        ensure!(stage.containers("")?.is_empty(), "a hook is left");
        Ok(())
    });
}

fn a_slow_hook_runs_once(stage: &Stage) -> Result<()> {
    let old = stage.containers("web-[0-9]")?;
    stage.expect("echo RELEASE=two >.env; ! compose up --wait-timeout 2", &["shop-web-pre_start-1"])?;
    stage.expect("! RELEASE=three compose up --wait-timeout 2", &["still runs"])?;
    let now = stage.containers("web-[0-9]")?;
    ensure!(old.iter().all(|container| now.contains(container)), "{old:?} have become {now:?}");
    let names = stage.sh("compose exec db nslookup -type=a tasks.web. | grep -c '^Address: [0-9.]*$'")?;
    ensure!(names == "2\n", "the name of the service leads to {names} containers");
    let finish = "overlayctl compose up >log 2>&1 &
        until grep -q 'waiting for shop-web-pre_start-1' log; do kill -0 $!; sleep 0.1; done
        compose exec db touch /data/two </dev/null; wait $! || true; cat log";
    stage.expect(finish, &["shop is deployed"])?;
    ensure!((hooks(stage, "two")?, hooks(stage, "three")?) == (1, 0) && stage.containers("")?.len() == 3);
    Ok(())
}

fn restart_holds_clients_and_includes_dependents(stage: &Stage) -> Result<()> {
    stage.expect("compose up client worker", &["shop-client-1 serves"])?;
    ensure!(stage.containers("other")?.is_empty());
    let answers = || Ok::<_, anyhow::Error>(stage.sh("compose logs client")?.matches("ready").count());
    let restarted = stage.sh("cd /; compose -p shop restart db")?;
    println!("{restarted}");
    ensure!(is_before(&restarted, "restarting shop-db", "restarting shop-web"), "{restarted}");
    ensure!(restarted.contains("Restarted 4 containers"), "{restarted}");
    ensure!(is_before(&restarted, "restarting shop-worker", "restarting shop-web"), "{restarted}");
    stage.expect("compose exec worker wget -qO- localhost/one", &["ready"])?;
    let so_far = answers()?;
    eventually("the client gets further answers", TIMEOUT, || {
        ensure!(answers()? > so_far);
        Ok(())
    })?;
    let log = stage.sh("compose logs client | uniq -c")?;
    ensure!(!log.contains("FAILED"), "{restarted}\n{log}");
    Ok(())
}

/// How often the hook of `web` has begun for a release.
fn hooks(stage: &Stage, release: &str) -> Result<usize> {
    Ok(stage.sh("compose logs db")?.matches(&format!("/hook-{release}")).count())
}

fn is_before(output: &str, first: &str, second: &str) -> bool {
    output.rfind(first).zip(output.find(second)).is_some_and(|(first, second)| first < second)
}

/// Compose checks files against a schema that is part of its program, as text.
#[test]
fn each_key_of_the_newest_compose_is_classified() -> Result<()> {
    let program = std::fs::read(Machine::newest_compose()?)?;
    let title = program.windows(TITLE.len()).position(|it| it == TITLE).context("Compose has no schema")?;
    let start = program[..title].iter().rposition(|byte| *byte == b'{').context("the schema has no start")?;
    let schema: Value =
        serde_json::Deserializer::from_slice(&program[start..]).into_iter().next().context("no JSON")??;
    let mut keys = BTreeSet::new();
    collect_keys(&schema, &schema, "", &mut keys);
    ensure!(keys.contains("services.*.deploy.update_config.order"), "the schema has a new structure");
    keys.retain(|key| !is_classified(key));
    ensure!(keys.is_empty(), "src/deploy/compose/project/keys.rs lacks {keys:?}");
    Ok(())
}

const TITLE: &[u8] = br#""title": "Compose Specification""#;

fn collect_keys(schema: &Value, node: &Value, path: &str, keys: &mut BTreeSet<String>) {
    let entries = |key: &str| node[key].as_object().into_iter().flatten();
    let referred = node["$ref"].as_str().and_then(|pointer| schema.pointer(pointer.trim_start_matches('#')));
    let alternatives =
        ["oneOf", "anyOf", "allOf"].into_iter().filter_map(|key| node[key].as_array()).flatten();
    for same in referred.into_iter().chain(alternatives).chain(node.get("items")) {
        collect_keys(schema, same, path, keys);
    }
    for (key, inner) in entries("properties") {
        keys.insert(format!("{path}{key}"));
        collect_keys(schema, inner, &format!("{path}{key}."), keys);
    }
    let patterns =
        entries("patternProperties").filter(|(pattern, _)| *pattern != "^x-").map(|(_, inner)| inner);
    for inner in patterns.chain(node.get("additionalProperties")) {
        collect_keys(schema, inner, &format!("{path}*."), keys);
    }
}
