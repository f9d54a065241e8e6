//! Replaces and removes files, for the agent and for `overlayctl`.
#![forbid(unsafe_code)]

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{self, Path};

use tempfile::Builder;

/// Creates or replaces a file atomically: a reader finds the old content or the new one, also after a power loss. The new
/// file belongs to the caller, and has `mode` less the umask.
///
/// # Errors
/// `write` or the file system fails. No temporary file is left.
pub fn replace(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    persist(&mut Builder::new(), path, mode, write)
}

/// As [`replace`], for a file that has one writer. The temporary file is `partial`, in the same directory. So the next
/// call removes what a crash has left, and a caller can find it if it has secrets.
///
/// # Errors
/// As for [`replace`].
pub fn replace_via(
    partial: &Path,
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    remove(partial)?;
    persist(Builder::new().prefix(partial.file_name().unwrap_or_default()).rand_bytes(0), path, mode, write)
}

fn persist(
    builder: &mut Builder<'_, '_>,
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let path = path::absolute(path)?;
    let dir = path.parent().unwrap_or(&path);
    let mut file = builder.permissions(Permissions::from_mode(mode)).tempfile_in(dir)?;
    write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(dir)?.sync_all()
}

/// Removes a file, if there is one.
///
/// # Errors
/// The file stays.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_file_is_replaced_as_a_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        replace(&path, 0o666, |file| file.write_all(b"old")).unwrap();
        let half = |file: &mut File| file.write_all(b"n").and(Err(ErrorKind::StorageFull.into()));
        assert_eq!(replace(&path, 0o666, half).unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(names(dir.path()), ["file"]);
        replace(&path, 0o666, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[test]
    fn a_file_has_the_mode_that_open_would_give_it() {
        for mode in [0o600, 0o666, 0o755] {
            let dir = tempfile::tempdir().unwrap();
            let [opened, replaced] = ["opened", "replaced"].map(|name| dir.path().join(name));
            File::options().write(true).create_new(true).mode(mode).open(&opened).unwrap();
            replace(&replaced, mode, |_| Ok(())).unwrap();
            assert_eq!(replaced.metadata().unwrap().permissions(), opened.metadata().unwrap().permissions());
        }
    }

    #[test]
    fn a_secret_lies_only_under_known_names_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let [path, partial] = ["keys.copy", "keys.partial"].map(|name| dir.path().join(name));
        let write = |file: &mut File| {
            assert_eq!(names(dir.path()), ["keys.partial"]);
            assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);
            Ok(())
        };
        fs::write(&partial, "left by a crash").unwrap();
        replace_via(&partial, &path, 0o600, write).unwrap();
        assert_eq!(names(dir.path()), ["keys.copy"]);
    }
}
