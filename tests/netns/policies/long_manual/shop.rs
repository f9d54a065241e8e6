//! An application of real programs.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::IDENTITY_LABEL;
use overlay_harness::dns::Dnsmasq;
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Netns, Node, command, eventually};

use super::load::Load;
use crate::policies::create_service;
use crate::steps::{Running, TIMEOUT, create_network};

const PSQL: &str = "$(ls /usr/lib/postgresql/*/bin/psql | tail -n 1)";
const REDIS_CLI: &str = "timeout 20 /usr/bin/redis-cli";

/// The server's `location` follows. nginx reads its configuration again when the file `$0.reload` appears.
const NGINX: &str = "daemon off; pid /run/nginx.pid; error_log stderr; events {}
    http { access_log off; client_body_temp_path /run/a; proxy_temp_path /run/b; fastcgi_temp_path /run/c;
    uwsgi_temp_path /run/d; scgi_temp_path /run/e; server { listen 80; location /";
const RUN_NGINX: &str =
    "/usr/sbin/nginx -e stderr -c $0 & until [ -e $0.reload ]; do sleep 0.1; done; kill -HUP $!";
const RUN_REDIS: &str = "/usr/bin/redis-server --protected-mode no --save '' --dir /run &";
const RUN_POSTGRES: &str = "install -d -o postgres /run/db; cp $0 /run/hba.conf; cd /run/db
    run=\"setpriv --reuid postgres --regid postgres --clear-groups $(ls -d /usr/lib/postgresql/*/bin | tail -n 1)\"
    $run/initdb --no-sync --no-locale -D /run/db
    $run/postgres -D /run/db -h '*' -k /run/db -c hba_file=/run/hba.conf -c dynamic_shared_memory_type=mmap &";

/// The project `shop`, and the project `blog` in the same network.
pub(super) struct Shop<'a> {
    lab: &'a Lab,
    external: ExternalNetwork,
    web: LabEndpoint,
    pub(super) app: LabEndpoint,
    /// It has only one connection, which is older than any policy.
    worker: LabEndpoint,
    pub(super) db: LabEndpoint,
    pub(super) writer: LabEndpoint,
    pub(super) blog_cache: LabEndpoint,
    _servers: Vec<Running>,
    _resolver: Dnsmasq,
}

impl<'a> Shop<'a> {
    pub(super) fn start(lab: &'a Lab) -> Result<Self> {
        let [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        let outside = external.address(false);
        external.client().ip("address add 192.0.2.10/24 dev eth0")?;
        let options = format!(
            "--listen-address={outside} --address=/#/ --host-record=api.example.com,192.0.2.10 \
             --host-record=office.example.com,{outside}"
        );
        let resolver = Dnsmasq::start(external.client(), options.split_whitespace())?;
        for node in [n1, n2] {
            fs::write(node.resolv_conf(), format!("nameserver {outside}\n"))?;
        }
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        create_service(n1, "web", &["--publish", "8080:80"])?;
        create_service(n1, "db", &["--publish", "5432:5432"])?;
        create_service(n1, "cache", &[])?;
        let attach = |node, name, identity: &str, flags: &[&str]| {
            lab.attach(
                node,
                "blue",
                name,
                &[&["--label", &format!("{IDENTITY_LABEL}={identity}")], flags].concat(),
            )
        };
        let web = attach(n1, "web1", "shop/web", &["--service", "web"])?;
        let db = attach(n2, "db1", "shop/db", &["--service", "db"])?;
        let cache = attach(n2, "cache1", "shop/cache", &["--service", "cache"])?;
        let app = attach(n1, "app1", "shop/app", &[])?;
        let worker = attach(n1, "worker1", "shop/worker", &[])?;
        let writer = attach(n1, "writer1", "blog/writer", &[])?;
        let blog_cache = attach(n2, "drafts", "blog/cache", &[])?;

        let name_of = |address: &str| {
            eventually(&format!("{address} has a name"), TIMEOUT, || {
                let name =
                    command::output(&mut script_in(&db.netns, &[], &format!("dig +short -x {address}")))?;
                Ok(name.lines().next().context("none")?.trim_end_matches('.').to_owned())
            })
        };
        let clients = [
            name_of(&outside.to_string())?,
            name_of(&app.ip4().to_string())?,
            name_of(&worker.ip4().to_string())?,
        ];
        let hba = String::from_iter(clients.map(|name| format!("host all all {name} trust\n")));
        let proxy = format!("{NGINX} {{ proxy_pass http://api.example.com; }} }} }}");
        let servers = vec![
            serve(lab, external.client(), &format!("{NGINX} {{ return 200 sold; }} }} }}"), RUN_NGINX)?,
            serve(lab, &web.netns, &proxy, RUN_NGINX)?,
            serve(lab, &db.netns, &hba, RUN_POSTGRES)?,
            serve(lab, &cache.netns, "", RUN_REDIS)?,
            serve(lab, &blog_cache.netns, "", RUN_REDIS)?,
        ];
        Ok(Self {
            lab,
            external,
            web,
            app,
            worker,
            db,
            writer,
            blog_cache,
            _servers: servers,
            _resolver: resolver,
        })
    }

    /// Returns when each kind of request works.
    pub(super) fn load(&self) -> Result<Load<'_>> {
        let [n1, n2] = self.lab.nodes().map(Node::addr);
        let client = self.external.client();
        let scripts = [
            (client, format!("curl -fsS --noproxy '*' --max-time 20 http://{n2}:8080/"), "sold"),
            (client, format!("{PSQL} -h {n1} -Atc 'select 42'"), "42"),
            (&self.app.netns, format!("{PSQL} -h db -Atc 'select 42'"), "42"),
            (&self.app.netns, format!("{REDIS_CLI} -h cache set sold 1"), "OK"),
            (&self.writer.netns, format!("{REDIS_CLI} -h drafts set draft 1"), "OK"),
        ];
        let mut load = Load::default();
        for (netns, script, expected) in scripts {
            let request = move || {
                let answer = command::output(&mut script_in(netns, &[], &script))?;
                ensure!(answer.trim() == expected, "{script}: {answer}");
                Ok(())
            };
            eventually("the server answers", 6 * TIMEOUT, &request).with_context(|| self.logs())?;
            load.add(request);
        }
        load.add(self.session()?);
        Ok(load)
    }

    /// Opens the worker's connection, and returns what makes a query in it.
    fn session(&self) -> Result<impl Fn() -> Result<()> + Sync + use<>> {
        let psql = format!("exec {PSQL} -v ON_ERROR_STOP=1 -At 'host=db tcp_user_timeout=20000'");
        let mut command = script_in(&self.worker.netns, &[], &psql);
        let mut psql = Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let answers = BufReader::new(psql.0.stdout.take().context("no output")?);
        let session = Mutex::new((psql, answers));
        let query = move || {
            let (psql, answers) = &mut *session.lock().unwrap();
            writeln!(psql.0.stdin.as_ref().context("no input")?, "select 42 from pg_sleep(0.05);")?;
            let mut answer = String::new();
            answers.read_line(&mut answer)?;
            ensure!(answer.trim() == "42", "the worker's session has ended");
            Ok(())
        };
        query()?;
        Ok(query)
    }

    /// nginx has looked its upstream up before it was watched. The suggestion warns of that, and a reload is the cure.
    pub(super) fn learn_name_of_upstream(&self, node: &Node) -> Result<()> {
        let suggests = |expected: &[&str], unexpected: &str| {
            eventually("the suggestion has all", TIMEOUT, || {
                let output = node.ctl_output(&["policy", "suggest", "project=shop"])?;
                let text = String::from_utf8([output.stdout, output.stderr].concat())?;
                ensure!(expected.iter().all(|it| text.contains(it)) && !text.contains(unexpected), "{text}");
                Ok(())
            })
        };
        suggests(
            &["no name is known for 192.0.2.10", "service=worker", "service=cache", "in-addr.arpa"],
            "dns:api",
        )?;
        File::create(config_file(self.lab, &self.web.netns).with_extension("conf.reload"))?;
        suggests(&["dns:api.example.com\", ports: [80]"], "192.0.2.10")
    }

    fn logs(&self) -> String {
        let log = |netns| {
            fs::read_to_string(config_file(self.lab, netns).with_extension("log")).unwrap_or_default()
        };
        [&self.web.netns, &self.db.netns, self.external.client()].map(log).join("\n")
    }
}

/// A script as a container would run it, with its resolver.
fn script_in(netns: &Netns, wrapper: &[&str], script: &str) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", netns.name()]).args(wrapper).args(["sh", "-ec", script]);
    command.env("PGCONNECT_TIMEOUT", "20").env("PGUSER", "postgres");
    command
}

/// Starts servers, with a `/run` of their own. `$0` is a file with `config`.
fn serve(lab: &Lab, netns: &Netns, config: &str, script: &str) -> Result<Running> {
    let file = config_file(lab, netns);
    fs::write(&file, config)?;
    let log = File::create(file.with_extension("log"))?;
    let wrapper = ["unshare", "--mount", "--ipc", "--pid", "--kill-child"];
    let mut command = script_in(netns, &wrapper, &format!("mount -t tmpfs none /run\n{script}\nwait"));
    Ok(Running(command.arg(file).stdout(log.try_clone()?).stderr(log).spawn()?))
}

fn config_file(lab: &Lab, netns: &Netns) -> PathBuf {
    lab.folder().join(netns.name()).with_extension("conf")
}
