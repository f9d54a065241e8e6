//! Where the dashboard and the metrics are.

use serde::{Deserialize, Serialize};

/// The protocol in the `Upgrade` header that turns a connection to the local API into one to the dashboard.
pub const DASHBOARD_PROTOCOL: &str = "overlay-dashboard";

/// Where the agent serves the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dashboard {
    /// The address of the page, if the setting `dashboard_listen` keeps it open. The metrics are at `metrics` below it.
    pub url: Option<String>,
}
