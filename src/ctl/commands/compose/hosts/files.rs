//! Runs scripts on a host's files, whichever account has deployed them. A login that may not touch them goes through Docker.

use std::io::{self, Read};
use std::path::Path;

use super::Host;
use crate::error::Error;
use crate::shell::process::Feed;
use crate::shell::script_words;

const SCRIPT: &str = include_str!("files.sh");

/// The label that the script gives its containers.
pub(super) const HELPER_LABEL: &str = "overlay.compose.files";

/// A project's directory on a host, or its record. The methods are like those of [`Host`].
pub(in crate::commands::compose) struct Files<'a> {
    host: &'a Host,
    path: String,
}

impl Host {
    pub(in crate::commands::compose) fn files(&self, path: impl AsRef<Path>) -> Files<'_> {
        Files { host: self, path: path.as_ref().to_string_lossy().into_owned() }
    }

    /// As [`Host::script`], for files that containers may own.
    pub(crate) fn script_as_root(
        &self,
        doing: &str,
        script: &str,
        arguments: &[&str],
    ) -> Result<String, Error> {
        self.script(doing, SCRIPT, &[vec!["as_root"], script_words(script, arguments)].concat())
    }

    /// As [`Host::ask`], for paths anywhere on the host. So all accounts see the same, and make the same plan.
    pub(crate) fn ask_as_root(&self, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        self.ask(doing, SCRIPT, &[vec!["as_root"], script_words(script, arguments)].concat())
    }
}

impl Files<'_> {
    pub(crate) fn ask(&self, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        self.host.ask(doing, SCRIPT, &self.call("use", script, arguments))
    }

    pub(crate) fn script(&self, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        self.feed_script(doing, script, arguments, &mut |_| Ok(()))
    }

    pub(crate) fn feed_script(
        &self,
        doing: &str,
        script: &str,
        arguments: &[&str],
        feed: Feed<'_>,
    ) -> Result<String, Error> {
        self.host.feed(doing, &script_words(SCRIPT, &self.call("use", script, arguments)), feed)
    }

    /// As [`Files::feed_script`], for a script that may create or replace the path itself.
    pub(crate) fn create(
        &self,
        doing: &str,
        script: &str,
        arguments: &[&str],
        feed: Feed<'_>,
    ) -> Result<String, Error> {
        self.host.feed(doing, &script_words(SCRIPT, &self.call("create", script, arguments)), feed)
    }

    /// As [`Files::create`], with a text as the standard input.
    pub(crate) fn write(
        &self,
        doing: &str,
        script: &str,
        words: &[&str],
        text: &str,
    ) -> Result<String, Error> {
        self.create(doing, script, words, &mut |input| input.write_all(text.as_bytes()))
    }

    pub(crate) fn stream(
        &self,
        doing: &str,
        script: &str,
        arguments: &[&str],
        drain: &mut dyn FnMut(&mut dyn Read) -> io::Result<()>,
    ) -> Result<(), Error> {
        self.host.stream(doing, &script_words(SCRIPT, &self.call("use", script, arguments)), drain)
    }

    fn call<'a>(&'a self, function: &'a str, script: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
        [vec![function, &self.path], script_words(script, arguments)].concat()
    }
}
