//! Lists the local API: its routes with their bodies, and the errors.

use overlay_api::{ApiError, routes};
use schemars::SchemaGenerator;

use crate::Lines;
use crate::fields::{self, Direction};

pub(crate) fn lines() -> Lines {
    let mut lines = fields::lines("error", SchemaGenerator::subschema_for::<ApiError>, Direction::Out);
    for route in routes::all() {
        let name = format!("{} {}", route.info.method, route.info.path.replace("{reference}", "*"));
        if let Some(request) = route.request {
            lines.extend(fields::lines(&format!("{name} takes"), request, Direction::In));
        }
        if let Some(response) = route.response {
            lines.extend(fields::lines(&format!("{name} gives"), response, Direction::Out));
        }
        lines.insert(name);
    }
    lines
}
