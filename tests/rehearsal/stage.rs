//! What steps work with: three managers that run the application, under load.

use std::time::Duration;

use anyhow::Result;
use overlay_harness::{ExternalNetwork, Lab, Machine, System};

use crate::load::Load;
use crate::package::Build;
use crate::{application, progress};

/// How long the rehearsal waits for a condition, on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The operator's own line in the settings, which an upgrade must keep.
pub(crate) const OWN_SETTING: &str = "restart_hold = 150";

pub(crate) struct Stage<'a> {
    pub(crate) lab: &'a Lab,
    pub(crate) load: Load,
    pub(crate) hosts: [Machine; 3],
    pub(crate) outside: ExternalNetwork,
    /// How often steps have changed the cluster.
    pub(crate) changes: u16,
}

impl<'a> Stage<'a> {
    /// Installs a build on new machines, deploys the application, and starts the load.
    pub(crate) fn set_up(lab: &'a Lab, build: Build) -> Result<Self> {
        progress("making the packages");
        build.package()?;
        Build::Current.package()?;

        progress("starting three machines");
        let outside = ExternalNetwork::of(lab)?;
        let hosts = Machine::boot_all(lab, System::Sid)?;
        for host in &hosts {
            build.install(host)?;
            host.run(&format!(
                "echo '{OWN_SETTING}' >>/etc/overlay/overlayd.toml; systemctl restart overlayd"
            ))?;
        }

        progress("forming a cluster of three managers");
        Machine::form_cluster(&hosts.each_ref())?;
        hosts[0].run("overlayctl node promote n2 n3")?;

        progress("deploying nginx and PostgreSQL");
        application::deploy(&hosts)?;
        let load = Load::start(outside.client(), &hosts)?;
        Ok(Self { lab, load, hosts, outside, changes: 0 })
    }
}
