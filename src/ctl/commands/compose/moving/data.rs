//! Measures, empties, copies and compares the data. Each function of `data.sh` gets the numbers of the mounts that it works on.

use std::time::{Duration, Instant};

use overlay_api::text::list;
use overlay_deploy::compose::{CopyContent, DataCopy};

use super::helper::Helper;
use crate::error::{Error, failure};
use crate::output::size;
use crate::steps::{self, Reporter};

/// The time between two reports of the copy.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

const SCRIPT: &str = include_str!("data.sh");

pub(super) fn measure(helper: &Helper, mounts: &[usize]) -> Result<Vec<CopyContent>, Error> {
    let output = helper.script("look at the data", SCRIPT, &call("measure", mounts))?;
    let contents: Vec<CopyContent> =
        output.lines().map(|line| helper.host.parse(line)).collect::<Result<_, _>>()?;
    match contents.len() == mounts.len() {
        true => Ok(contents),
        false => Err(helper.host.error("look at the data", "the answer is incomplete")),
    }
}

/// Checks that both hosts do not see the same directory of a file server. Emptying the one would empty the other.
pub(super) fn check_apart(from: &Helper, to: &Helper, copies: &[DataCopy]) -> Result<(), Error> {
    let all = numbers(copies);
    let doing = "check that the copy has a place of its own";
    to.script(doing, SCRIPT, &call("put_probe", &all))?;
    let seen = from.script(doing, SCRIPT, &call("find_probe", &all));
    to.script(doing, SCRIPT, &call("remove_probe", &all))?;
    seen?.lines().find_map(|line| copies.get(line.parse::<usize>().ok()?)).map_or(Ok(()), |copy| {
        let cause =
            format!("{} is the same directory on {} and on {}", copy.title, from.host.name, to.host.name);
        Err(failure(
            cause,
            "declare it as a volume with the driver_opts of its file server, which needs no copy",
        ))
    })
}

pub(super) fn empty(helper: &Helper, mounts: &[usize]) -> Result<(), Error> {
    helper.script("empty the copy", SCRIPT, &call("empty", mounts)).map(drop)
}

/// Copies the data between two helpers. `expected` is its approximate size in bytes.
pub(super) fn copy(
    from: &Helper,
    to: &Helper,
    copies: &[DataCopy],
    expected: u64,
    reporter: &Reporter,
) -> Result<(), Error> {
    let host = &to.host.name;
    let mut told = Instant::now();
    reporter.say(host, format!("copying {} from {}", size(expected), from.host.name));
    let said =
        from.pipe(to, SCRIPT, [&call("send", &numbers(copies)), &call("receive", &[])], &mut |bytes| {
            if told.elapsed() >= REPORT_INTERVAL {
                reporter.say(host, format!("copied {} of {}", size(bytes), size(expected.max(bytes))));
                told = Instant::now();
            }
        })?;
    said.lines().filter(|line| !line.is_empty()).for_each(|line| reporter.warn(format!("{host}: {line}")));
    Ok(())
}

/// Reads both sides anew, and compares them. Meanwhile the copy goes to the target's disk, where it outlasts a power failure.
pub(super) fn verify(
    from: &Helper,
    to: &Helper,
    copies: &[DataCopy],
    reporter: &Reporter,
) -> Result<(), Error> {
    let source = &from.host.name;
    let target = &to.host.name;
    reporter.say(target, format!("verifying the copy against {source}"));
    let jobs = [(from, "digest"), (to, "digest"), (to, "flush")];
    let digests = steps::try_map(&jobs, |(helper, function)| {
        helper.script("verify the data", SCRIPT, &call(function, &numbers(copies)))
    })?;
    let is_same =
        |n: usize| digests[0].lines().nth(n).is_some_and(|it| digests[1].lines().nth(n) == Some(it));
    let different =
        Vec::from_iter(copies.iter().enumerate().filter(|(n, _)| !is_same(*n)).map(|(_, copy)| &copy.title));
    if different.is_empty() {
        return Ok(());
    }
    let cause = format!("the copy of {} on {target} differs from the data on {source}", list(&different, 5));
    Err(failure(cause, format!("stop the program that writes to it on {source}, and run this again")))
}

