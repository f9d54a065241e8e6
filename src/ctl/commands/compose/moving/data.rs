//! Measures, empties, copies and compares the data. Each script gets the numbers of the mounts that it works on.

use std::time::{Duration, Instant};

use overlay_api::text::list;
use overlay_deploy::compose::{CopyContent, DataCopy};

use super::helper::Helper;
use super::text::size;
use crate::error::{Error, failure};
use crate::steps::{self, Reporter};

/// The time between two reports of the copy.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// A new file system has `lost+found`, and a run that was killed may have left its probe.
const MEASURE: &str = r#"
    if ! tar --version 2>&1 | grep -q GNU || ! find --version 2>&1 | grep -q GNU || ! command -v sha256sum >/dev/null; then
        echo 'it needs GNU tar, GNU find and sha256sum' >&2; exit 1
    fi
    for n; do
        kind=other content=
        if [ -d "$n" ]; then
            kind=folder content=$(find "$n" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name .overlay-move -printf 1 -quit)
        elif [ -f "$n" ]; then
            kind=file content=$(find "$n" -size +0 -printf 1)
        fi
        bytes=$(du -s -B1 "$n" 2>/dev/null | cut -f1) is_empty=true
        [ -z "$content" ] || is_empty=false
        printf '{"kind": "%s", "bytes": %s, "is_empty": %s}\n' "$kind" "${bytes:-0}" "$is_empty"
    done"#;

const EMPTY: &str = r#"for n; do
    if [ -d "$n" ]; then find "$n" -xdev -mindepth 1 ! -path "$n/lost+found" -delete; else : >"$n"; fi; done"#;

/// Each mount has an archive of its own, because no hard link can lead from one to another. Sockets are left out.
const SEND: &str = r#"for n; do
    tar --create --file - --format=posix --numeric-owner --sparse --xattrs --xattrs-include='*' \
        --warning=no-file-ignored "$n"; done"#;

/// A mounted file can only be overwritten. SELinux labels belong to their host.
const RECEIVE: &str = r#"
    if said=$(tar --extract --file - --ignore-zeros --overwrite --numeric-owner --same-owner --same-permissions \
        --xattrs --xattrs-include='*' --xattrs-exclude=security.selinux --delay-directory-restore --warning=no-timestamp 2>&1)
    then printf '%s\n' "$said" | head -n 3; else printf '%s\n' "$said" | head -n 3 >&2; exit 1; fi"#;

/// Prints a digest of the names, types, modes, owners, times, links and contents. A pipeline hides the failure of its first
/// commands, so whatever they say counts as one.
const DIGEST: &str = r#"for n; do
    said=$({ {
        find "$n" -path "$n/lost+found" -prune -o ! -type s -printf '%p %y %m %U %G %Ts %l\0' | sort -z
        find "$n" -path "$n/lost+found" -prune -o -type f -print0 | sort -z | xargs -0 -r sha256sum
    } | sha256sum >&3; } 2>&1)
    if [ -n "$said" ]; then printf '%s\n' "$said" | head -n 3 >&2; exit 1; fi
done 3>&1"#;

pub(super) fn measure(helper: &Helper, mounts: &[usize]) -> Result<Vec<CopyContent>, Error> {
    let output = helper.script("look at the data", MEASURE, &words(mounts))?;
    let contents: Vec<CopyContent> =
        output.lines().map(|line| helper.host.parse(line)).collect::<Result<_, _>>()?;
    match contents.len() == mounts.len() {
        true => Ok(contents),
        false => Err(helper.host.error("look at the data", "the answer is incomplete")),
    }
}

/// Checks that both hosts do not see the same folder of a file server. Emptying the one would empty the other.
pub(super) fn check_apart(from: &Helper, to: &Helper, copies: &[DataCopy]) -> Result<(), Error> {
    let all = numbers(copies);
    let doing = "check that the copy has a place of its own";
    to.script(doing, r#"for n; do if [ -d "$n" ]; then : >"$n/.overlay-move"; fi; done"#, &all)?;
    let seen =
        from.script(doing, r#"for n; do ls -a "$n" | grep -qx .overlay-move && echo "$n"; done; true"#, &all);
    to.script(doing, r#"for n; do if [ -d "$n" ]; then rm -f "$n/.overlay-move"; fi; done"#, &all)?;
    seen?.lines().find_map(|line| copies.get(line.parse::<usize>().ok()?)).map_or(Ok(()), |copy| {
        let cause =
            format!("{} is the same folder on {} and on {}", copy.title, from.host.name, to.host.name);
        Err(failure(
            cause,
            "declare it as a volume with the driver_opts of its file server, which needs no copy",
        ))
    })
}

pub(super) fn empty(helper: &Helper, mounts: &[usize]) -> Result<(), Error> {
    helper.script("empty the copy", EMPTY, &words(mounts)).map(drop)
}

/// `expected` is about how many bytes it has.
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
    let said = from.pipe(to, [SEND, RECEIVE], &numbers(copies), &mut |bytes| {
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
    let jobs = [(from, DIGEST), (to, DIGEST), (to, r#"sync --file-system "$@""#)];
    let digests =
        steps::try_map(&jobs, |(helper, script)| helper.script("verify the data", script, &numbers(copies)))?;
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

fn numbers(copies: &[DataCopy]) -> Vec<String> {
    (0..copies.len()).map(|number| number.to_string()).collect()
}

fn words(mounts: &[usize]) -> Vec<String> {
    mounts.iter().map(ToString::to_string).collect()
}
