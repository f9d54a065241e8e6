//! Lists what users of container runtimes write and read: Docker's labels, and CNI's configuration and error codes.

use std::path::Path;

use anyhow::Result;
use syn::Item;

use crate::Lines;
use crate::fields::{self, Direction};
use crate::source::{Source, literal};

pub(crate) fn lines(root: &Path) -> Result<Lines> {
    let mut lines = Lines::new();
    for item in Source::read(root, &["agent/docker", "src/api/model"])?.items {
        let Item::Const(constant) = item else { continue };
        let Some(value) = literal(&constant.expr) else { continue };
        if value.starts_with("overlay.") || value.starts_with("docker.") {
            lines.insert(format!("docker label {value}"));
        } else if constant.ident == "DRIVER" {
            lines.insert(format!("docker driver {value}"));
        }
    }
    let cni = Source::read(root, &["src/ctl/plugin/cni", "src/ctl/plugin/ports.rs", "src/api/model"])?;
    // 3b8f79e has no plugin.
    if cni.find("Config")?.is_some() {
        lines.extend(fields::lines(&cni, "cni takes", "Config", Direction::In)?);
    }
    if let Some(Item::Enum(codes)) = cni.find("Code")? {
        let numbers = codes.variants.iter().filter_map(|code| literal(&code.discriminant.as_ref()?.1));
        lines.extend(numbers.map(|number| format!("cni error {number}")));
    }
    Ok(lines)
}
