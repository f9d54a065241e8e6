//! Real programs whose partners look at the source port.

use std::fs;
use std::process::Command;

use overlay_harness::{Lab, Topology, eventually};

use super::cluster_with_client;
use crate::localapi::running::Running;
use crate::steps::TIMEOUT;

#[test]
fn a_pbx_calls_a_trunk_that_admits_only_its_port() {
    Lab::run(Topology::of(2), |lab| {
        let (external, [n1, n2]) = (cluster_with_client(lab)?, lab.nodes());
        n1.ctl(&["service", "create", "pbx", "--network=blue", "--publish=5060:5060/udp", "--health=none"])?;
        let pbx = lab.attach(n2, "blue", "pbx1", &["--service=pbx"])?;
        let _idle = lab.attach(n1, "blue", "pbx2", &["--service=pbx"])?;
        let rule =
            "table inet trunk { chain in { type filter hook input priority 0; udp sport != 5060 drop; }; }";
        external.client().output(Command::new("nft").arg(rule))?;
        let trunk = external.address(false).to_string();
        let mut answering = Command::new("/usr/bin/sipp");
        answering.args(["-sn", "uas", "-i", &trunk, "-nostdin"]).current_dir(lab.folder());
        let _trunk = Running::start(lab, external.client(), "trunk", &mut answering)?;
        eventually("five calls complete", 3 * TIMEOUT, || {
            let options =
                ["-sn", "uac", "-p", "5060", "-m", "5", "-timeout", "5", "-timeout_error", "-nostdin"];
            let own = pbx.ip4().to_string();
            pbx.netns.output(
                Command::new("/usr/bin/sipp")
                    .args(options)
                    .args(["-i", &own, &trunk])
                    .current_dir(lab.folder()),
            )
        })
        .map(drop)
    });
}

#[test]
fn a_container_reads_an_nfs_export_that_demands_a_low_port() {
    Lab::run(Topology::of(1), |lab| {
        let (external, [n1]) = (cluster_with_client(lab)?, lab.nodes());
        let (config, at) = (lab.folder().join("ganesha.conf"), lab.folder().display());
        let settings = format!(
            "NFS_CORE_PARAM {{ Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }}\n\
             NFSV4 {{ Graceless = true; RecoveryRoot = \"{at}\"; }}\n\
             EXPORT {{ Export_Id = 1; Path = /data; Pseudo = /data; Access_Type = RW; SecType = sys; PrivilegedPort = true;\n\
             FSAL {{ Name = MEM; }} }}\n"
        );
        fs::write(&config, settings)?;
        let mut server = Command::new("/usr/bin/ganesha.nfsd");
        server.args(["-F", "-L", "STDERR", "-p", &format!("{at}/ganesha.pid"), "-f"]).arg(&config);
        let _server = Running::start(lab, external.client(), "ganesha", &mut server)?;
        let client = lab.attach(n1, "blue", "client", &[])?;
        let export = format!("nfs://{}/data?version=4", external.address(false));
        eventually("the export is listed", 3 * TIMEOUT, || {
            client.netns.output(Command::new("/usr/bin/nfs-ls").arg(&export))
        })
        .map(drop)
    });
}
