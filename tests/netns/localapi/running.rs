//! A program that runs until the test ends it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, eventually};

pub(crate) struct Running {
    pub(super) child: Child,
    output: PathBuf,
}

impl Running {
    /// Starts a program whose two outputs go to the lab's file `name`.
    pub(crate) fn start(lab: &Lab, netns: &Netns, name: &str, command: &mut Command) -> Result<Self> {
        let output = lab.folder().join(name);
        let file = File::create(&output)?;
        Ok(Self {
            child: netns.start(command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file))?,
            output,
        })
    }

    pub(super) fn output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(&self.output)?).into_owned())
    }

    /// Waits until the program has printed `text`, and returns all that it has printed.
    pub(super) fn wait_for(&self, text: &str) -> Result<String> {
        eventually(&format!("{} has {text:?}", self.output.display()), READY_TIMEOUT, || {
            let output = self.output()?;
            ensure!(output.contains(text), "{output}");
            Ok(output)
        })
    }

    pub(super) fn exit_code(&mut self) -> Result<Option<i32>> {
        eventually("the program ends", READY_TIMEOUT, || {
            Ok(self.child.try_wait()?.context("it runs")?.code())
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
