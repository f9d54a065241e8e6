//! Another version of Overlay in the same run: `make bench BESIDE=COMMIT`, or `BESIDE=FOLDER` with its programs.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Topology, release};

use crate::paths::NetworkPath;

/// The folder with `overlayd` and `overlayctl` of the other version, if there is one. A commit is built if necessary.
pub(crate) fn programs() -> Result<Option<PathBuf>> {
    let Some(version) = std::env::var("BESIDE").ok().filter(|version| !version.is_empty()) else {
        return Ok(None);
    };
    let folder = if version.contains('/') { std::path::absolute(&version)? } else { release(&version)? };
    ensure!(
        ["overlayd", "overlayctl"].iter().all(|program| folder.join(program).is_file()),
        "{} lacks overlayd or overlayctl\nhint: BESIDE is the id of a commit, or the path of a folder with both",
        folder.display()
    );
    Ok(Some(folder))
}

/// A lab for this version, and one for the other version if there is one.
pub(crate) struct Labs(Vec<Lab>);

impl Labs {
    pub(crate) fn new(topology: Topology) -> Result<Self> {
        let mut labs = vec![Lab::new(topology)?];
        if let Some(folder) = programs()? {
            let lab = Lab::new(topology)?;
            lab.all_nodes().iter().for_each(|node| node.install(folder.join("overlayd")));
            labs.push(lab);
        }
        Ok(Self(labs))
    }

    /// The lab of this version.
    pub(crate) fn own(&self) -> &Lab {
        &self.0[0]
    }

    /// That of this version comes first.
    pub(crate) fn all(&self) -> &[Lab] {
        &self.0
    }

    /// Builds the same paths in each lab.
    pub(crate) fn paths<Paths: IntoIterator<Item = NetworkPath>>(
        &self,
        mut build: impl FnMut(&Lab) -> Result<Paths>,
    ) -> Result<Vec<NetworkPath>> {
        let mut paths = Vec::new();
        for (index, lab) in self.0.iter().enumerate() {
            paths.extend(build(lab)?.into_iter().map(|path| NetworkPath { is_beside: index > 0, ..path }));
        }
        Ok(paths)
    }
}
