//! Lists the local API: its routes with their types and bodies, and the errors.

use overlay_api::http::Description;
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
        lines.extend([name, rust_type(route)]);
    }
    lines
}

/// Once this line is recorded, `build.rs` lets the compiler check it.
fn rust_type(route: &Description) -> String {
    let [name, takes, gives] = route.declaration.map(|it| it.replace([' ', '\n'], "").replace(',', ", "));
    let takes = if takes.is_empty() { "Empty" } else { &takes };
    format!("overlay::api::routes::{name}: Route<{}, {takes}, {gives}>", route.info.path.contains('{'))
}
