//! Two people keep a shop with a real PostgreSQL through a lost server, a retired one and an upgrade. They enter only what the
//! manual and the hints say. `root` looks after the servers, and `ci` may only use Docker.

use anyhow::{Context as _, Result, ensure};
use overlay_api::Diagnosis;
use overlay_harness::{Lab, Machine, System, Topology, binaries, eventually};

use super::quick_start::{QuickStart, write};
use crate::steps::TIMEOUT;

const BACKUP: &str = "docs/how-to/recover.md";
const REPLACE: &str = "docs/how-to/nodes.md";

/// `proxy` is placed like that of the HTTPS example.
const FILE: &str = r#"
x-server: &server {image: postgres, init: true, restart: always, command: httpd -f -p 5432, stop_signal: SIGTERM, tmpfs: [/var/lib/postgresql/data]}
services:
  db: {image: postgres, restart: always, volumes: ["data:/var/lib/postgresql/data"]}
  files: {<<: *server, volumes: ["files:/files"]}
  web: {<<: *server, depends_on: [db], deploy: {replicas: 2}}
  proxy: {<<: *server, volumes: ["certificates:/certificates"], deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}}
volumes: {data: , files: , certificates: }
"#;

const MAKE_LATER_PACKAGE: &str = "cd; dpkg-deb --raw-extract overlayd.deb files
    sed -i '/^Version:/s/$/.1/' files/DEBIAN/control; dpkg-deb -Znone --build files shop/overlayd.deb";

const DB_IS_DOWN: &str = "The service db of the project shop is down";

struct Team {
    laptop: Machine,
    servers: [Machine; 4],
}

#[test]
fn two_people_replace_a_lost_and_a_healthy_server_and_keep_their_database() {
    Lab::run(Topology::of(5).without_capture(), |lab| {
        let [servers @ .., laptop]: [_; 5] = Machine::boot_all(lab, System::Sid)?;
        let mut team = Team { laptop, servers };
        team.deploy()?;
        team.sql("CREATE TABLE orders AS SELECT generate_series(1, 100000) AS id")?;
        team.follow("ci", BACKUP, "## Make a dump")?;
        team.servers[0].switch_off();
        team.replace_the_lost_server()?;
        team.sql("INSERT INTO orders VALUES (0)")?;
        team.retire_a_server()?;
        team.laptop.run(MAKE_LATER_PACKAGE)?;
        team.enter("root", "overlayctl node upgrade --all --yes")?;
        ensure!(team.sql("SELECT count(*) FROM orders")?.trim() == "100001");
        team.expect_first_finding("proxy of the project shop runs 2 of 3")
    });
}

impl Team {
    fn deploy(&self) -> Result<()> {
        let Self { laptop, servers } = self;
        laptop.become_laptop_for(servers)?;
        laptop.add_account("ci", servers)?;
        laptop.import_postgres()?;
        laptop.copy(&binaries::package()?, "/root/overlayd.deb")?;
        laptop.run("mkdir ~/shop")?;
        write(laptop, "/root/shop/compose.yaml", FILE)?;
        laptop.run("cp -r ~/shop ~ci; chown -R ci ~ci/shop; cp ~/overlayd.deb ~/shop")?;
        self.enter("root", "overlayctl cluster create --yes root@n1 root@n2 root@n3; overlayctl compose up")?;
        self.enter("ci", "overlayctl context create production ci@n1; overlayctl context use production")?;
        ensure!(self.enter("ci", "overlayctl compose up")?.contains("is up to date"));
        self.expect_no_finding()
    }

