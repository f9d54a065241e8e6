//! Reads where the containerd of a distribution of Kubernetes looks for CNI's files.

use std::path::PathBuf;

/// The settings that k3s and MicroK8s write at each start. `/etc/containerd` is missing, because it may belong to an unused runtime.
pub const CONTAINERD_SETTINGS: [&str; 2] = [
    "/var/lib/rancher/k3s/agent/etc/containerd/config.toml",
    "/var/snap/microk8s/current/args/containerd.toml",
];

/// The directories that containerd's settings name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniDirectories {
    /// The directory of the configuration files.
    pub conf_dir: PathBuf,
    /// The directories of the plugins. There is at least one.
    pub bin_dirs: Vec<PathBuf>,
}

impl CniDirectories {
    /// Reads settings of version 2 or 3. `None` if they leave a directory to containerd's default.
    pub fn from_settings(text: &str) -> Option<Self> {
        let settings: toml::Table = toml::from_str(text).ok()?;
        let cni = settings.get("plugins")?.as_table()?.values().find_map(|plugin| plugin.get("cni"))?;
        let several = cni.get("bin_dirs").and_then(toml::Value::as_array).into_iter().flatten();
        let named = several.chain(cni.get("bin_dir")).filter_map(toml::Value::as_str);
        let bin_dirs: Vec<_> = named.filter(|dir| !dir.is_empty()).map(PathBuf::from).collect();
        let conf_dir = cni.get("conf_dir")?.as_str()?.into();
        (!bin_dirs.is_empty()).then_some(Self { conf_dir, bin_dirs })
    }
}
