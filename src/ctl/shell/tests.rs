//! Runs real programs of this machine.

use std::path::Path;

use super::*;

/// Runs a function of a script in a directory, which is also its home. Like a helper container, it has no temporary directory.
pub(crate) fn run_script_in(
    directory: &Path,
    script: &str,
    arguments: &[&str],
    input: &[u8],
) -> Result<String, RunError> {
    let words = script_words(script, arguments);
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).current_dir(directory).env("HOME", directory).env("LC_ALL", "C");
    process::capture(command.env("TMPDIR", "/nonexistent"), &mut |stdin| stdin.write_all(input))
}

#[test]
fn a_missing_program_differs_from_one_that_fails() {
    let runners: [fn(&[&str]) -> _; 3] = [
        |words| process::ask(Command::new(words[0]).args(&words[1..])),
        |words| process::capture(Command::new(words[0]).args(&words[1..]), &mut |_| Ok(())),
        |words| Shell::of(None).capture(&Job::default(), words, &mut |_| Ok(())),
    ];
    for run in runners {
        let missing = run(&["/nonexistent"]);
        assert!(matches!(missing, Err(RunError::NotStarted(it)) if it.kind() == io::ErrorKind::NotFound));
        let Err(RunError::Failed { code, output, cause }) =
            run(&script_words("echo a; echo b >&2; exit 3", &[]))
        else {
            panic!("it has not failed");
        };
        assert_eq!((code, &*output, &*cause), (Some(3), "a\n", "b"));
    }
}

#[test]
fn an_upload_ends_when_the_program_reads_no_more() {
    let words = script_words("head -c 1000000 >/dev/null; echo full >&2; exit 1", &[]);
    let mut endless = |input: &mut dyn Write| io::copy(&mut io::repeat(0), input).map(drop);
    assert_eq!(
        Shell::of(None).capture(&Job::default(), &words, &mut endless).unwrap_err().to_string(),
        "full"
    );
}

#[test]
fn a_program_ends_when_its_output_is_read_no_more() {
    let words = ["cat", "/dev/zero"];
    Shell::of(None).converse(&Job::default(), &words, |mut socket| socket.read_exact(&mut [0])).unwrap_err();
    let error = Shell::of(None).capture(&Job::default(), &words, &mut |_| Ok(())).unwrap_err();
    assert!(error.to_string().contains("its output is too long"), "{error}");
}
