//! What users learn about faults.

pub(crate) mod bug_reports;
pub(crate) mod dashboard;
pub(crate) mod doctor;
mod outages;
pub(crate) mod tracing;
