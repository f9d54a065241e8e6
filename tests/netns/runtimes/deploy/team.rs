//! Root, a colleague and a CI job work on the same projects.

use anyhow::{Context as _, Result, ensure};

use super::{Stage, write};

const PAGE: &str = include_str!("../../../../docs/how-to/remote-host.md");

/// The machines have neither `useradd` nor `usermod`.
const ADD_CI: &str =
    r#"systemd-sysusers --inline "u ci - - /home/ci /bin/sh" "m ci docker" && install -d -o ci /home/ci"#;

fn leave_docker(user: &str) -> String {
    format!("sed -Ei '/^docker:/s/,{user}|{user},//' /etc/group")
}

const FILE: &str = r#"
x-server: &server {image: busybox, init: true, command: httpd -f}
services:
  web:
    <<: *server
    secrets: [token]
    pre_stop: [{command: "true"}]
    deploy: {replicas: 2}
  db:
    <<: *server
    volumes: ["./rows:/rows"]
secrets: {token: {file: token}}
"#;

#[test]
fn accounts_share_projects_and_a_failed_login_changes_nothing() {
    Stage::run(|stage| {
        stage.laptop.add_account("ann", &stage.hosts)?;
        stage.laptop.add_account("ci", &[])?;
        write(&stage.laptop, "/srv/compose.yaml", FILE)?;
        for user in ["root", "ann", "ci"] {
            let checkout = "mkdir -p shop/rows; cd shop; cp /srv/compose.yaml .; echo seed >rows/row";
            stage.laptop.run_as(user, &format!("{checkout}; echo secret-of-{user} >token"))?;
        }
        a_job_deploys_after_root(stage)?;
        refusals_name_their_cure(stage)?;
        a_hanging_inspection_hides_no_writer(stage)?;
        all_deploy_after_a_colleague(stage)?;
        contexts_are_chosen_and_follow(stage)
    });
}

/// Runs a line in a user's checkout. Its output must have these parts.
fn expect(stage: &Stage, user: &str, line: &str, parts: &[&str]) -> Result<String> {
    let setup = r#"exec 2>&1; cd shop; compose() { overlayctl compose "$@"; }"#;
    let output = stage.laptop.run_as(user, &format!("{setup}; {line}"))?;
    println!("{user}$ {line}\n{output}");
    ensure!(parts.iter().all(|part| output.contains(part)), "`{line}` has not said {parts:?}:\n{output}");
    Ok(output)
}

fn a_job_deploys_after_root(stage: &Stage) -> Result<()> {
    let [n1, n2] = stage.hosts.each_ref().map(|host| host.address().to_string());
    let page = PAGE.replace(" ci@192.0.2.3", "").replace(" 192.0.2.3", "");
    let page = page.replace("192.0.2.2", &n2).replace("192.0.2.1 ", &format!("{n1} "));
    let page = page.replace("useradd --create-home --groups docker ci", ADD_CI);
    let blocks = Vec::from_iter(page.split("```sh\n").skip(1).filter_map(|it| it.split("```").next()));
    stage
        .sh(&format!("compose up; {} install -o ci ci-key ci-known-hosts ~ci; rm -r ~ci/.ssh", blocks[0]))?;
    let job = format!(
        "SSH_KEY=$(cat ~/ci-key) KNOWN_HOSTS=$(cat ~/ci-known-hosts); echo edit >rows/row; {}",
        blocks[1]
    );
    let said = expect(stage, "ci", &job, &["Using the cluster production.", "shop is deployed"])?;
    ensure!(!said.contains("cannot"), "{said}");
    let look = "compose exec web cat /run/secrets/token; compose exec db cat /rows/row";
    expect(stage, "ci", look, &["secret-of-ci\nedit\n"])?;
    expect(stage, "ci", &format!("compose rollback; {look}"), &["secret-of-root\nseed\n"])?;
    let moved = "compose move db n2; compose restart db; compose run --rm db cat /rows/row";
    expect(stage, "ci", moved, &["db runs on n2 now"]).map(drop)
}

fn refusals_name_their_cure(stage: &Stage) -> Result<()> {
    let before = stage.containers("")?;
    let refused = |line: &str| {
        let said =
            expect(stage, "ci", &format!("! compose {line}"), &["n2 is up, but this login cannot use it"])?;
        ensure!(!said.contains("node rm") && !said.contains("--start-empty"), "{said}");
        Ok(said.split('`').nth(1).context("the hint has no command")?.to_owned())
    };
    stage.laptop.run_as("ci", &format!("ssh-keygen -R {}", stage.hosts[1].address()))?;
    for line in ["-p new up", "stop", "down", "cp token web:/"] {
        refused(line)?;
    }
    stage.laptop.run_as("ci", &refused("up")?)?;
    stage.hosts[1].run(&leave_docker("ci"))?;
    ensure!(refused("up")? == "usermod -aG docker ci");
    stage.hosts[1].run(ADD_CI)?;
    stage.hosts[1].run("chmod g-rw /run/docker.sock")?;
    ensure!(refused("up")? == "usermod -aG docker ci");
    stage.hosts[1].run("chmod g+rw /run/docker.sock")?;
    ensure!(stage.containers("")? == before);
    Ok(())
}

