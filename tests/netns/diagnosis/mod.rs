//! What users learn about faults.

pub(crate) mod bug_reports;
pub(crate) mod dashboard;
pub(crate) mod doctor;
mod hosts;
#[cfg(feature = "long")]
mod long_false_alarms;
mod outages;
mod stalls;
pub(crate) mod tracing;
