//! `compose ls`. It reads only the projects' records, so it logs in nowhere.

use clap::Args;
use overlay_api::model::NodeId;
use overlay_api::text::list;
use overlay_core::projects::ProjectRecord;
use overlay_deploy::compose::Attempt;
use serde::Serialize;

use super::Invocation;
use crate::error::Error;
use crate::list::Comparison::{Part, Whole};
use crate::list::{self, Filtered, Key, texts};
use crate::output::{Columns, Console, listing};
use crate::projects::Members;

#[derive(Debug, Args)]
pub(super) struct ProjectLsArgs {
    /// Has no effect, since stopped projects are always listed
    #[arg(short, long, hide = true)]
    all: bool,
    #[command(flatten)]
    ls: list::LsArgs<ProjectRow>,
}

#[derive(Debug, Serialize)]
struct ProjectRow {
    name: String,
    /// What the last command has left: `deployed`, `unfinished`, `stopped`, or `down` with only data.
    status: &'static str,
    services: Vec<String>,
    /// How many containers should run.
    containers: usize,
    /// The nodes with its containers or its data.
    nodes: Vec<String>,
}

impl Filtered for ProjectRow {
    const KEYS: &[Key<Self>] = &[
        Key("name", Part, |row| texts([&row.name])),
        Key("status", Whole, |row| texts([row.status])),
        Key("node", Whole, |row| texts(&row.nodes)),
    ];
}

pub(super) fn run(invocation: Invocation<'_>, args: &ProjectLsArgs) -> Result<(), Error> {
    let Invocation { client, out, progress, .. } = invocation;
    args.ls.show(client, &mut Console { out, progress }, || {
        let members = Members::ask(client)?;
        let row = |(name, record): (String, ProjectRecord)| {
            let hosts = members.hosts(&name);
            let mut services = record.services;
            services.retain(|_, it| it.homes.values().any(|count| *count > 0));
            // A first deployment records no attempt, because it has no release to go back to.
            let is_unfinished = Attempt { project: &name }.is_open(&hosts)
                || hosts.iter().any(|host| !host.footprint.starting.is_empty());
            let status = match services.values().all(|it| it.stopped) {
                _ if services.is_empty() => "down",
                true => "stopped",
                false if is_unfinished => "unfinished",
                false => "deployed",
            };
            let is_member = |id: &NodeId| members.nodes.iter().any(|node| node.id == *id);
            ProjectRow {
                status,
                containers: services.values().map(|it| it.among(is_member).count()).sum(),
                services: services.into_keys().collect(),
                nodes: hosts
                    .iter()
                    .filter(|it| !it.footprint.is_empty())
                    .map(|it| it.name().to_owned())
                    .collect(),
                name,
            }
        };
        let rows = Vec::from_iter(members.projects().records().into_iter().map(row));
        let columns = Columns {
            titles: ["NAME", "STATUS", "CONTAINERS", "SERVICES", "NODES"],
            optional: &["SERVICES"],
        };
        let cells = |row: &ProjectRow, _| {
            [
                row.name.clone(),
                row.status.to_owned(),
                row.containers.to_string(),
                list(&row.services, 5),
                list(&row.nodes, 5),
            ]
        };
        // A name is no id, and is never shortened.
        let mut options = args.ls.list;
        options.no_trunc |= options.quiet;
        Ok(listing(&args.ls.filters.select(rows), options, columns, |row| row.name.clone(), cells)?)
    })
}
