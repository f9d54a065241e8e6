//! A release's page. The real script fills it, with `make.sh` in place of the optimized builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::command::output;
use overlay_harness::{Machine, binaries, eventually};
use tempfile::TempDir;

use crate::steps::TIMEOUT;

const URL: &str = "https://downloads.test/overlay/v1";
/// The image's name in a registry on the machine that pulls it.
pub(super) const IMAGE: &str = "localhost:5000/owner/overlayd:1.2.3";

/// Where the web server has the page's files.
pub(super) const SERVED: &str = "/srv/release/files";

/// Like GitHub, the server redirects each download.
const SERVE: &str = r#"mkdir /srv/release/cgi-bin; cd /srv/release/cgi-bin
    printf '%s\n' '#!/bin/sh' 'printf "Status: 302 Found\r\nLocation: /files$PATH_INFO\r\n\r\n"' >download
    chmod +x download
    systemd-run --quiet --unit release-page busybox httpd -f -p 8099 -h /srv/release"#;

/// The target folder of `packaging/release`.
pub(super) struct Build(TempDir);

impl Build {
    pub(super) fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let make = binaries::workspace().join("tests/netns/runtimes/release/make.sh");
        std::os::unix::fs::symlink(make, folder.path().join("make"))?;
        Ok(Self(folder))
    }

    /// Runs `packaging/release`, with these variables over the usual ones.
    pub(super) fn run(&self, variables: &[(&str, &str)]) -> Result<String> {
        let mut release = Command::new(binaries::workspace().join("packaging/release"));
        release.env_clear().env("PATH", format!("{}:{}", self.0.path().display(), std::env::var("PATH")?));
        release.env("CARGO_TARGET_DIR", self.0.path());
        release.envs([("OVERLAY_RELEASE_URL", URL), ("OVERLAY_RELEASE_IMAGE", IMAGE)]);
        output(release.envs(variables.iter().copied()))
    }

    pub(super) fn page(&self) -> PathBuf {
        self.0.path().join("release-page")
    }

    /// Copies the page to [`SERVED`] on a machine.
    pub(super) fn copy_to(&self, machine: &Machine) -> Result<()> {
        machine.run("mkdir -p /srv/release")?;
        output(Command::new("cp").arg("-r").arg(self.page()).arg(machine.path(SERVED)?)).map(drop)
    }
}

/// Serves a release of the programs under test on a machine, and returns its address. These programs were built without that
/// address, so `overlayctl` needs it in `OVERLAY_MIRROR`.
pub(crate) fn publish(server: &Machine) -> Result<String> {
    let url = format!("http://{}:8099/cgi-bin/download", server.address());
    let build = Build::new()?;
    build.run(&[("OVERLAY_RELEASE_URL", &url), ("DEB", &binaries::package()?.to_string_lossy())])?;
    build.copy_to(server)?;
    server.run(SERVE)?;
    eventually("the page is served", TIMEOUT, || server.run(&format!("curl -fsSL {url}/SHA256SUMS")))?;
    Ok(url)
}

fn shell_in(folder: &Path, line: &str) -> Result<String> {
    output(Command::new("bash").args(["-euc", line]).env("LC_ALL", "C").current_dir(folder))
}

#[test]
fn the_page_has_checksums_names_without_a_version_and_the_given_addresses() -> Result<()> {
    let build = Build::new()?;
    // The second run must neither keep a former file, nor list the former checksums.
    build.run(&[("OVERLAY_RELEASE_URL", "https://downloads.test/overlay/v0")])?;
    fs::write(build.page().join("overlayd_0.6.0_amd64.deb"), "")?;
    build.run(&[])?;

    let mut expected = "compose.yaml daemonset-cleanup.yaml daemonset-cni.yaml daemonset.yaml install.sh \
                        overlayctl_linux_amd64.tar.gz overlayctl_linux_arm64.tar.gz"
        .to_owned();
    for architecture in ["amd64", "arm64"] {
        for ending in [".deb", ".rpm", ".tar.gz", "_image.tar"] {
            expected += &format!(" overlayd_{architecture}{ending}");
        }
    }
    let names = shell_in(&build.page(), "echo *")?;
    ensure!(names.trim() == format!("SHA256SUMS {expected}"), "{names}");
    let checked = shell_in(&build.page(), "sha256sum --check --strict SHA256SUMS")?;
    ensure!(checked.replace(": OK\n", " ").trim() == expected, "{checked}");

    let images = shell_in(&build.page(), "sed -n 's/^ *image: //p' *.yaml | sort -u")?;
    ensure!(images.trim() == IMAGE, "the manifests name {images}");
    let tags = shell_in(&build.page(), "tar -xOf overlayd_arm64_image.tar manifest.json")?;
    ensure!(tags.contains(IMAGE), "the manifests cannot use the loaded image: {tags}");
    ensure!(fs::read_to_string(build.page().join("install.sh"))?.contains(URL));
    Ok(())
}

#[test]
fn a_release_guesses_no_address_and_takes_no_program_of_another_release() -> Result<()> {
    let build = Build::new()?;
    let refuses = |variables: &[(&str, &str)], cause: &str| {
        let error = build.run(variables).err().with_context(|| format!("{variables:?} was accepted"))?;
        ensure!(error.to_string().contains(cause) && error.to_string().contains("\nhint: "), "{error}");
        Ok(())
    };
    refuses(&[("OVERLAY_RELEASE_URL", "")], "OVERLAY_RELEASE_URL is no plain address")?;
    refuses(&[("OVERLAY_RELEASE_URL", "https://downloads.test/?a&b")], "is no plain address")?;
    refuses(&[("OVERLAY_RELEASE_IMAGE", "")], "OVERLAY_RELEASE_IMAGE is no image")?;
    refuses(&[("OVERLAY_RELEASE_IMAGE", "registry.test/Owner/overlayd:1")], "is no image")?;
    refuses(&[("TAG", "v0.0.1")], "the tag is v0.0.1")?;

    build.run(&[("TAG", concat!("v", env!("CARGO_PKG_VERSION")))])?;
    shell_in(&build.page(), "cp overlayctl_linux_arm64.tar.gz overlayctl_macos_arm64.tar.gz")?;
    build.run(&[])?;
    shell_in(&build.page(), "grep macos_arm64 SHA256SUMS")?;
    refuses(
        &[("OVERLAY_RELEASE_URL", "https://downloads.test/overlay/v2")],
        "macos_arm64.tar.gz does not fetch",
    )
}
