//! Another version of Overlay as one more column: `make bench BESIDE=COMMIT`, or `BESIDE=FOLDER` with its programs.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Topology, release};

/// The name of the column.
pub(crate) const NAME: &str = "beside";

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

/// Two nodes that are connected back to back, with the agent of the other version.
pub(crate) fn lab() -> Result<Option<Lab>> {
    let with_agent = |folder: &Path| {
        let lab = Lab::new(Topology::back_to_back())?;
        lab.all_nodes().iter().for_each(|node| node.install(folder.join("overlayd")));
        Ok(lab)
    };
    programs()?.as_deref().map(with_agent).transpose()
}
