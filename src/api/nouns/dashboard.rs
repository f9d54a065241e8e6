//! Where the dashboard and the metrics are.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;

routes! {
    /// Tells where the agent serves the dashboard and the metrics.
    DASHBOARD: GET "/v1/dashboard", gives Json<Dashboard>;
    /// Hands the connection to the dashboard's server. The request needs HTTP/1.1 and the header `Upgrade: overlay-dashboard`. The
    /// client then sends one request for the page or for `/metrics`; nothing on the connection reaches the local API any more.
    CONNECT_TO_DASHBOARD: GET "/v1/dashboard/connection", gives Upgrade;
}

/// The protocol in the `Upgrade` header that turns a connection to the local API into one to the dashboard.
pub const DASHBOARD_PROTOCOL: &str = "overlay-dashboard";

/// Where the agent serves the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Dashboard {
    /// The address of the page, if the setting `dashboard_listen` keeps it open. The metrics are at `metrics` below it.
    pub url: Option<String>,
}
