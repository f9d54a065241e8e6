//! Makes one refusal of all that keeps a project from running, so that no hint merely leads to the next refusal.

use std::collections::BTreeSet;

use overlay_api::text::list;

use super::{Planner, UpOptions};
use crate::compose::ComposeError;

impl Planner<'_> {
    /// Combines a plan's errors, and those that `--start-empty` would then meet, into one.
    pub(super) fn refusal(self, mut blockers: Vec<ComposeError>) -> ComposeError {
        let mut options = UpOptions::clone(self.options);
        loop {
            let waivable = BTreeSet::from_iter(blockers.iter().flat_map(|it| &it.may_start_empty).cloned());
            if waivable.is_subset(&options.start_empty) {
                let last_resort = (!waivable.is_empty()).then(|| self.start_empty_hint(&options.start_empty));
                return ComposeError::of_all(blockers, last_resort);
            }
            options.start_empty.extend(waivable);
            blockers.extend(Planner { options: &options, ..self }.attempt().err().into_iter().flatten());
        }
    }

    fn start_empty_hint(self, services: &BTreeSet<String>) -> String {
        let mut words = Vec::from_iter(services.iter().map(|name| format!("--start-empty {name}")));
        if self.selected().count() < self.project.services.len() {
            words.push("--no-deps".to_owned());
            words.extend(self.options.services.iter().cloned());
        }
        let flags = words.join(" ");
        let names = list(&Vec::from_iter(services), 10);
        format!(
            "Only if that data is lost or not needed, `overlayctl compose up {flags}` starts {names} without it"
        )
    }
}
