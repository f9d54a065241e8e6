//! `overlayctl cluster update`, and the flags of the cluster's options. All come from the table [`ClusterOptions`].

use std::io::Write;

use clap::{Arg, ArgGroup, ArgMatches, Args, Command, FromArgMatches};
use overlay_api::http::Extended;
use overlay_api::model::{ClusterOption, ClusterOptions, Firewall, Level};
use overlay_api::{ClusterLevel, ClusterUpdate, Status, routes};

use crate::client::Client;
use crate::error::Error;

/// The id of the group of all these flags.
pub(super) const GROUP: &str = "options";

/// A flag for each option.
#[derive(Debug)]
pub(crate) struct OptionFlags(pub(super) ClusterOptions);

impl Args for OptionFlags {
    fn augment_args(command: Command) -> Command {
        let flag = |option: &'static ClusterOption| {
            let flag = Arg::new(option.key).long(option.flag).value_name(option.value_name).help(option.help);
            flag.value_parser(|text: &str| ClusterOptions::parse(option.key, text)).group(GROUP)
        };
        command.group(ArgGroup::new(GROUP).multiple(true)).args(ClusterOptions::ALL.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = ClusterOptions::ALL.iter().filter_map(|option| matches.get_one(option.key).cloned());
        Ok(Self(given.fold(ClusterOptions::default(), ClusterOptions::or)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = Self::from_arg_matches(matches)?.0.or(self.0.clone());
        Ok(())
    }
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    options: OptionFlags,
    /// Raise the cluster's level; nodes can then no longer go back to a version without it
    #[arg(long, value_name = "NUMBER", group = GROUP)]
    level: Option<u8>,
    /// For the published ports that the nodes' firewalls would close from level 8 on: close them (obey), or give their services
    /// "--firewall ignore" (ignore)
    #[arg(long, value_name = "MODE", requires = "level", value_parser = crate::parse::words::<Firewall>(Firewall::VALUES))]
    firewall: Option<Firewall>,
}

pub(super) const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl cluster update --worker-ports 80,443,8000-8999
  overlayctl cluster update --worker-ports none
  overlayctl cluster update --worker-ports all
  overlayctl cluster update --level 8";

pub(super) fn update(
    client: &Client,
    UpdateArgs { options: OptionFlags(options), level, firewall }: &UpdateArgs,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let request = Extended { base: ClusterUpdate::default(), more: options.clone() };
    client.call(routes::UPDATE_CLUSTER.request(&request))?;
    for (ClusterOption { shown_as: (subject, words), .. }, value) in options.given() {
        writeln!(out, "{subject} {words}: {value}")?;
    }
    if let Some(level) = level.map(Level) {
        client.call(routes::RAISE_LEVEL.request(&ClusterLevel { level, firewall: *firewall }))?;
        writeln!(out, "The cluster has level {level}.")?;
    }
    Ok(())
}

/// The options that do not have their defaults.
pub(in crate::commands) fn changed(client: &Client, status: &Status) -> Result<ClusterOptions, Error> {
    match status.level {
        Some(_) => client.call(routes::CLUSTER_OPTIONS.request()),
        None => Ok(ClusterOptions::default()),
    }
}
