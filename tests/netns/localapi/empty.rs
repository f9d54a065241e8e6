//! A restriction that is present and empty opens nothing in silence.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology};

use crate::steps::expect_error;

const MANIFEST: &str = "
networks: {blue: }
services:
  db:
    networks: blue
    publish: 5432:5432
    allow_from:
      - 192.0.2.7
";

/// Each command with a valid value in the place of `@`.
const FLAGS: [(&str, &str); 11] = [
    ("service update db --allow-from @", "any"),
    ("service update db --constraint-add @", "node.role==manager"),
    ("service update db --publish-add @:80:80", "127.0.0.1"),
    ("service update db --egress @", "none"),
    ("service update db --bandwidth-out @", "1gbit"),
    ("service update db --label-add overlay.bandwidth.in=@", "1gbit"),
    ("network create red --constraint @", "node.role==manager"),
    ("network expose blue --allow-from @", "192.0.2.7"),
    ("cluster update --worker-ports @", "80"),
    ("policy create a --for @ --in none", "name=a"),
    ("policy create b --for name=b --in none --out @", "host"),
];

#[test]
fn empty_restrictions_are_refused_in_manifests_and_flags_and_named_by_the_api() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        let file = lab.folder().join("manifest.yaml");
        let apply = ["apply", "-f", &file.to_string_lossy()];
        fs::write(&file, MANIFEST)?;
        n1.ctl(&apply)?;
        fs::write(&file, MANIFEST.replace("- 192", "# - 192"))?;
        expect_error(n1, &apply, &["line 7", "`allow_from` is empty", "`allow_from: any`"])?;
        ensure!(n1.ctl(&["service", "inspect", "db"])?.contains("192.0.2.7"));

        for (command, valid) in FLAGS {
            for value in ["", " ", ",", valid] {
                let words = command.split(' ').map(|word| word.replace('@', value));
                let output = n1.overlayctl()?.args(words).output()?;
                ensure!(output.status.success() == (value == valid), "{command} with {value:?}: {output:?}");
            }
        }

        let service = r#"{"name": "c", "networks": ["blue"], "options": {"allow_from": null}}"#;
        post(n1, "services", &service.replace("null", r#""""#), "neither an address nor a subnet")?;
        post(n1, "services", service, "`allow_from` is null")?;
        post(n1, "policies", r#"{"name": "c", "for": "name=c", "in": null, "out": []}"#, "`in` is null")
    });
}

pub(super) fn post(node: &Node, path: &str, body: &str, expected: &str) -> Result<()> {
    let mut stream = UnixStream::connect(node.socket())?;
    write!(stream, "POST /v1/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains(expected), "{response}");
    Ok(())
}
