//! Commands that ask their user.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::Machine;

/// A command that waits for an answer which the test does not have ends after so many seconds.
const TIMEOUT: &str = "900";

/// Runs its arguments on a new terminal, and connects that to the standard input and output.
const ON_TERMINAL: &str = "import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) != 0)";

impl Machine {
    /// Runs a shell command on a terminal. Each time that it prints one of the questions, the user types the answer. Returns
    /// all that the terminal has shown.
    ///
    /// # Errors
    /// The command fails. The error contains what the terminal has shown.
    pub fn converse(&self, line: &str, answers: &[(&str, &str)]) -> Result<String> {
        let inner = self.command(line)?;
        let mut command = Command::new("timeout");
        command.args([TIMEOUT, "python3", "-c", ON_TERMINAL]).arg(inner.get_program()).args(inner.get_args());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut keyboard = process.stdin.take().context("there is no input")?;
        let mut screen = process.stdout.take().context("there is no output")?;

        let mut shown = Vec::new();
        let mut answered = 0;
        let mut buffer = [0; 4096];
        while let length @ 1.. = screen.read(&mut buffer)? {
            shown.extend(&buffer[..length]);
            let new = String::from_utf8_lossy(&shown[answered..]);
            if let Some((_, answer)) = answers.iter().find(|(question, _)| new.contains(question)) {
                writeln!(keyboard, "{answer}")?;
                answered = shown.len();
            }
        }
        let shown = String::from_utf8_lossy(&shown).replace("\r\n", "\n");
        ensure!(process.wait()?.success(), "`{line}` has failed on {}:\n{shown}", self.name);
        Ok(shown)
    }
}
