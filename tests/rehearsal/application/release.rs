//! Numbered releases of `orders`. Each has new images of `app` and `db` under the same names, and a new mounted file.

use anyhow::Result;
use overlay_harness::Machine;

use super::Application;
use crate::progress;

const SOURCES: [(&str, &str); 4] = [
    ("app.Dockerfile", include_str!("orders/app.Dockerfile")),
    ("app.pl", include_str!("orders/app.pl")),
    ("db.Dockerfile", include_str!("orders/db.Dockerfile")),
    ("db.sh", include_str!("orders/db.sh")),
];

impl Application {
    pub(crate) fn build_release(&self, laptop: &Machine, release: u8) -> Result<()> {
        progress(&format!("  building release {release}"));
        SOURCES.into_iter().try_for_each(|(file, text)| self.write(laptop, file, text))?;
        self.write(laptop, "release", &format!("{release}\n"))?;
        ["app", "db"].into_iter().try_for_each(|service| {
            let build = format!("docker build --tag {}-{service} --file {service}.Dockerfile .", self.name);
            self.run(laptop, &build).map(drop)
        })
    }
}
