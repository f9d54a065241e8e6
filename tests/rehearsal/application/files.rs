//! Puts an application's images and files on a host. Its folder is `/root/NAME`, which containers see as `/app`.

use std::fs::File;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Machine, binaries};

use super::{Application, Source};

const SCRIPTS: [(&str, &str); 3] = [
    ("database.sh", include_str!("database.sh")),
    ("web-with-udp.sh", include_str!("web-with-udp.sh")),
    ("writer.sh", include_str!("writer.sh")),
];

/// Makes the image `application` of what `image.sh` has installed.
pub(crate) fn import_image(host: &Machine) -> Result<()> {
    let image = binaries::target()?.join("rehearsal/image.tar");
    let image = File::open(&image)
        .with_context(|| format!("cannot open {}\nhint: `make rehearsal` builds it", image.display()))?;
    let environment = "PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin PGUSER=postgres";
    let command = format!("docker import --change 'ENV {environment}' - application");
    let import = host.command(&command)?.stdin(image).output()?;
    ensure!(import.status.success(), "docker import: {}", String::from_utf8_lossy(&import.stderr));
    Ok(())
}

impl Application {
    pub(crate) fn copy_to(&self, host: &Machine) -> Result<()> {
        let name = self.name;
        host.run(&format!("docker tag application {name}-web; mkdir /root/{name}"))?;
        let nginx =
            include_str!("nginx.conf").replace("@APPLICATION@", name).replace("@SERVICE@", self.web_service);
        for (file, text) in SCRIPTS.into_iter().chain([("nginx.conf", nginx.as_str())]) {
            self.write(host, file, text)?;
        }
        self.run(host, "seq 0 999999 >numbers; chmod -R a+rX .")?;
        self.write_compose_file(host, self.port)
    }

    /// Writes `compose.yaml`, with this published port.
    pub(crate) fn write_compose_file(&self, host: &Machine, port: u16) -> Result<()> {
        let with_port = |text: &str| text.replace(&format!("{}:80", self.port), &format!("{port}:80"));
        match self.source {
            Source::Compose(text, _) | Source::Unchanged(text) => {
                self.write(host, "compose.yaml", &with_port(text))
            }
            Source::Stack(text) => {
                self.write(host, "stack.yaml", &with_port(text))?;
                let command =
                    format!("overlayctl convert-stack --name {} stack.yaml >compose.yaml", self.name);
                self.run(host, &command).map(drop)
            }
        }
    }

    /// The commands that create the application's networks. A converted file has them in its comments.
    pub(super) fn network_commands(&self, host: &Machine) -> Result<String> {
        match self.source {
            Source::Compose(_, networks) => {
                Ok(networks.iter().map(|network| format!("overlayctl network create {network}\n")).collect())
            }
            Source::Unchanged(_) => Ok(String::new()),
            Source::Stack(_) => self.run(host, r"sed -n 's/^# *\(overlayctl \)/\1/p' compose.yaml"),
        }
    }

    /// Gives the name of the image of `web` to a new one, as `docker pull` would.
    pub(crate) fn renew_image(&self, host: &Machine) -> Result<()> {
        let command = format!(
            "docker create --name new --network none application true
            docker commit new {}-web
            docker rm new",
            self.name
        );
        host.run(&command).map(drop)
    }

    /// What the writer on this host has logged; see `writer.sh`.
    pub(crate) fn writer_log(&self, host: &Machine) -> Result<String> {
        let folder = if self.needs_laptop() { "/srv" } else { "/root" };
        host.run(&format!("cat {folder}/{}/writer.log", self.name))
    }

    /// Runs a command in the application's folder.
    pub(super) fn run(&self, host: &Machine, command: &str) -> Result<String> {
        host.run(&format!("cd /root/{}; {command}", self.name))
    }

    pub(super) fn write(&self, host: &Machine, file: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(host.path(&format!("/root/{}/{file}", self.name))?, text)?)
    }
}
