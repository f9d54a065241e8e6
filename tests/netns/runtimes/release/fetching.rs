//! `install.sh` and `overlayctl` fetch from a release's page, also from one that is damaged.

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Machine, System, Topology};

use super::page::{SERVED, publish};

const CREATE: &str = "overlayctl cluster create --yes root@n1";

#[test]
fn servers_get_only_the_intact_packages_of_the_release() {
    Lab::run(Topology::of(3).without_capture(), |lab| {
        let [servers @ .., laptop] = &Machine::boot_all::<3>(lab, System::Sid)?;
        laptop.let_log_in_on(servers)?;
        let url = publish(laptop)?;
        let architecture = laptop.run("dpkg --print-architecture")?.trim().to_owned();
        let user = User { laptop, url, architecture };
        user.installs_overlayctl()?;
        user.is_refused_a_faulty_package()?;
        servers[0].run("test ! -e /usr/bin/overlayd")?;

        // Neither the release nor `--package` gives way to the other.
        let (fetching, deb) = (format!("fetching {}/{}", user.url, user.deb()), user.deb());
        user.expect(&format!("cp {SERVED}/{deb} .; echo >overlayd_9.9.9.deb"), &[])?;
        let local = "looking for overlayd's .deb";
        user.expect(&format!("{CREATE} --dry-run --package {deb}"), &[local, "install Overlay"])?;
        user.expect(&format!("! OVERLAY_MIRROR= {CREATE}"), &["cannot read ./overlayd_9.9.9.deb"])?;
        user.expect(CREATE, &[&fetching, "No faults found"])?;
        user.expect("overlayctl node add --yes root@n2", &[&fetching, "(2 nodes examined)"])?;

        user.changes_the_version("s/$/.1/")?;
        let upgrade = "overlayctl node upgrade --yes n2";
        user.expect(upgrade, &[&fetching, "Upgraded without a new fault: n2."])?;
        servers[1].run(r"dpkg-query --show overlayd | grep '\.1$'")?;
        let downloads = laptop.run("find /tmp -name 'overlayd_*'")?;
        ensure!(downloads.is_empty(), "downloads are left: {downloads}");
        Ok(())
    });
}

/// The user of a laptop, which also serves the page.
struct User<'a> {
    laptop: &'a Machine,
    url: String,
    architecture: String,
}

impl User<'_> {
    fn deb(&self) -> String {
        format!("overlayd_{}.deb", self.architecture)
    }

    fn installs_overlayctl(&self) -> Result<()> {
        let install = format!("curl -fsSL {}/install.sh | OVERLAY_MIRROR= sh -s", self.url);
        let file = format!("overlayctl_linux_{}.tar.gz", self.architecture);
        self.is_refused(&format!("echo >>{file}"), &install, "does not have the digest")?;
        self.is_refused(&format!("rm {file}"), &install, "cannot fetch")?;
        self.is_refused("true", &format!("{install} -- --help"), "unknown arguments")?;
        self.is_refused("true", &format!("{install} /proc/bin"), "cannot write to /proc/bin")?;
        self.laptop.run("! type overlayctl")?;

        self.expect(&format!("{install} 'my bin'"), &["Installed overlayctl", "put my bin first in PATH"])?;
        let said = self.expect(&install, &["Installed overlayctl", "in /usr/local/bin."])?;
        ensure!(!said.contains("warning"), "{said}");
        Ok(())
    }

    fn is_refused_a_faulty_package(&self) -> Result<()> {
        let deb = self.deb();
        self.is_refused(&format!("echo >>{deb}"), CREATE, "does not have the digest")?;
        self.is_refused(&format!("rm {deb}"), CREATE, "404")?;
        self.is_refused("echo '<html>' >SHA256SUMS", CREATE, &format!("does not list {deb}"))?;
        self.is_refused(&self.edit_version("s/ .*/ 0.6.0+1/"), CREATE, "has version 0.6.0+1")?;
        self.is_refused("true", &format!("{CREATE} --mirror /srv"), "with --package")?;
        let without_curl = "mkdir few; ln -s /usr/bin/{sh,ssh} /usr/local/bin/overlayctl few; PATH=$PWD/few";
        self.is_refused("true", &format!("({without_curl}; {CREATE})"), "install curl")
    }

    /// Expects a command to fail with a cause and a hint, while `damage` has changed the page's files.
    fn is_refused(&self, damage: &str, command: &str, cause: &str) -> Result<()> {
        self.laptop.run(&format!("cp -a {SERVED} /srv/intact; cd {SERVED}; {damage}"))?;
        self.expect(&format!("! {command}"), &[cause, "hint: "])?;
        self.laptop.run(&format!("rm -r {SERVED}; mv /srv/intact {SERVED}")).map(drop)
    }

    fn changes_the_version(&self, edit: &str) -> Result<()> {
        self.laptop.run(&format!("cd {SERVED}; {}", self.edit_version(edit))).map(drop)
    }

    /// Returns the commands that change the package's version with `sed`, and list the new digest.
    fn edit_version(&self, edit: &str) -> String {
        let deb = self.deb();
        format!(
            "dpkg-deb --raw-extract {deb} files; sed -i '/^Version:/{edit}' files/DEBIAN/control
            dpkg-deb -Znone --build files {deb}; rm -r files; sha256sum overlay* >SHA256SUMS"
        )
    }

    /// Runs a line in /root, whose outputs must have these parts.
    fn expect(&self, line: &str, parts: &[&str]) -> Result<String> {
        let said = self.laptop.run(&format!("exec 2>&1; cd; export OVERLAY_MIRROR={}; {line}", self.url))?;
        println!("$ {line}\n{said}");
        ensure!(parts.iter().all(|part| said.contains(part)), "`{line}` has not said {parts:?}:\n{said}");
        Ok(said)
    }
}
