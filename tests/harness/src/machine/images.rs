//! Docker images of real programs, since no registry is reachable. Each has one program and its libraries.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::Machine;
use crate::{binaries, command};

impl Machine {
    /// Makes the image `traefik`, also as `traefik:v3`. It takes Traefik's flags, and never looks for a new version.
    ///
    /// # Errors
    /// Traefik is not installed, or Docker fails.
    pub fn import_traefik(&self) -> Result<()> {
        let program = binaries::target()?.join("machines/traefik/bin/traefik");
        self.copy_program(&program, "traefik")?;
        self.import("traefik", r#"--change 'ENTRYPOINT ["/program", "--global.checknewversion=false"]'"#)?;
        self.run("docker tag traefik traefik:v3").map(drop)
    }

    /// Makes the image `prom/prometheus`. Like the original, it runs as `nobody` and reads
    /// `/etc/prometheus/prometheus.yml`.
    ///
    /// # Errors
    /// Prometheus is not installed, or Docker fails.
    pub fn import_prometheus(&self) -> Result<()> {
        self.copy_program(&binaries::target()?.join("machines/prometheus/usr/bin/prometheus"), "runtimes")?;
        let flags = r#""--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/tmp/data""#;
        let changes = format!(r#"--change 'USER 65534' --change 'ENTRYPOINT ["/program", {flags}]'"#);
        self.import("prom/prometheus", &changes)
    }

    /// Makes the image `caddy:2`. Like the original, it has a shell, and keeps its data in `/data`. It trusts only the
    /// certificate in the file `trusted`.
    ///
    /// # Errors
    /// Caddy is not installed, or Docker fails.
    pub fn import_caddy(&self, trusted: &Path) -> Result<()> {
        self.copy_program(&binaries::target()?.join("machines/caddy/bin/caddy"), "runtimes")?;
        self.run(
            "cd /root/image; mkdir -p bin etc/ssl/certs; ln -s /program bin/caddy
            cp $(type -P busybox) bin; chroot . /bin/busybox --install -s /bin",
        )?;
        self.copy(trusted, "/root/image/etc/ssl/certs/ca-certificates.crt")?;
        let command = r#"CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]"#;
        let folders = "ENV XDG_DATA_HOME=/data XDG_CONFIG_HOME=/config";
        let ports = "EXPOSE 80 443 443/udp 2019";
        self.import("caddy:2", &format!("--change '{command}' --change '{folders}' --change '{ports}'"))
    }

    /// Makes the image `postgres`, with the server and its clients. Like the original, it creates a database if its volume is empty.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or Docker fails.
    pub fn import_postgres(&self) -> Result<()> {
        const PACK: &str = r#"
            root=$(printf '%s\n' /usr/lib/postgresql/* | sort -V | tail -1)
            files=$(ls $root/bin/{initdb,pg_dump,pg_restore,postgres,psql} $root/lib/{dict_snowball,plpgsql}.so)
            libraries=$(ldd $files | grep -v ':$' | grep -o '/[^ ]*' | sort -u)
            tar -chf "$0" --exclude=man $files $libraries /usr/share/postgresql/${root##*/} /usr/share/zoneinfo"#;
        const BUILD: &str = r#"cd /root/image; tar -xf ../postgres.tar
            mkdir -p bin etc var/run/postgresql var/lib/postgresql/data; chown 999 var/run/postgresql var/lib/postgresql/data
            cp $(type -P busybox) bin; chroot . /bin/busybox --install -s /bin; ln -sr usr/lib/postgresql/*/bin/* bin
            echo postgres:x:999:999::/:/bin/sh >etc/passwd
            echo '[ -e $PGDATA/PG_VERSION ] || { initdb --no-sync && echo host all all all trust >>$PGDATA/pg_hba.conf; }
                exec postgres -h 0.0.0.0' >start
            tar -c . | docker import -c 'USER postgres' -c 'ENV PATH=/bin PGDATA=/var/lib/postgresql/data' -c 'EXPOSE 5432' \
                -c 'VOLUME /var/lib/postgresql/data' -c 'STOPSIGNAL SIGINT' -c 'CMD ["sh", "/start"]' - postgres
            rm -r /root/image /root/postgres.tar"#;
        self.run("mkdir /root/image; mkdir -m 1777 /root/image/tmp")?;
        command::output(Command::new("bash").args(["-ec", PACK]).arg(self.path("/root/postgres.tar")?))
            .context("hint: run `scripts/setup runtimes`")?;
        self.run(BUILD).map(drop)
    }

    /// Gives the machine itself the program `docker-registry`, without settings and without a service.
    ///
    /// # Errors
    /// The program is not installed, or the machine is off.
    pub fn install_registry(&self) -> Result<()> {
        let program = binaries::target()?.join("machines/registry/usr/bin/docker-registry");
        self.copy(&program, "/usr/local/bin/docker-registry").context("hint: run `scripts/setup runtimes`")
    }

    /// `part` is the part of `scripts/setup` that installs the program.
    fn copy_program(&self, program: &Path, part: &str) -> Result<()> {
        self.run("mkdir /root/image; mkdir -m 1777 /root/image/tmp")?;
        self.copy(program, "/root/image/program").with_context(|| format!("hint: run `scripts/setup {part}`"))
    }

    fn import(&self, image: &str, changes: &str) -> Result<()> {
        let script = format!(
            "cd /root/image
            # Programs without libraries may need the loader, too.
            cp --parents --dereference $({{ ldd program; ldd /bin/true; }} | grep -o '/[^ ]*' | sort -u) .
            tar -c . | docker import {changes} - {image}
            rm -r /root/image"
        );
        self.run(&script).map(drop)
    }
}
