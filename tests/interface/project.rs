//! A project that a release has deployed means the same today. `tests/netns/runtimes/deploy/former_release.rs` has its file.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use overlay_api::NodeDetail;
use overlay_core::projects::ProjectTable;
use overlay_deploy::compose::{
    Access, ClusterSurvey, History, HostSurvey, Release, StoredHistory, SurveyedHost, UpOptions, plan,
};
use overlay_harness::{binaries, command};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const HISTORY: &str = "shop/releases/history.json";

#[test]
fn a_project_of_9dd4d0e_is_up_to_date_and_can_be_rolled_back() -> Result<()> {
    check("9dd4d0e")
}

#[test]
fn a_project_of_7b6202d_is_up_to_date_and_can_be_rolled_back() -> Result<()> {
    check("7b6202d")
}

#[test]
fn a_project_of_ce2c40d_is_up_to_date_and_can_be_rolled_back() -> Result<()> {
    check("ce2c40d")
}

#[test]
fn a_project_of_eb28f16_is_up_to_date_and_can_be_rolled_back() -> Result<()> {
    check("eb28f16")
}

fn check(release: &str) -> Result<()> {
    let unpacked = tempfile::tempdir()?;
    let folder = unpacked.path();
    let archive = binaries::workspace().join(format!("tests/fixtures/{release}-project.tar.gz"));
    command::output(Command::new("tar").arg("-xzf").arg(archive).current_dir(folder))?;
    let nodes: Vec<NodeDetail> = read(folder, "node-details.json")?;
    let mut table = ProjectTable::default();
    nodes.iter().for_each(|node| table.absorb(node.row.id, &node.labels));
    let cluster = ClusterSurvey {
        hosts: nodes.into_iter().map(|node| host(folder, node, &table)).collect::<Result<_>>()?,
        networks: read(folder, "networks.json")?,
        services: read(folder, "services.json")?,
        policies: read(folder, "policies.json")?,
        ..ClusterSurvey::default()
    };
    assert_eq!(cluster.hosts.iter().flat_map(SurveyedHost::spares).count(), 1);
    let mut stored = Vec::new();
    for host in &cluster.hosts {
        let folder = folder.join(host.name());
        stored.push(read::<StoredHistory>(&folder, HISTORY)?);
        assert_eq!(json!(stored.last()), read::<Value>(&folder, HISTORY)?);
    }
    let stored = Vec::from_iter(stored.iter().map(Some));
    let (history, _) = History::gather("shop", &cluster.hosts, &stored, "seed");

    let file = history.for_host(&cluster.hosts, 0, stored[0], &[], "seed");
    let outline = json!(file)["outline"].to_string();
    assert!(
        cluster.hosts.iter().flat_map(SurveyedHost::containers).all(|it| !outline.contains(it.revision()))
    );
    assert!(release != "eb28f16" || stored[0].is_some_and(|it| it.says_the_same(&file)));

    assert_eq!(changes(history.releases().next().context("there is no release")?, &cluster)?, None);
    let previous = history.target(&cluster.hosts).context("there is no way back")?.release;
    assert_eq!(changes(previous, &cluster)?, Some(vec!["web".to_owned()]));
    Ok(())
}

/// The services whose containers change if a release is deployed, or `None` if nothing changes at all.
fn changes(release: &Release, cluster: &ClusterSurvey) -> Result<Option<Vec<String>>> {
    let part = &release.parts[0];
    let project = part.project()?;
    let cluster = ClusterSurvey { copies: part.copies.clone(), ..cluster.clone() };
    let options = UpOptions { services: part.services(), ..UpOptions::default() };
    let plan = plan(&project, &cluster, &options)?;
    let changed = plan.services.iter().filter(|it| it.has_changes()).map(|it| it.service.name.clone());
    Ok(plan.has_changes().then(|| changed.collect()))
}

fn host(fixture: &Path, node: NodeDetail, table: &ProjectTable) -> Result<SurveyedHost> {
    let host = SurveyedHost::new("shop", node, table);
    let mut label = json!(host.footprint);
    if !host.project("shop").outdates_record {
        label["recorded"] = true.into();
    }
    assert_eq!(label, serde_json::from_str::<Value>(&host.node.labels["overlay.compose.shop"])?);
    let folder = fixture.join(host.name());
    let survey = HostSurvey {
        engine: read(&folder, "engine.json")?,
        volumes: fs::read_to_string(folder.join("volumes"))?.lines().map(str::to_owned).collect(),
        images: [("busybox".to_owned(), read(&folder, "image.json")?)].into(),
        folder: "/var/lib/overlay-compose/shop".into(),
        ..HostSurvey::new(read(&folder, "containers.json")?, &host.footprint, &[])
    };
    Ok(SurveyedHost { access: Access::Answered(survey.into()), ..host })
}

fn read<T: DeserializeOwned>(folder: &Path, file: &str) -> Result<T> {
    serde_json::from_slice(&fs::read(folder.join(file))?).with_context(|| file.to_owned())
}
