//! Edits of Compose files, on Docker and beside plain Compose. A difference from the model's record is a fault of the model.
//!
//! `OVERLAY_SEED` chooses the sample. `EDITS` has parts of the names of edits, separated by `|`, and plays each with one shape.

#[path = "../../../fixtures/compose_pairs.rs"]
mod files;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use serde_json::Value;

use self::files::Pair;
use super::PATIENCE;
use crate::steps::TIMEOUT;

type Stage = super::Stage<3>;

const RECORD: &str = include_str!(
    "../../../../src/deploy/compose/tests/pairs/snapshots/overlay_deploy__compose__tests__pairs__pairs.snap"
);

/// How many edits a sample has.
const SAMPLE: usize = 8;

const IMAGES: &str = r#"
    make() { docker import --change 'CMD ["serve"]' --change 'STOPSIGNAL KILL' --change "$2" /tmp/app.tar "$1"; }
    mkdir -p /tmp/more/libs /tmp/more/usr/local/bin; cd /tmp/more; echo code >libs/index.js
    cat >usr/local/bin/serve <<'END'
#!/bin/sh
mkdir -p /www; echo "release $RELEASE" >/www/index.html; sleep 1
for port in ${LISTEN:-80}; do [ $port = none ] || httpd -p $port -h /www; done
exec sleep 100000
END
    cat >usr/local/bin/quorum <<'END'