/// No command makes Docker hang on one container, so a wrapper does.
fn a_hanging_inspection_hides_no_writer(stage: &Stage) -> Result<()> {
    stage.hosts[1].run(
        r#"id=$(docker run -d --name stranger --network none -v /var/lib/overlay-compose/shop/data/rows:/rows busybox sleep 1000)
        printf '#!/bin/sh\ncase "$*" in *inspect*%s*) exec sleep 1000; esac; exec /usr/bin/docker "$@"' $id >/usr/local/bin/docker
        chmod +x /usr/local/bin/docker"#,
    )?;
    expect(stage, "ci", "compose up --dry-run --force-recreate || true", &["stranger"])?;
    stage.hosts[1].run("rm /usr/local/bin/docker; docker rm -f stranger").map(drop)
}

fn all_deploy_after_a_colleague(stage: &Stage) -> Result<()> {
    // Version 0.3.0 has kept a project's files there.
    let home = "umask 077; mkdir -p ~/.local/state/overlay-compose/blog";
    stage.hosts.iter().try_for_each(|host| host.run_as("ann", home).map(drop))?;
    let first = "overlayctl context create production n2; compose -p blog up; compose -p wiki up db";
    expect(stage, "ann", first, &["blog is deployed", "wiki is deployed"])?;
    stage.hosts[0].run("ls -d ~ann/.local/state/overlay-compose/blog /var/lib/overlay-compose/wiki")?;
    stage.sh("compose -p blog up")?;
    let back = "compose -p blog rollback; compose -p blog exec web cat /run/secrets/token";
    expect(stage, "ann", back, &["secret-of-ann"])?;
    expect(stage, "ci", back, &["secret-of-root"])?;

    let owner = stage.hosts[0].run("id -u ann")?;
    expect(
        stage,
        "ci",
        "compose -p wiki up; compose -p wiki exec --node n1 web stat -c %u /run/secrets/token",
        &[&format!("\n{owner}")],
    )?;

    let search =
        "grep -rls secret-of /var/lib/overlay-compose /home/ann/.local/state/overlay-compose || true";
    stage.hosts[0]
        .run(&format!("systemd-sysusers --inline 'u guest'; chmod 755 ~ann; {}", leave_docker("ann")))?;
    ensure!(!stage.hosts[0].run(search)?.is_empty() && stage.hosts[0].run_as("guest", search)?.is_empty());
    stage.hosts[0].run_as("guest", "! overlayctl node ls")?;
    stage.hosts[0].run_as("ann", "! ls /var/lib/overlay-compose/wiki")?;

    expect(stage, "ci", "for project in shop blog wiki; do compose -p $project down --volumes; done", &[])?;
    stage.hosts.iter().try_for_each(|host| {
        let left = host.run(&format!("docker ps -aq; {search}"))?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

fn contexts_are_chosen_and_follow(stage: &Stage) -> Result<()> {
    let root = |line: &str, parts: &[&str]| expect(stage, "root", line, parts);
    root("overlayctl context create production n1; overlayctl context ls", &["production *", "ssh://n2"])?;
    stage.hosts[1].run("overlayctl cluster leave --force")?;
    stage.hosts[0].run("! overlayctl node inspect n2 || overlayctl node rm --force n2")?;
    ensure!(!root("overlayctl node ls; overlayctl context ls", &[])?.contains("ssh://n2"));
    root("! overlayctl context create test n2", &["is in no cluster"])?;
    stage.hosts[1].run(&format!("overlayctl cluster init --advertise-addr {}", stage.hosts[1].address()))?;
    root("! overlayctl context create production n2", &["remembers another cluster"])?;
    root("! overlayctl context create test n1 n2", &["is in another cluster"])?;
    root("overlayctl context create test n2; overlayctl context ls", &["production *"])?;
    root("OVERLAY_CONTEXT=test overlayctl network create blue", &["Using the cluster test."])?;
    root("! OVERLAY_CONTEXT=test overlayctl --context production network inspect blue", &["production."])?;
    root("OVERLAY_CONTEXT=production overlayctl -H ssh://n2 network inspect blue", &[])?;
    root("! OVERLAY_CONTEXT=test OVERLAY_HOST=ssh://n1 overlayctl node ls", &["unset one of them"])?;
    root("! overlayctl --context '' node ls", &["no cluster is remembered"])?;

    // A failure in one cluster does not change where a rollback goes in the other.
    let releases = "export COMPOSE_PROJECT_NAME=news; compose up web; echo newer >token; compose up web";
    let failure = "compose --context test -f missing up || compose -H ssh://n2 -f missing up || true";
    let back = "compose rollback; compose exec web cat /run/secrets/token";
    root(&format!("{releases}; (unset COMPOSE_PROJECT_NAME; {failure}); {back}"), &["secret-of-root"])
        .map(drop)
}
