//! Keeps an agent of 0.1.0 to 0.4.0 from ignoring a part of a request, and tells users which version they need.
//!
//! A request that uses nothing of [`features`] never costs a further request.

mod features;

use overlay_api::http::{Call, CallError};
use overlay_api::text::{Hinted, list};
use overlay_api::{ApiError, ErrorCode, routes};

use self::features::Usage;
use super::Client;
use super::release::Release;
use crate::error::Error;

/// How many nodes a warning names.
const MAX_LISTED: usize = 5;

/// What an agent says of itself.
pub(super) struct Agent {
    hostname: String,
    version: String,
}

impl Client {
    /// Checks that the agent would not ignore a part of the request. [`Client::call`] does this before it sends one.
    ///
    /// # Errors
    /// The agent is too old for the request, or its version cannot be found out.
    pub(crate) fn check_support<Response>(&self, call: &Call<Response>) -> Result<(), Error> {
        let used = features::in_content(call)?;
        if used.is_empty() {
            return Ok(());
        }
        match self.agent()?.refusal(&used, ErrorCode::Invalid) {
            Some(refusal) => Err(refusal.into()),
            None => self.warn_of_older_nodes(&used),
        }
    }

    /// An agent refuses a route or a field that it does not know, but cannot say which version knows it. The error keeps its
    /// code.
    pub(super) fn explain_refusal<Response>(&self, call: &Call<Response>, error: CallError) -> Error {
        let explain = |code| {
            let used = Some(features::in_form(call)).filter(|used| !used.is_empty())?;
            // Without the version, the agent's own words are all that is known.
            let agent = self.agent().ok().filter(|agent| Release::of_version(&agent.version).is_some())?;
            agent.refusal(&used, code)
        };
        let explained = match &error {
            CallError::Refused(ApiError {
                code: code @ (ErrorCode::Invalid | ErrorCode::NotFound), ..
            }) => explain(*code),
            _ => None,
        };
        explained.map_or_else(|| self.locate(error.into()), Error::Api)
    }

    fn agent(&self) -> Result<&Agent, Error> {
        if let Some(agent) = self.agent.get() {
            return Ok(agent);
        }
        let status = self.call(routes::STATUS.request())?;
        Ok(self.agent.get_or_init(|| Agent { hostname: status.hostname, version: status.version }))
    }

    fn warn_of_older_nodes(&self, used: &[Usage]) -> Result<(), Error> {
        let features = Vec::from_iter(used.iter().map(|it| it.feature).filter(|it| it.needs_all_nodes));
        if features.is_empty() {
            return Ok(());
        }
        let nodes = self.call(routes::LIST_NODES.request())?;
        for feature in features {
            let older = nodes.iter().filter(|node| !feature.since.is_in(&node.version));
            let older = list(&Vec::from_iter(older.map(|node| &node.hostname)), MAX_LISTED);
            if !older.is_empty() {
                let cause = format!("{} has no effect on {older} so far", feature.name);
                let hint = format!("upgrade Overlay there to {} or newer", feature.since);
                self.warnings.lock().insert(feature.name, format!("{:#}", Hinted::new(cause, hint)));
            }
        }
        Ok(())
    }
}

impl Agent {
    /// The error for those of the features that this agent is not known to have.
    fn refusal(&self, used: &[Usage], code: ErrorCode) -> Option<ApiError> {
        let Self { hostname, version } = self;
        let missing = || used.iter().filter(|usage| !usage.feature.since.is_in(version));
        let needed = missing().map(|usage| usage.feature.since).max()?;
        let names = list(&Vec::from_iter(missing().map(|usage| &usage.text)), usize::MAX);
        let fault = match Release::of_version(version) {
            Some(_) => format!("is too old for {names}: it has version {version}"),
            None => format!("may be too old for {names}: it has the unknown version {version:?}"),
        };
        let error =
            ApiError::new(code, format!("the agent of {hostname} {fault}, and needs {needed} or newer"));
        Some(
            error.hint(format!(
                "upgrade Overlay on {hostname} and on any other older node, or do without that"
            )),
        )
    }
}
