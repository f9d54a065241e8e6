//! The version of the Debian package, by which apt tells an upgrade from a downgrade.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{binaries, command};

/// Prints the versions of two commits of one second, of a later one in a shallow clone, of an archive, and of one more.
const HISTORY: &str = r#"
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    cd "$folder"
    commit() { GIT_COMMITTER_DATE=$1 git -c user.name=test -c user.email= commit -q --allow-empty -m test; }
    git init -q; touch file; git add file
    commit 2026-01-31T12:00:00+0900; "$0" 0.1.0
    commit 2026-01-31T12:00:00+0900; "$0" 0.1.0
    commit 2026-01-31T04:00:00+0000; git clone -q --depth 1 "file://$folder" shallow; (cd shallow; "$0" 0.1.0)
    commit 2026-01-31T04:00:01+0000; git archive --prefix archive/ HEAD | tar -x; (cd archive; "$0" 0.1.0)
    commit 2026-01-31T04:00:02+0000; "$0" 0.1.0"#;

#[test]
fn the_version_rises_with_each_commit() -> Result<()> {
    let mut history = Command::new("bash");
    history.env_clear().env("PATH", std::env::var("PATH")?);
    let printed = command::output(
        history.args(["-euc", HISTORY]).arg(binaries::workspace().join("packaging/version")),
    )?;
    let versions: Vec<_> = ["0.1.0"].into_iter().chain(printed.lines()).chain(["0.1.1"]).collect();
    ensure!(versions.len() == 7, "{versions:?}");
    for pair in versions.windows(2) {
        command::output(Command::new("dpkg").args(["--compare-versions", pair[0], "lt", pair[1]]))
            .context("the version does not rise")?;
    }
    Ok(())
}
