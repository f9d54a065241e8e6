//! Reads and writes the files that users name. Every argument that names a file goes through here, so that `-` and
//! `/dev/stdout` mean the same in all commands, and never become a file.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;
use overlay_core::config::SizeLimit;

use crate::error::Error;
use crate::system;

/// These paths are not opened: that would fail for a socket, and would empty a file that the shell appends to.
const STDIN: [&str; 4] = ["-", "/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"];
const STDOUT: [&str; 4] = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

/// Why an output must not go to a terminal.
pub(crate) const BINARY: &str = "the output is binary, and a terminal cannot show it";
pub(crate) const SECRET: &str = "the output has the secrets of the cluster, and a terminal would show them";

pub(crate) fn is_stdin(file: &Path) -> bool {
    STDIN.iter().any(|name| file == *name)
}

pub(crate) fn is_stdout(file: &Path) -> bool {
    STDOUT.iter().any(|name| file == *name)
}

/// What messages call a file that is read.
pub(crate) fn name(file: &Path) -> String {
    if is_stdin(file) { "standard input".to_owned() } else { file.display().to_string() }
}

/// Reads a file or the standard input. It reads no more than it takes to see that the file exceeds `limit`.
pub(crate) fn read(file: &Path, limit: usize) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    let read = source(file).and_then(|source| source.take(limit as u64 + 1).read_to_end(&mut content));
    read.map(|_| content).map_err(|source| read_error(file, source))
}

/// Reads a file or the standard input in which only ASCII counts, as [`open`] does.
pub(crate) fn read_text(file: &Path, limit: SizeLimit) -> Result<String, Error> {
    let mut content = Vec::new();
    let read = open(file, limit).and_then(|mut source| source.read_to_end(&mut content));
    read.map(|_| String::from_utf8_lossy(&content).into_owned()).map_err(|source| read_error(file, source))
}

/// Opens a text file or the standard input, and yields UTF-8 without a byte order mark, also for UTF-16. A file that is
/// known to exceed `limit` is refused at once, and any other when it does.
pub(crate) fn open(file: &Path, limit: SizeLimit) -> io::Result<impl BufRead> {
    let metadata = if is_stdin(file) { system::metadata(io::stdin()) } else { fs::metadata(file) };
    limit.check(metadata.ok().filter(Metadata::is_file).map_or(0, |metadata| metadata.len()))?;
    let bytes = limit.guard(source(file)?);
    Ok(BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes)))
}

fn source(file: &Path) -> io::Result<Box<dyn Read>> {
    if !is_stdin(file) {
        return Ok(Box::new(File::open(file)?));
    }
    if io::stdin().is_terminal() {
        writeln!(io::stderr(), "Reading from the terminal. Ctrl-D ends the input.")?;
    }
    Ok(Box::new(io::stdin()))
}

pub(crate) fn read_error(file: &Path, source: io::Error) -> Error {
    Error::File { file: name(file), source }
}

/// Fails with `why` if the file is the standard output, and that is a terminal.
pub(crate) fn refuse_terminal(file: &Path, why: &'static str) -> Result<(), Error> {
    if is_stdout(file) && io::stdout().is_terminal() { Err(Error::Terminal(why)) } else { Ok(()) }
}

/// Checks that [`write_new`] can create the file, and leaves none.
pub(crate) fn check_new(file: &Path) -> Result<(), Error> {
    if is_stdout(file) {
        return Ok(());
    }
    create_new(file).and_then(|_| fs::remove_file(file)).map_err(|source| write_error(file, source))
}

/// Writes what is of use only as a whole. It goes to a new file that only its owner can read, whose name is then printed.
/// Or it goes to the standard output `out`, with nothing else.
///
/// # Errors
/// The file exists, or not all was written. Unlike for a list, a pipe that its reader has closed is an error.
pub(crate) fn write_new(
    file: &Path,
    out: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), Error> {
    let error = |source| write_error(file, source);
    if is_stdout(file) {
        return write(out).and_then(|()| out.flush()).map_err(error);
    }
    let mut target = create_new(file).map_err(error)?;
    if let Err(source) = write(&mut target).and_then(|()| target.sync_all()) {
        // Half a file would pass for a whole one, and would be in the way of the next attempt.
        fs::remove_file(file).ok();
        return Err(error(source));
    }
    Ok(writeln!(out, "{}", file.display())?)
}

/// Opens a file or a named pipe for binary output, and empties it. Only its owner can read a new file.
pub(crate) fn overwrite(file: &Path) -> Result<File, Error> {
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file);
    match opened.map_err(|source| write_error(file, source))? {
        target if target.is_terminal() => Err(Error::Terminal(BINARY)),
        target => Ok(target),
    }
}

pub(crate) fn write_error(file: &Path, source: io::Error) -> Error {
    let file = if is_stdout(file) { "standard output".to_owned() } else { file.display().to_string() };
    Error::File { file, source }
}

fn create_new(file: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_not_written_completely_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let mut out = Vec::new();
        let file = folder.path().join("backup.json");
        let half =
            |target: &mut dyn Write| target.write_all(b"{").and(Err(io::ErrorKind::StorageFull.into()));
        assert!(write_new(&file, &mut out, half).unwrap_err().report().contains("hint: make room"));
        assert!(!file.exists() && out.is_empty());
    }
}
