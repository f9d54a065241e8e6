//! `overlayctl context …`

use std::io::Write;

use clap::Subcommand;
use overlay_api::text::list;
use serde::Serialize;

use crate::context::Contexts;
use crate::error::{Error, failure};
use crate::output::{ListArgs, listing, printable};

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List the remembered clusters
    ///
    /// The current one is marked with "*".
    #[command(visible_alias = "list", after_help = "Examples:\n  overlayctl context ls")]
    Ls(ListArgs),
    /// Send further commands to this cluster
    #[command(after_help = "Examples:\n  overlayctl context use production")]
    Use {
        /// Name of the cluster, as "context ls" shows it
        name: String,
    },
    /// Forget a cluster, without changing it
    #[command(after_help = "Examples:\n  overlayctl context rm test")]
    Rm {
        /// Name of the cluster, as "context ls" shows it
        name: String,
    },
}

#[derive(Serialize)]
struct ContextRow {
    name: String,
    current: bool,
    logins: Vec<String>,
}

/// `rival` is what wins over a remembered cluster.
pub(crate) fn run(
    command: &ContextCommand,
    rival: Option<&str>,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut contexts = Contexts::load()?;
    let name = match command {
        ContextCommand::Ls(args) => {
            out.write_all(table(&contexts, *args)?.as_bytes())?;
            return contexts.current().map_or(Ok(()), |_| note_rival(rival, progress));
        }
        ContextCommand::Use { name } | ContextCommand::Rm { name }
            if !contexts.clusters.contains_key(name) =>
        {
            return Err(failure(
                format!("no cluster is remembered as {name}"),
                "`overlayctl context ls` lists the names",
            ));
        }
        ContextCommand::Use { name } => {
            contexts.choose(name);
            note_rival(rival, progress)?;
            name
        }
        ContextCommand::Rm { name } => {
            contexts.clusters.remove(name);
            name
        }
    };
    contexts.save()?;
    Ok(writeln!(out, "{}", printable(name))?)
}

/// Warns that commands will not go to the current context.
pub(super) fn note_rival(rival: Option<&str>, progress: &mut dyn Write) -> Result<(), Error> {
    if let Some(rival) = rival {
        writeln!(
            progress,
            "note: {rival} wins over the remembered cluster; `-H ssh://USER@HOST` reaches that"
        )?;
    }
    Ok(())
}

fn table(contexts: &Contexts, args: ListArgs) -> std::io::Result<String> {
    let rows = Vec::from_iter(contexts.clusters.iter().map(|(name, nodes)| ContextRow {
        name: name.clone(),
        current: contexts.current().as_ref() == Some(name),
        logins: nodes.iter().map(|node| node.login.clone()).collect(),
    }));
    let cells = |row: &ContextRow, _| {
        [format!("{}{}", row.name, if row.current { " *" } else { "" }), list(&row.logins, 3)]
    };
    // The name stands for the id, and must stay whole.
    listing(&rows, ListArgs { no_trunc: true, ..args }, ["NAME", "NODES"], |row| row.name.clone(), cells)
}
