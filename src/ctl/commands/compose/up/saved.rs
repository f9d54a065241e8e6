//! Copies an image to hosts, without the layers that they have.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use overlay_deploy::compose::{ArchiveManifest, Image};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::commands::compose::hosts::{DOCKER, Host};
use crate::error::{Error, failure};
use crate::output::size;
use crate::steps::Reporter;

/// Prints the layers of the images that have the layer `$1`. An answer that lacks an image only makes a copy larger.
const LIST_LAYERS: &str = r#"docker image ls --quiet --no-trunc | sort -u |
    xargs -r docker image inspect -f '{{json .RootFS.Layers}}' | grep -F -e "$1" | sort -u"#;

/// The time between two reports of a copy.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

const TAR_BLOCK: u64 = 512;
const MAX_JSON_BYTES: usize = 16 << 20;

/// The archive of `docker save`, in a temporary file. Only its end tells which of its files are which layers.
pub(super) struct SavedImage {
    reference: String,
    file: File,
    entries: Vec<Entry>,
}

/// A file in the archive.
struct Entry {
    name: String,
    content: Range<u64>,
    /// The file's range in the archive, with its headers and padding.
    blocks: Range<u64>,
}

impl SavedImage {
    /// Saves an image with `docker`, which is the command for the machine that has it.
    pub(super) fn new(mut docker: Command, reference: &str) -> Result<Self, Error> {
        // Many systems keep /tmp in memory.
        let folder = std::env::var_os("TMPDIR").map_or("/var/tmp".into(), PathBuf::from);
        // Without a tag, Docker saves all images of the repository.
        let has_tag = reference.rsplit('/').next().is_some_and(|last| last.contains(':'));
        let reference = format!("{reference}{}", if has_tag { "" } else { ":latest" });
        let saved = tempfile::tempfile_in(&folder).and_then(|file| {
            let output = docker.args(["save", "--", &reference]).stdout(file.try_clone()?).output()?;
            if !output.status.success() {
                return Err(io::Error::other(format!(
                    "{} ({})",
                    String::from_utf8_lossy(&output.stderr).trim(),
                    output.status
                )));
            }
            Ok(Self { reference: reference.clone(), entries: entries(&file)?, file })
        });
        saved.map_err(|cause| {
            let hint = format!(
                "the image needs room in {}, or in the directory that TMPDIR names",
                folder.display()
            );
            failure(format!("cannot save {reference}: {cause}"), hint)
        })
    }

    /// Loads the image into a host's Docker. `name` is what messages call it.
    pub(super) fn send(&self, host: &Host, name: &str, reporter: &Reporter) -> Result<(), Error> {
        if let Some((manifest, ids)) = self.layers() {
            let listed = host.script("list the layers of its images", LIST_LAYERS, &[&ids[0]])?;
            let on_host = listed.lines().map(|line| host.parse(line)).collect::<Result<Vec<_>, Error>>()?;
            let known = manifest.known_files(&ids, &on_host);
            if !known.is_empty() {
                match self.load(host, name, &known, reporter).and_then(|()| self.check_complete(host)) {
                    Ok(()) => return Ok(()),
                    Err(error) => reporter.warn(format!("{error}; it gets all layers")),
                }
            }
        }
        self.load(host, name, &BTreeSet::new(), reporter)
    }

    fn load(
        &self,
        host: &Host,
        name: &str,
        omitted: &BTreeSet<&str>,
        reporter: &Reporter,
    ) -> Result<(), Error> {
        let sent = self.entries.iter().filter(|entry| !omitted.contains(entry.name.as_str()));
        let sent = Vec::from_iter(sent.map(|entry| &entry.blocks));
        let total = size(sent.iter().map(|blocks| blocks.end - blocks.start).sum());
        let what = if omitted.is_empty() { "" } else { " without the layers that it has" };
        reporter.say(&host.name, format!("copying {name}{what} ({total})"));
        let doing = format!("load {name}");
        let said = host.feed(&doing, &[DOCKER, "load", "--quiet"], &mut |input: &mut dyn Write| {
            let mut buffer = vec![0; 1 << 20];
            let mut bytes = 0;
            let mut told = Instant::now();
            for blocks in sent.iter().copied() {
                for start in blocks.clone().step_by(buffer.len()) {
                    let length = buffer.len().min((blocks.end - start).try_into().unwrap_or(usize::MAX));
                    self.file.read_exact_at(&mut buffer[..length], start)?;
                    input.write_all(&buffer[..length])?;
                    bytes += length as u64;
                    if told.elapsed() > REPORT_INTERVAL {
                        reporter.say(&host.name, format!("copying {name}: {} of {total}", size(bytes)));
                        told = Instant::now();
                    }
                }
            }
            tar::Builder::new(input).finish()
        })?;
        // With the containerd store, the command succeeds all the same.
        said.lines()
            .find(|line| line.starts_with("Error unpacking"))
            .map_or(Ok(()), |line| Err(host.error(&doing, line)))
    }

    /// Checks that a host has the whole image. The containerd store may have the same layers in another compression. The image then
    /// runs, but cannot be inspected or saved.
    fn check_complete(&self, host: &Host) -> Result<(), Error> {
        let doing = format!("complete {} with its own layers", self.reference);
        let image: Option<Image> =
            host.docker_get(&doing, &format!("/images/{}/json?manifests=1", self.reference))?;
        match image.is_some_and(|image| image.is_complete()) {
            true => Ok(()),
            false => Err(host.error(&doing, "they are compressed in another way")),
        }
    }

    /// The manifest and the ids of the layers, unless the archive has an unknown form.
    fn layers(&self) -> Option<(ArchiveManifest, Vec<String>)> {
        let [manifest]: [ArchiveManifest; 1] = self.json("manifest.json")?;
        let config: Value = self.json(&manifest.config)?;
        let ids: Vec<String> = serde_json::from_value(config["rootfs"]["diff_ids"].clone()).ok()?;
        (!ids.is_empty()).then_some((manifest, ids))
    }

    fn json<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let content = &self.entries.iter().find(|entry| entry.name == name)?.content;
        let mut bytes = vec![0; usize::try_from(content.end - content.start).ok()?.min(MAX_JSON_BYTES)];
        self.file.read_exact_at(&mut bytes, content.start).ok()?;
        serde_json::from_slice(&bytes).ok()
    }
}

fn entries(mut file: &File) -> io::Result<Vec<Entry>> {
    file.rewind()?;
    let mut entries: Vec<Entry> = Vec::new();
    for entry in tar::Archive::new(file).entries_with_seek()? {
        let entry = entry?;
        let content = entry.raw_file_position()..entry.raw_file_position() + entry.size();
        let blocks =
            entries.last().map_or(0, |last| last.blocks.end)..content.end.next_multiple_of(TAR_BLOCK);
        entries.push(Entry { name: entry.path()?.to_string_lossy().into_owned(), content, blocks });
    }
    Ok(entries)
}
