//! Pebble, the ACME server that Let's Encrypt makes for tests. It runs outside of the cluster, and really fetches each challenge.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::{ExternalNetwork, Lab, eventually};

const PORT: u16 = 14000;
const MANAGEMENT_PORT: u16 = 15000;

/// A certificate authority in the client's namespace. It ends when it is dropped.
pub struct Pebble {
    process: Child,
    folder: PathBuf,
    host: String,
}

impl Pebble {
    /// How long its certificates are valid.
    pub const LIFETIME: Duration = Duration::from_secs(10 * 24 * 3600);

    /// Starts it. It asks only `resolver` for the names of sites.
    ///
    /// # Errors
    /// Pebble is not installed, or does not start.
    pub fn start(lab: &Lab, external: &ExternalNetwork, resolver: &str) -> Result<Self> {
        let host = external.address(false).to_string();
        let folder = lab.folder().join("pebble");
        let own = rcgen::generate_simple_self_signed([host.clone()])?;
        let settings = json!({"pebble": {
            "listenAddress": format!("{host}:{PORT}"),
            "managementListenAddress": format!("{host}:{MANAGEMENT_PORT}"),
            "certificate": "server.pem",
            "privateKey": "key.pem",
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": Self::LIFETIME.as_secs(),
        }});
        fs::create_dir(&folder)?;
        fs::write(folder.join("server.pem"), own.cert.pem())?;
        fs::write(folder.join("key.pem"), own.signing_key.serialize_pem())?;
        fs::write(folder.join("settings.json"), settings.to_string())?;

        let mut command = Command::new("/usr/bin/pebble");
        command.args(["-config", "settings.json", "-dnsserver", &format!("{resolver}:53")]);
        // By default, it pauses and rejects at random, and often lets an order pass without a challenge.
        command.envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
            ("PEBBLE_AUTHZREUSE", "0"),
        ]);
        command.current_dir(&folder).stdout(File::create(folder.join("log"))?);
        let process = external.client().start(&mut command).context("hint: run `scripts/setup runtimes`")?;
        let pebble = Self { process, folder, host };

        let mut curl = Command::new("curl");
        curl.arg("-sSf").arg("--cacert").arg(pebble.server_certificate()).arg("-o").arg(pebble.root());
        curl.arg(format!("https://{}:{MANAGEMENT_PORT}/roots/0", pebble.host));
        eventually("Pebble answers", Duration::from_secs(60), || external.client().output(&mut curl))?;
        Ok(pebble)
    }

    /// The URL that ACME clients start from.
    pub fn directory(&self) -> String {
        format!("https://{}:{PORT}/dir", self.host)
    }

    /// The file with the certificate that ACME clients must trust.
    pub fn server_certificate(&self) -> PathBuf {
        self.folder.join("server.pem")
    }

    /// The file with the certificate that the clients of sites must trust.
    pub fn root(&self) -> PathBuf {
        self.folder.join("root.pem")
    }

    /// How many certificates were ordered. An order whose challenge has failed counts too.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn orders(&self) -> Result<usize> {
        Ok(fs::read_to_string(self.folder.join("log"))?.matches("Added order").count())
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
