//! Gives agents another time than the machine has.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::Result;
use overlay_harness::{Lab, Node, binaries};

/// A clock that some agents share. libfaketime reads its offset from a file whenever an agent asks for the time.
pub(crate) struct FakeClock(PathBuf);

impl FakeClock {
    /// Lets these nodes use a new clock from their agents' next start on. It shows the machine's time at first.
    pub(crate) fn install(lab: &Lab, nodes: &[&Node]) -> Result<Self> {
        let names: String = nodes.iter().map(|node| node.name()).collect();
        let folder = lab.folder().join(format!("clock-{names}"));
        fs::create_dir(&folder)?;
        let (clock, agent) = (Self(folder.join("offset")), folder.join("overlayd"));
        let script = format!(
            "#!/bin/sh\nLD_PRELOAD=/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1 FAKETIME_TIMESTAMP_FILE={} \
             FAKETIME_NO_CACHE=1 DONT_FAKE_MONOTONIC=1 exec {} \"$@\"\n",
            std::env::consts::ARCH,
            clock.0.display(),
            binaries::overlayd()?.display()
        );
        fs::write(&agent, script)?;
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o755))?;
        clock.set(0)?;
        for node in nodes {
            node.install(agent.clone());
        }
        Ok(clock)
    }

    /// Sets the clock this many seconds ahead of the machine's.
    pub(crate) fn set(&self, seconds: i32) -> Result<()> {
        let new = self.0.with_extension("new");
        fs::write(&new, format!("{seconds:+}\n"))?;
        Ok(fs::rename(&new, &self.0)?)
    }
}