#!/bin/sh
for peer in $PEERS; do wget -qO- -T1 $peer && exit; done
END
    chmod +x usr/local/bin/*; cp /tmp/image.tar /tmp/app.tar; tar -rf /tmp/app.tar libs usr/local/bin
    make app:1 'ENV A=1'; make app:2 'ENV A=2'; make tool 'ENV A=3'; make db:17 'VOLUME /old'; make db:18 'VOLUME /new'"#;

/// Prints what each container of `$project` is and serves, and whether it has its network. Then it marks its data, and names the
/// paths at which it has found a mark.
const DESCRIBE: &str = r#"
    docker ps -f label=com.docker.compose.project=$project --format '{{.ID}} {{.Label "com.docker.compose.service"}} {{.Image}}' | while read id service image; do
        echo "$service $image" $(docker exec $id sh -c 'cat /www/index.html; echo $LISTEN; ls /sys/class/net | grep -m1 -o eth')
        docker inspect -f '{{range .Mounts}}{{if .RW}}{{println .Source .Destination}}{{end}}{{end}}' $id | while read path target; do
            [ -d "$path" ] && [ $target != /libs ] || continue
            [ -z "$(ls $path | grep "^$project-" | grep -vx $project-$step)" ] || echo "$service has data in $target"
            touch $path/$project-$step
        done
    done"#;

#[test]
fn a_sample_of_edits_does_what_plain_compose_and_the_model_do() {
    let seed = std::env::var("OVERLAY_SEED").map_or(0, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    let pairs = files::all();
    let mut sample = Vec::new();
    for of_edit in pairs.chunk_by(|one, other| one.edit == other.edit) {
        sample.extend(
            Vec::from_iter(of_edit.iter().filter(|it| recorded(it) != '-')).choose(&mut rng).copied(),
        );
    }
    sample.shuffle(&mut rng);
    match std::env::var("EDITS") {
        Ok(names) => sample.retain(|pair| names.split('|').any(|name| pair.edit.contains(name))),
        Err(_) => sample.truncate(SAMPLE),
    }
    play_all(&sample);
}

#[test]
fn a_sidecar_a_renamed_network_an_idle_port_and_a_quorum_deploy() {
    let edits = [
        ("variable of a VPN", 0),
        ("network gets another name", 3),
        ("variable, with an idle port", 4),
        ("variable of a quorum", 0),
    ];
    play_all(&Vec::from_iter(files::all().iter().filter(|pair| edits.contains(&(&pair.edit, pair.shape)))));
}

#[test]
fn a_public_port_of_several_replicas_goes_to_loopback_and_back() {
    let is_chosen = |pair: &&Pair| pair.edit == "port gets an address" && pair.shape == 1;
    play_all(&Vec::from_iter(files::all().iter().filter(is_chosen)));
}

/// The model's letter for a pair.
fn recorded(pair: &Pair) -> char {
    let line =
        RECORD.lines().filter_map(|line| line.rsplit_once(' ')).find(|(edit, _)| edit.trim() == pair.edit);
    line.and_then(|(_, letters)| letters.chars().nth(pair.shape)).expect("the record has each pair")
}

fn play_all(pairs: &[&Pair]) {
    Stage::run_on_three(|_, stage| {
        stage.sh(IMAGES)?;
        let mut differences = Vec::new();
        for (number, pair) in pairs.iter().enumerate() {
            println!("# {}, shape {}", pair.edit, pair.shape);
            stage.sh("rm -rf ./* /root/plain; mkdir keys; touch keys/key; cp -r . /root/plain")?;
            let played = play(stage, pair, &format!("shop{number}"));
            differences
                .extend(played.err().map(|error| format!("{}, shape {}: {error:#}", pair.edit, pair.shape)));
            for machine in stage.hosts.iter().chain([&stage.laptop]) {
                machine.run("docker ps -aq | xargs -r docker rm -f; rm -rf /srv/*")?;
            }
            stage.sh("docker network prune -f; overlayctl service ls -q | xargs -r overlayctl service rm")?;
            eventually("the networks are free", TIMEOUT, || {
                stage.sh("overlayctl network ls -q | xargs -r overlayctl network rm")
            })?;
        }
        ensure!(differences.is_empty(), "{}", differences.join("\n\n"));
        Ok(())
    });
}

fn play(stage: &Stage, pair: &Pair, project: &str) -> Result<()> {
    let steps = [
        (&pair.before, "up", ' '),
        (&pair.after, "up --remove-orphans", 'u'),
        (&pair.before, "rollback", 'r'),
    ];
    for (step, (file, command, refusal)) in steps.into_iter().enumerate() {
        stage.write("compose.yaml", &file.to_string())?;
        let line = format!("compose -p {project} {command}");
        if recorded(pair) == refusal {
            let containers =
                || stage.hosts.iter().map(|host| host.run("docker ps -aq")).collect::<Result<String>>();
            let before = containers()?;
            stage.expect(&format!("! {line}"), &["hint: "])?;
            ensure!(containers()? == before, "`{command}` has changed something before it refused");
            return Ok(());
        }
        let (output, failures) = count_failures(stage, || stage.sh(&line))?;
        println!("$ {line}\n{output}{failures} requests have failed");
        ensure!(!output.contains("may have failed"), "a hold has run out");
        ensure!(
            failures == 0 || step == 0 || !keeps_port(pair),
            "{failures} requests have failed during `{command}`"
        );

        stage.write("../plain/compose.yaml", &for_one_host(file).to_string())?;
        let plain = format!("cd /root/plain; docker compose -p {project} up -d --wait --remove-orphans");
        // Compose itself cannot make each edit at once.
        stage.sh(&format!("{plain} || {{ docker compose -p {project} down --remove-orphans; {plain}; }}"))?;
        eventually("it does what plain Compose does", TIMEOUT, || {
            let [ours, theirs] = [&stage.hosts[..], std::slice::from_ref(&stage.laptop)]
                .map(|hosts| describe(stage, hosts, project, step));
            let (ours, theirs) = (ours?, theirs?);
            // Compose loses the data of some edits.
            let has_all = theirs.iter().all(|line| ours.contains(line));
            let has_no_more = ours.iter().all(|line| theirs.contains(line) || line.contains("has data"));
            ensure!(
                has_all && has_no_more,
                "after `{command}`, it has {ours:?}, and plain Compose {theirs:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// Whether the same services publish port 8080 on all hosts before and after the edit, so that no client may fail.
fn keeps_port(pair: &Pair) -> bool {
    let publishers = |file: &Value| {
        let is_public =
            |port: &Value| port["published"] == "8080" && port["mode"].is_null() && port["host_ip"].is_null();
        let publishes = |service: &Value| {
            service["ports"].as_array().is_some_and(|ports| ports.iter().any(is_public))
                && service["deploy"]["replicas"] != 0
        };
        Vec::from_iter(
            file["services"]
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(_, it)| publishes(it))
                .map(|it| it.0.clone()),
        )
    };
    !publishers(&pair.before).is_empty() && publishers(&pair.before) == publishers(&pair.after)
}

/// Does the work while a client outside asks each host for port 8080, and counts its failures.
fn count_failures(stage: &Stage, work: impl FnOnce() -> Result<String>) -> Result<(String, usize)> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut failures = 0;
            while !is_done.load(Ordering::Relaxed) {
                failures += usize::from(super::page(stage, PATIENCE).is_err());
                std::thread::sleep(Duration::from_millis(100));
            }
            failures
        });
        let start = Instant::now();
        let output = work();
        is_done.store(true, Ordering::Relaxed);
        Ok((format!("{}It has taken {:.0?}.\n", output?, start.elapsed()), client.join().unwrap()))
    })
}

/// Gives each service at most one container, since they cannot share a port of one host.
fn for_one_host(file: &Value) -> Value {
    let mut file = file.clone();
    for service in file["services"]
        .as_object_mut()
        .into_iter()
        .flat_map(|it| it.values_mut())
        .filter_map(Value::as_object_mut)
    {
        service.remove("scale");
        if service.get("deploy").is_some_and(|deploy| deploy["replicas"] != 0) {
            service.remove("deploy");
        }
    }
    file
}

/// What runs on these hosts, and what their ports answer from outside and on loopback.
fn describe(stage: &Stage, hosts: &[Machine], project: &str, step: usize) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for host in hosts {
        lines.extend(
            host.run(&format!("project={project} step={step}; {DESCRIBE}"))?.lines().map(str::to_owned),
        );
        for port in [8080, 8081, 1935] {
            let url = format!("http://{}:{port}/", host.address());
            let outside =
                stage.external.client().output(Command::new("curl").args(["-sf", "-m3", &url])).ok();
            let page = outside.map(|page| format!("{port} says {page}"));
            lines.extend(page.or_else(|| {
                Some(format!(
                    "127.0.0.1:{port} says {}",
                    host.run(&format!("curl -sf -m3 127.0.0.1:{port}")).ok()?
                ))
            }));
        }
    }
    Ok(lines)
}
