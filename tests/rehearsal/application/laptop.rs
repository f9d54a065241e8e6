//! Deploys an application with `overlayctl compose`, from a machine that is not in the cluster.

use anyhow::Result;
use overlay_harness::Machine;

use super::{Application, import_image};
use crate::progress;

/// The command of the image of `web`.
pub(crate) const NGINX: &str = "exec nginx -c /app/nginx.conf";

impl Application {
    pub(crate) fn deploy_from(&self, laptop: &Machine, with_spare: bool) -> Result<()> {
        import_image(laptop)?;
        self.copy_to(laptop)?;
        if with_spare {
            self.write(laptop, "compose.override.yaml", "services: {web: {labels: {overlay.spares: 1}}}")?;
        }
        self.build_web(laptop, NGINX)?;
        if self.app_port.is_some() {
            self.build_release(laptop, 1)?;
        }
        self.on_laptop(laptop, "overlayctl compose up").map(drop)
    }

    /// Gives the name of the image of `web` to a new one with this command. Only the laptop has it.
    pub(crate) fn build_web(&self, laptop: &Machine, command: &str) -> Result<()> {
        let change = format!(r#"CMD ["sh", "-c", "{command}"]"#);
        let script = format!(
            "docker create --name new --network none application true
            docker commit --change '{change}' new {}-web
            docker rm new",
            self.name
        );
        laptop.run(&script).map(drop)
    }

    /// Runs an operator's command in the application's folder, and returns both of its outputs.
    pub(crate) fn on_laptop(&self, laptop: &Machine, command: &str) -> Result<String> {
        progress(&format!("  laptop$ {}", command.lines().next().unwrap_or_default()));
        self.run(laptop, &format!("exec 2>&1; export OVERLAY_HOST=ssh://root@n1; {command}"))
    }
}
