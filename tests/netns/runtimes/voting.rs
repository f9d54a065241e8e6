//! The voting application on three Docker hosts, started as its document says.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{ExternalNetwork, Lab, Machine, System, Topology, binaries, eventually};

use super::quick_start::QuickStart;

/// Debian with the application's programs takes the places of the images in Docker's registry.
const IMAGES: &str = r#"
    docker build --tag redis - <<END
    FROM debian
    CMD ["redis-server", "--protected-mode", "no"]
END
    docker build --tag postgres - <<END
    FROM debian
    USER postgres
    ENV PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin
    RUN initdb -D /tmp/data -A trust && echo host all all all trust >>/tmp/data/pg_hba.conf
    CMD ["postgres", "-D", "/tmp/data", "-c", "listen_addresses=*", "-c", "unix_socket_directories="]
END
    cd /root
    docker build --build-arg BASE=debian --file Containerfile --tag voting ."#;

#[test]
fn people_vote_on_three_docker_hosts() {
    Lab::run(Topology::of(3), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<3>(lab, System::Sid)?;
        machines.iter().try_for_each(provide_files_and_images)?;
        document()?.run(&machines)?;
        vote(&external, &machines)
    });
}

#[test]
fn compose_up_deploys_the_voting_application() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let external = ExternalNetwork::of(lab)?;
        let machines = Machine::cluster::<3>(lab, System::Sid)?;
        provide_files_and_images(&machines[0])?;
        let printed = document()?.run_as_laptop(&machines)?;
        ensure!(printed.contains("voting is deployed: 6 containers"), "{printed}");
        vote(&external, &machines)
    });
}

fn document() -> Result<QuickStart> {
    QuickStart::read("examples/README.md", "## The voting application on your own Docker hosts")
}

fn provide_files_and_images(machine: &Machine) -> Result<()> {
    let debian = binaries::target()?.join("machines/bookworm");
    let mut files =
        Command::new("tar").arg("-C").arg(debian).args(["-c", "."]).stdout(Stdio::piped()).spawn()?;
    let mut import = machine.command("docker import - debian")?;
    import.stdin(files.stdout.take().expect("it is piped"));
    ensure!(import.status()?.success() && files.wait()?.success(), "the image is not imported");
    for file in std::fs::read_dir(binaries::workspace().join("examples/voting"))? {
        let file = file?;
        machine.copy(&file.path(), &format!("/root/{}", file.file_name().display()))?;
    }
    machine.run(IMAGES).map(drop)
}

fn vote(external: &ExternalNetwork, machines: &[Machine; 3]) -> Result<()> {
    let ask = |machine: &Machine, port: u16, arguments: &[&str]| {
        let url = format!("http://{}:{port}/tally", machine.address());
        external.client().output(Command::new("curl").args(["-sf", "-m", "5", &url]).args(arguments))
    };
    // Each person votes on another host.
    for (number, machine) in machines.iter().enumerate() {
        let voter = format!("voter=voter{number}");
        eventually("the vote is taken", READY_TIMEOUT, || {
            ask(machine, 8080, &["--data", "vote=cats", "--cookie", &voter])
        })?;
    }
    eventually("the votes are counted", READY_TIMEOUT, || {
        let tally = ask(&machines[0], 8081, &[])?;
        ensure!(tally == r#"{"cats": 3}"#, "{tally}");
        Ok(())
    })
}
