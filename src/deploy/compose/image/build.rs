//! One run of Compose's build, for one architecture.

use serde_json::Value;

use crate::compose::json::{entries, escape, items, text};
use crate::compose::{ComposeError, ComposeService, Project};

/// The services whose images the hosts of one architecture need.
#[derive(Debug, Clone)]
pub struct Build<'a> {
    /// The architecture, such as `arm64`.
    pub architecture: String,
    /// The services.
    pub services: Vec<&'a ComposeService>,
}

impl Build<'_> {
    /// The platform for the services that name none. The user's default counts if it only adds a variant.
    pub fn platform(&self, default: Option<&str>) -> String {
        default.filter(|it| self.is_for(it)).map_or(format!("linux/{}", self.architecture), str::to_owned)
    }

    /// The file that Compose gets in place of the user's, if that has `build.platforms`. Compose would build all of them, which the
    /// classic store cannot hold, and has no option to choose one.
    ///
    /// # Errors
    /// The platforms of a service leave out this architecture.
    pub fn file(&self, project: &Project) -> Result<Option<String>, ComposeError> {
        let mut document = project.document.clone();
        for (name, settings) in entries(&project.document["services"]) {
            let platforms = items(&settings["build"]["platforms"]);
            if platforms.is_empty() {
                continue;
            }
            let named = settings.get("platform").filter(|it| !it.is_null());
            let platform = named.or_else(|| platforms.iter().find(|it| self.is_for(text(it))));
            if platform.is_none() && self.services.iter().any(|service| service.name == *name) {
                let cause = format!("its platforms lack {}, which a host of it needs", self.platform(None));
                let hint = "add that platform, or keep the service off such hosts with a constraint on node.platform.arch";
                return Err(ComposeError::of_service(name, "build", cause, hint));
            }
            let platform = platform.unwrap_or(&platforms[0]);
            document["services"][name]["platform"] = platform.clone();
            document["services"][name]["build"]["platforms"] = Value::Array(vec![platform.clone()]);
        }
        let is_needed = document != project.document;
        escape(&mut document);
        Ok(is_needed.then(|| document.to_string()))
    }

    fn is_for(&self, platform: &str) -> bool {
        super::architecture_of(platform) == Some(&self.architecture)
    }
}
