//! `overlayctl context …`

use std::io::Write;
use std::sync::Arc;

use clap::Subcommand;
use overlay_api::model::Name;
use overlay_api::routes;
use overlay_api::text::list;
use serde::Serialize;

use crate::client::Client;
use crate::context::{Contexts, KnownNode};
use crate::error::{Error, failure};
use crate::output::{Console, ListArgs, listing, printable, warn};
use crate::ssh::{Destination, Session};
use crate::{membership, parse};

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Remember a cluster that exists, without changing it
    ///
    /// One server is enough, because the context follows the cluster's members. Name the others if they need logins of their
    /// own. The first context of a machine becomes its current one.
    #[command(after_help = "Examples:\n  overlayctl context create production deploy@192.0.2.1")]
    Create {
        /// Name under which this machine remembers the cluster
        name: Name,
        /// Login on a node of the cluster, as [USER@]HOST[:PORT]
        #[arg(required = true, value_name = "SERVER", value_parser = parse::login)]
        servers: Vec<Destination>,
    },
    /// List the remembered clusters
    ///
    /// The current one is marked with "*".
    #[command(visible_alias = "list", after_help = "Examples:\n  overlayctl context ls")]
    Ls(ListArgs),
    /// Send further commands to this cluster
    ///
    /// That applies to all terminals. OVERLAY_CONTEXT chooses a cluster for one terminal, and --context for one command.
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
    console: &mut Console<'_>,
) -> Result<(), Error> {
    let mut contexts = Contexts::load()?;
    let name = match command {
        ContextCommand::Ls(args) => {
            console.print(&table(&contexts, *args)?)?;
            return contexts.current().map_or(Ok(()), |_| note_rival(rival, console.progress));
        }
        ContextCommand::Create { name, servers } => {
            create(name.as_str(), servers, console.progress)?;
            return Ok(writeln!(console.out, "{name}")?);
        }
        ContextCommand::Use { name } => {
            contexts.nodes(name)?;
            contexts.choose(name);
            note_rival(rival, console.progress)?;
            name
        }
        ContextCommand::Rm { name } => {
            contexts.nodes(name)?;
            contexts.clusters.remove(name);
            name
        }
    };
    contexts.save()?;
    Ok(writeln!(console.out, "{}", printable(name))?)
}

/// A job may run this before each deployment, so it can be repeated, and needs only one of the servers.
fn create(name: &str, servers: &[Destination], progress: &mut dyn Write) -> Result<(), Error> {
    let (mut named, mut entry, mut errors) = (Vec::<KnownNode>::new(), None, Vec::new());
    for server in servers {
        match identify(server) {
            Ok((node, client)) => {
                named.retain(|it| it.id != node.id);
                named.push(node);
                entry.get_or_insert(client);
            }
            Err(error) => errors.push(error),
        }
    }
    let Some(entry) = entry else { return Err(Error::Several(errors)) };
    warn(&Error::Several(errors).causes(), progress)?;
    let mut known = Contexts::load()?.clusters.remove(name).unwrap_or_default();
    known.retain(|old| named.iter().all(|new| new.id != old.id));
    known.extend(named.iter().cloned());
    let nodes = membership::members(&known, &entry, true)?;
    let is_member = |node: &KnownNode| nodes.iter().any(|it| it.id == node.id);
    if let Some(stranger) = named.iter().find(|node| !is_member(node)) {
        let cause = format!("{} is in another cluster than {}", stranger.login, entry.hostname());
        return Err(failure(cause, "create a context for each cluster"));
    }
    let mut contexts = Contexts::load()?;
    if contexts.nodes(name).is_ok_and(|known| !known.iter().any(is_member)) {
        let hint = format!("choose another name, or run `overlayctl context rm {name}`");
        return Err(failure(format!("this machine remembers another cluster as {name}"), hint));
    }
    if contexts.clusters.is_empty() {
        contexts.choose(name);
    }
    contexts.clusters.insert(name.to_owned(), nodes);
    contexts.save()
}

fn identify(server: &Destination) -> Result<(KnownNode, Client), Error> {
    let client = Client::over(Arc::new(Session::open(server, &[])?));
    let id = client.watchful().call(routes::STATUS.request())?.node;
    let id = id.ok_or_else(|| {
        failure(format!("{server} is in no cluster"), "name a server that is in the cluster")
    })?;
    Ok((KnownNode { id, login: server.to_string() }, client))
}

/// Warns that commands will not go to the current context.
pub(super) fn note_rival(rival: Option<&str>, progress: &mut dyn Write) -> Result<(), Error> {
    if let Some(rival) = rival {
        writeln!(
            progress,
            "note: {rival} wins over the current context; `--context NAME` reaches a remembered cluster"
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
