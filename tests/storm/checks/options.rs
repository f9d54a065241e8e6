//! The options of services that the manual also shows as labels. They must read the same at each level, however they were set.

use anyhow::Result;

use super::{Broken, report};
use crate::model::Model;
use crate::site::Site;
use crate::steps::labelled_options;

/// Checks what each member says of each service.
pub(super) fn check(site: &Site<'_>, model: &Model) -> Result<()> {
    let mut faults = Vec::new();
    for host in model.members() {
        for (name, service) in &model.config().services {
            let shown = site.json(host, &format!("service inspect {name}"))?;
            let labels = &shown.get(0).unwrap_or(&shown)["labels"];
            for (_, label, value) in labelled_options(*name, service) {
                if labels[label].as_str() != value.as_deref() {
                    faults.push(format!(
                        "{host} shows {label} of {name} as {}, and not as {value:?}",
                        labels[label]
                    ));
                }
            }
        }
    }
    report(Broken::Option, faults)
}
