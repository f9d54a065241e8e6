//! What all lists and all `inspect` commands share: `--filter`, `--watch` and `--format`.

mod filter;
mod watch;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use overlay_api::ErrorCode;
use overlay_api::http::{Empty, Json, Route};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::filter::{Comparison, Filtered, Filters, Key, labels, texts};
pub(crate) use self::watch::{Repeat, WatchArgs};
use crate::client::Client;
use crate::commands::for_each;
use crate::error::Error;
use crate::output::{Console, ListArgs, ListFormat, json};

/// The options of a list of objects.
#[derive(Debug, Args)]
pub(crate) struct LsArgs<T: Filtered> {
    #[command(flatten)]
    pub(crate) filters: Filters<T>,
    #[command(flatten)]
    pub(crate) list: ListArgs,
    #[command(flatten)]
    watch: WatchArgs,
}

impl<T: Filtered> LsArgs<T> {
    /// Prints the text that `list` makes, once or with `--watch` again and again.
    pub(crate) fn show(
        &self,
        client: &Client,
        console: &mut Console<'_>,
        list: impl Fn() -> Result<String, Error>,
    ) -> Result<(), Error> {
        self.watch
            .show(client, self.list.format, Repeat::OnChange, console, |console| console.print(&list()?))
    }
}

/// The options of `inspect`.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs<T: Inspected> {
    #[arg(id = T::VALUE_NAME, value_name = T::VALUE_NAME, help = T::HELP)]
    #[arg(required_unless_present = "filter", value_parser = NonEmptyStringValueParser::new())]
    references: Vec<String>,
    #[command(flatten)]
    filters: Filters<T>,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: InspectFormat,
    #[command(flatten)]
    watch: WatchArgs,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum InspectFormat {
    /// JSON array for programs
    #[default]
    Json,
}

/// How `inspect` gets the objects of one kind.
pub(crate) trait Inspected: Filtered {
    type Detail: Serialize + DeserializeOwned;

    /// What the help calls a reference to an object, and how it describes one.
    const VALUE_NAME: &str;
    const HELP: &str;
    const ROUTE: Route<true, Empty, Json<Self::Detail>>;

    /// The ids of the objects that pass the filters.
    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error>;

    fn id(detail: &Self::Detail) -> String;
}

impl<T: Inspected> InspectArgs<T> {
    /// Prints those of the named objects that pass the filters. Without names, it prints all that pass.
    pub(crate) fn show(&self, client: &Client, console: &mut Console<'_>) -> Result<(), Error> {
        let inspect = |reference: &str| client.call(T::ROUTE.request(reference));
        self.watch.show(client, ListFormat::Json, Repeat::OnChange, console, |console| {
            let passing = (!self.filters.is_empty()).then(|| T::ids(client, &self.filters)).transpose()?;
            let (found, result) = match &passing {
                Some(ids) if self.references.is_empty() => for_each(ids, |id| unless_gone(inspect(id))),
                _ => for_each(&self.references, |reference| inspect(reference).map(Some)),
            };
            let passes =
                |detail: &&T::Detail| passing.as_ref().is_none_or(|ids| ids.contains(&T::id(detail)));
            console.print(&json(&Vec::from_iter(found.iter().flatten().filter(passes)))?)?;
            result
        })
    }
}

/// An object may be removed between its list and the request for its details.
pub(crate) fn unless_gone<T>(details: Result<T, Error>) -> Result<Option<T>, Error> {
    match details {
        Err(Error::Api(error)) if error.code == ErrorCode::NotFound => Ok(None),
        details => details.map(Some),
    }
}