fn numbers(copies: &[DataCopy]) -> Vec<usize> {
    (0..copies.len()).collect()
}

/// The arguments of the script.
fn call(function: &str, mounts: &[usize]) -> Vec<String> {
    [function.to_owned()].into_iter().chain(mounts.iter().map(ToString::to_string)).collect()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::shell::run_script_in;

    const FILLED: &str = r#"mkdir -p 0/sub 0/lost+found; echo file >1; cd 0; echo row >row; ln row sub/hard
        ln -s ../../outside sub/soft; mkfifo pipe; echo odd >"-it's
        a \\ *"; touch -d 2001-02-03 row . sub"#;
    const EMPTY: &str = "mkdir -p 0/lost+found; : >1";

    fn directory(setup: &str) -> TempDir {
        let directory = TempDir::new().unwrap();
        sh(&directory, setup);
        directory
    }

    fn sh(directory: &TempDir, line: &str) -> String {
        run_script_in(directory.path(), line, &[], b"").unwrap()
    }

    fn run(directory: &TempDir, function: &str) -> String {
        run_script_in(directory.path(), SCRIPT, &[function, "0", "1"], b"").unwrap()
    }

    fn are_empty(directory: &TempDir) -> Vec<bool> {
        let read = |line| serde_json::from_str::<CopyContent>(line).unwrap().is_empty;
        run(directory, "measure").lines().map(read).collect()
    }

    #[test]
    fn a_copy_has_the_same_digest_until_anything_changes() {
        let from = directory(FILLED);
        let archive = run(&from, "send");
        let same_size_and_time = "echo wor >0/row; touch -d 2001-02-03 0/row";
        for change in [same_size_and_time, "chmod +x 0/row", "touch 0/row", "rm 0/pipe", "echo >>1"] {
            let to = directory(EMPTY);
            run_script_in(to.path(), SCRIPT, &["receive"], archive.as_bytes()).unwrap();
            assert_eq!(run(&to, "digest"), run(&from, "digest"));
            sh(&to, change);
            assert_ne!(run(&to, "digest"), run(&from, "digest"), "{change}");
        }
    }

    #[test]
    fn a_list_that_sort_cannot_keep_in_memory_needs_no_temporary_directory() {
        let many = directory("mkdir 0 1; cd 0; seq 1000 | xargs touch");
        let with_little_memory = SCRIPT.replace("-S 64M", "-S 8K");
        assert_ne!(with_little_memory, SCRIPT);
        let digest = run_script_in(many.path(), &with_little_memory, &["digest", "0", "1"], b"");
        assert_eq!(digest.unwrap(), run(&many, "digest"));
    }

    #[test]
    fn emptying_follows_no_link() {
        let data = directory(FILLED);
        sh(&data, "mkdir outside; echo kept >outside/row");
        assert_eq!(are_empty(&data), [false, false]);
        run(&data, "empty");
        assert_eq!(are_empty(&data), [true, true]);
        assert_eq!(sh(&data, "ls -A 0; cat outside/row"), "lost+found\nkept\n");
    }

    #[test]
    fn the_probe_is_found_and_is_no_data() {
        let data = directory(EMPTY);
        run(&data, "put_probe");
        assert_eq!(run(&data, "find_probe"), "0\n");
        assert_eq!(are_empty(&data), [true, true]);
        run(&data, "remove_probe");
        assert_eq!(run(&data, "find_probe"), "");
    }

    #[test]
    fn what_cannot_be_read_gives_no_answer() {
        let data = directory(EMPTY);
        for function in ["measure", "find_probe", "send", "digest", "receive"] {
            let answer = run_script_in(data.path(), SCRIPT, &[function, "7", "0"], &[b'x'; 2048]);
            assert!(answer.is_err(), "{function}");
        }
    }
}
