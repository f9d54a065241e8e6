//! The version of the running agent. Only the program's own crate knows the commit: see `build_id`.

use std::sync::OnceLock;

use overlay_api::model::Level;

static VERSION: OnceLock<String> = OnceLock::new();

/// Sets the version, unless it is set, and returns it.
pub fn init(build_id: &str) -> &'static str {
    VERSION.get_or_init(|| Level::version_of_build(build_id))
}

/// The version, like `0.7.0+1a2b3c4.level8`.
pub fn current() -> &'static str {
    init("unknown")
}
