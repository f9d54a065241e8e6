//! WireGuard for the nodes of an encrypted cluster. On a kernel without it, `wireguard-go` makes the agent's device.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::wait::eventually;

/// The tunnel's device on one node.
pub struct Tunnel {
    netns: Netns,
    device: String,
    program: Option<Child>,
}

impl Tunnel {
    /// Provides all nodes with WireGuard. Call this before their agents start.
    ///
    /// # Errors
    /// `wireguard-go` does not start.
    pub fn on_all(lab: &Lab) -> Result<Vec<Self>> {
        let start = |node| Self::configure(node).and_then(|mut tunnel| tunnel.start().map(|()| tunnel));
        lab.all_nodes().iter().map(start).collect()
    }

    /// Gives the node's device a name of its own: all namespaces share the folder with the sockets of `wireguard-go`.
    ///
    /// # Errors
    /// The node's configuration cannot be written.
    pub fn configure(node: &Node) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let device = format!("wg{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        writeln!(OpenOptions::new().append(true).open(node.config())?, "tunnel_device = {device:?}")?;
        Ok(Self { netns: node.netns().clone(), device, program: None })
    }

    /// The name of the device.
    pub fn device(&self) -> &str {
        &self.device
    }

    /// Whether the kernel has WireGuard, so that the agent makes the device itself.
    pub fn is_in_kernel(&self) -> bool {
        self.netns
            .ip("link add wg-probe type wireguard")
            .and_then(|_| self.netns.ip("link delete wg-probe"))
            .is_ok()
    }

    /// Starts `wireguard-go`, unless the kernel has WireGuard.
    ///
    /// # Errors
    /// It does not start.
    pub fn start(&mut self) -> Result<()> {
        if self.is_in_kernel() {
            return Ok(());
        }
        let mut command = Command::new("wireguard-go");
        command
            .args(["--foreground", &self.device])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        self.program = Some(self.netns.start(&mut command)?);
        eventually("wireguard-go has its socket", Duration::from_secs(30), || {
            ensure!(self.socket().exists(), "there is none");
            Ok(())
        })
    }

    /// Deletes the device.
    ///
    /// # Errors
    /// There is none.
    pub fn delete(&mut self) -> Result<()> {
        self.netns.ip(&format!("link delete {}", self.device))?;
        self.stop();
        Ok(())
    }

    /// Runs `wg VERB DEVICE ARGUMENTS`.
    ///
    /// # Errors
    /// It fails.
    pub fn wg(&self, verb: &str, arguments: &[&str]) -> Result<String> {
        self.netns.output(Command::new("wg").args([verb, &self.device]).args(arguments))
    }

    fn socket(&self) -> PathBuf {
        format!("/var/run/wireguard/{}.sock", self.device).into()
    }

    /// Kills `wireguard-go`, if it runs.
    pub fn stop(&mut self) {
        if let Some(mut program) = self.program.take() {
            // It may have ended with its device, and removed its socket.
            let _ = program.kill();
            let _ = program.wait();
            let _ = std::fs::remove_file(self.socket());
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.stop();
    }
}
