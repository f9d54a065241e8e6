//! Decides what must stay when the installer takes the plugin away.
//!
//! Others adopt the chain. Chained Cilium, Istio and the thin Multus copy it, the thick Multus reads it by its path for each pod, and
//! CRI-O and Multus end a pod with the configuration that has started it. If any of these misses a file, no pod starts or ends.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{FILE, PLUGIN, uninstalled};

/// The plugin's name in Base64, in which the runtimes cache a configuration. One of the three occurs at any offset.
const PLUGIN_IN_BASE64: [&str; 3] = ["b3ZlcmxheS1j", "dmVybGF5LWNu", "ZXJsYXktY25p"];

/// A file of another program, among CNI's configuration files or in a runtime's cache.
#[derive(Debug, Clone)]
pub struct ForeignFile {
    /// The path for messages.
    pub path: PathBuf,
    /// The content. `None` if the file cannot be read, so that it may name anything.
    pub text: Option<String>,
}

impl ForeignFile {
    fn may_name(&self, word: &str) -> bool {
        self.text.as_ref().is_none_or(|text| text.contains(word))
    }
}

/// Returns the file because of which the chain's file must stay, and the chain without the plugin. `programs` are the names in the
/// directory of plugins.
///
/// That is also a file which still has a plugin that was uninstalled from the chain: without the chain, the runtime would use it.
pub fn remainder<'a>(
    chain: &[u8],
    configs: &'a [ForeignFile],
    programs: &BTreeSet<String>,
) -> Option<(&'a Path, String)> {
    let mut list: Value = serde_json::from_slice(chain).ok()?;
    let gone = uninstalled(&list, programs);
    let user = configs.iter().find(|file| file.may_name(FILE) || gone.iter().any(|it| file.may_name(it)))?;
    list.get_mut("plugins")?.as_array_mut()?.retain(|plugin| plugin["type"] != PLUGIN);
    Some((&user.path, format!("{list:#}\n")))
}

/// Returns a file because of which the plugin's program must stay.
///
/// Multus may have the plugin in a `NetworkAttachmentDefinition`, which is no file. So any file of Multus counts.
pub fn user_of_program<'a>(configs: &'a [ForeignFile], cached: &'a [ForeignFile]) -> Option<&'a Path> {
    let in_config = configs.iter().find(|file| file.may_name(PLUGIN) || file.may_name("multus"));
    let in_cache = || cached.iter().find(|file| PLUGIN_IN_BASE64.iter().any(|name| file.may_name(name)));
    in_config.or_else(in_cache).map(|file| file.path.as_path())
}
