//! A node of 173ed4e knows only VXLAN. Its pairs change their format when it is upgraded or taken back.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use overlay_api::EncryptionState;
use overlay_harness::probe::TcpProbe;
use overlay_harness::{ExternalNetwork, Lab, Node, Topology, Tunnel, binaries, release};

use super::formats::Format;
use super::{Application, form_encrypted, wait_for_state, wire};

#[test]
fn connections_survive_each_change_between_173ed4e_and_this_build() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let former = release("173ed4e")?.join("overlayd");
        let current = binaries::overlayd()?;
        nodes.iter().for_each(|node| node.install(former.clone()));
        let _tunnels = Tunnel::on_all(lab)?;
        let external = ExternalNetwork::of(lab)?;
        form_encrypted(&nodes)?;
        let application = Application::deploy(lab, external, nodes)?;
        let backend = &application.backend.endpoint;
        let stream = TcpProbe::start(&application.caller.netns, &backend.netns, backend.ip4())?;

        let switch = |node: &Node, end: fn(&Node) -> Result<()>, program: &PathBuf, format| {
            end(node)?;
            node.install(program.clone());
            node.start()?;
            wait_for_state(&nodes, EncryptionState::On)?;
            application.expect_format(n1, format)?;
            stream.wait_for_more(100_000)
        };
        wire::expect_no_payload(lab, || {
            application.keeps_connections(|| {
                switch(n1, Node::stop, &current, Format::Vxlan).context("one node is upgraded")?;
                switch(n2, Node::stop, &current, Format::Translated).context("both are upgraded")?;
                switch(n2, Node::stop, &former, Format::Vxlan).context("one is taken back")?;
                switch(n2, Node::stop, &current, Format::Translated).context("it is upgraded again")?;
                switch(n1, Node::kill, &former, Format::Vxlan).context("one is taken back after a crash")?;
                application.converse()
            })
        })?;
        stream.stop().map(drop)
    });
}
