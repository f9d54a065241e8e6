//! Hosts are caches: a worker decides nothing for others, and keeps only what it needs.

use anyhow::ensure;

use super::Stage;

const FILE: &str = r#"
x-all: &all {image: "app:${TAG:-1}", init: true, command: httpd -f}
services:
  db: {<<: *all, environment: [PASSWORD], deploy: {placement: {constraints: [node.role==manager]}}}
  web: {<<: *all, volumes: ["./motd:/motd:ro"], deploy: {placement: {constraints: ["node.hostname==${WEB:-n2}"]}}}
"#;

#[test]
fn a_worker_neither_changes_the_manager_nor_learns_its_passwords() {
    Stage::run(|stage| {
        let worker = &stage.hosts[1];
        stage.write("compose.yaml", FILE)?;
        stage
            .sh("docker tag busybox app:1; echo one >motd; PASSWORD=sesame-1 compose up; docker rmi app:1")?;
        worker.run("docker import --change 'ENV EXPERIMENT=1' /tmp/image.tar app:1")?;
        stage.expect("PASSWORD=sesame-1 compose up", &["counts for no other host", "is up to date"])?;

        stage.sh("PASSWORD=sesame-2 compose up")?;
        worker.run("sed -i 's/httpd/false/g; s/node.role==manager/node.role==worker/g' /var/lib/overlay-compose/shop/releases/history.json")?;
        stage.expect("compose rollback; compose exec db env", &["web stays as it is", "sesame-1"])?;

        stage.sh("PASSWORD=sesame-3 WEB=n1 compose up; PASSWORD=sesame-4 WEB=n1 compose up")?;
        ensure!(!stage.sh("compose exec db env; compose exec web env")?.contains("EXPERIMENT"));
        let leaks = worker.run("grep -rl sesame /var/lib/overlay /var/lib/overlay-compose || true")?;
        ensure!(leaks.is_empty(), "{leaks}");
        Ok(())
    });
}

#[test]
fn after_many_deployments_a_host_keeps_only_the_images_for_a_rollback() {
    const COUNT: &str = "docker images -aq | sort -u | wc -l";
    Stage::run(|stage| {
        let file = "services: {web: {image: 'app:$TAG', container_name: web, init: true, command: httpd -f}}";
        stage.write("compose.yaml", file)?;
        stage.hosts[0].run("docker import --change 'ENV TAG=own' /tmp/image.tar app:own")?;
        let before: usize = stage.hosts[0].run(COUNT)?.trim().parse()?;
        stage.sh("TAG=own compose up")?;
        for tag in 1..=30 {
            stage.sh(&format!(
                "docker import --change 'ENV TAG={tag}' /tmp/image.tar app:{tag}; TAG={tag} compose up"
            ))?;
        }
        let left = stage.hosts[0].run("docker images --format '{{.Tag}}' app | sort | xargs")?;
        ensure!(left == "29 30 own\n", "{left}");
        ensure!(
            stage.hosts[0].run(COUNT)?.trim().parse() == Ok(before + 2),
            "images without these tags are left"
        );
        stage.expect("compose -p shop rollback; compose -p shop exec web env", &["TAG=29"])
    });
}