    fn replace_the_lost_server(&self) -> Result<()> {
        self.expect_first_finding(DB_IS_DOWN)?;
        eventually("n1 is down", 12 * TIMEOUT, || self.enter("ci", "overlayctl node ls | grep Down"))?;
        let refusal = self.enter("ci", "! overlayctl compose up")?;
        ensure!(refusal.contains("--start-empty db --start-empty files"), "one refusal names all");
        let [remove, add, up] = self.commands(REPLACE, "## A server is lost")?;
        ensure!(hinted(&refusal, "node rm")? == remove);
        self.enter("ci", &remove)?;
        self.expect_first_finding(DB_IS_DOWN)?;
        ensure!(self.enter("ci", "overlayctl compose up proxy")?.contains("But proxy lacks 1 container"));

        self.enter("root", &format!("{add} --yes"))?;
        self.follow("ci", BACKUP, "## Load a dump")?;
        self.expect_first_finding("files of the project shop is down")?;
        // The hint must keep the options of the command.
        let refusal =
            self.enter("ci", &format!("cd; ! {}", up.replace(" up", " -f shop/compose.yaml up")))?;
        self.enter("ci", &format!("cd; {}", hinted(&refusal, "--start-empty")?))?;
        self.expect_no_finding()
    }

    fn retire_a_server(&mut self) -> Result<()> {
        // The manual retires the second server, and moves its data to the fourth.
        let home = self.servers.iter().position(|it| it.run("docker inspect shop-db-1").is_ok());
        self.servers.swap(1, home.context("db runs nowhere")?);
        let [move_db, drain, up, demote, leave] = self.commands(REPLACE, "## Retire a healthy server")?;
        self.enter("ci", &move_db)?;
        let warning = self.enter("root", &drain)?;
        self.enter("root", &hinted(&warning, "compose move files")?.replace("NODE", self.servers[3].name()))?;
        self.enter("ci", &up)?;
        self.enter("root", &demote)?;
        let refusal = self.enter("root", &format!("! {leave}"))?;
        ensure!(refusal.contains("shop/proxy") && !refusal.contains("shop/db"));
        self.enter("root", &format!("{leave} --force"))?;
        self.enter("ci", &up).map(drop)
    }

    /// Runs a line in the user's own copy of the project. Returns both outputs.
    fn enter(&self, user: &str, line: &str) -> Result<String> {
        let said = self.laptop.run_as(user, &format!("exec 2>&1; cd shop; {line}"))?;
        println!("{user}$ {line}\n{said}");
        Ok(said)
    }

    fn follow(&self, user: &str, page: &str, heading: &str) -> Result<()> {
        let commands = QuickStart::read(page, heading)?.laptop_commands(&[]);
        commands.iter().try_for_each(|command| self.enter(user, command).map(drop))
    }

    fn commands<const N: usize>(&self, page: &str, heading: &str) -> Result<[String; N]> {
        let logins = self.servers.each_ref().map(|server| ("root", server.address().to_owned()));
        let commands = QuickStart::read(page, heading)?.laptop_commands(&logins);
        let renamed = |command: &String| {
            let words = command.split(' ').map(|word| match word {
                "n2" => self.servers[1].name(),
                "n4" => self.servers[3].name(),
                _ => word,
            });
            Vec::from_iter(words).join(" ")
        };
        Vec::from_iter(commands.iter().map(renamed))
            .try_into()
            .ok()
            .with_context(|| format!("{heading} has other commands"))
    }

    /// The statement goes from `web` to `db`, over the network.
    fn sql(&self, statement: &str) -> Result<String> {
        self.enter("ci", &format!("overlayctl compose exec -T web psql -h db -Atc '{statement}'"))
    }

    fn expect_first_finding(&self, part: &str) -> Result<()> {
        self.await_diagnosis(part, |it| it.findings.first().is_some_and(|it| it.summary.contains(part)))
    }

    fn expect_no_finding(&self) -> Result<()> {
        self.await_diagnosis("nothing", |it| it.findings.is_empty())
    }

    fn await_diagnosis(&self, what: &str, is_right: impl Fn(&Diagnosis) -> bool) -> Result<()> {
        eventually(&format!("doctor says {what}"), 12 * TIMEOUT, || {
            let diagnosis =
                serde_json::from_str(&self.laptop.run_as("ci", "overlayctl doctor -o json || true")?)?;
            ensure!(is_right(&diagnosis), "{:#?}", diagnosis.findings);
            Ok(())
        })
    }
}

/// The command between backticks that has these words.
fn hinted<'a>(said: &'a str, words: &str) -> Result<&'a str> {
    let mut commands = said.split('`').skip(1).step_by(2);
    commands.find(|command| command.contains(words)).with_context(|| format!("no hint has {words}"))
}
