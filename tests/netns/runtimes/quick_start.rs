//! A document whose commands a test runs as they are written.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{ExternalNetwork, Machine, binaries, eventually};

use crate::steps::TIMEOUT;

/// The page of the image "nginx".
pub(crate) const PAGE: &str = "Welcome to nginx!\n";

/// A question for the user's consent, and the answer that gives it.
pub(crate) const AGREE: (&str, &str) = ("[y/N] ", "y");

/// The prompt of the user's own machine.
const LAPTOP: &str = "laptop$ ";

/// A document, or a part of it.
pub(crate) struct QuickStart(String);

impl QuickStart {
    /// Reads a document, or the part of it below a heading.
    pub(crate) fn read(file: &str, heading: &str) -> Result<Self> {
        let text = std::fs::read_to_string(binaries::workspace().join(file))?;
        let start = text.find(heading).with_context(|| format!("{file} has no {heading}"))?;
        let part = &text[start + heading.len()..];
        let end = part.find("\n## ").filter(|_| !heading.is_empty()).unwrap_or(part.len());
        Ok(Self(part[..end].to_owned()))
    }

    /// The part before these words, and the part after them.
    pub(crate) fn split(&self, words: &str) -> Result<(Self, Self)> {
        let (before, after) = self.0.split_once(words).with_context(|| format!("no \"{words}\""))?;
        Ok((Self(before.to_owned()), Self(after.to_owned())))
    }

    /// The document without these words.
    #[cfg(feature = "runtimes")]
    pub(crate) fn without(&self, words: &str) -> Self {
        Self(self.0.replace(words, ""))
    }

    /// The commands after the laptop's prompt. The users and addresses of `servers` take the places of the document's, which
    /// are root and 192.0.2.1 onwards.
    pub(crate) fn laptop_commands(&self, servers: &[(&str, String)]) -> Vec<String> {
        let mut text = self.0.clone();
        for (number, (user, address)) in (1..).zip(servers) {
            text = text.replace(&format!("root@192.0.2.{number}"), &format!("{user}@{address}"));
            text = text.replace(&format!("192.0.2.{number}"), address);
        }
        text.lines().filter_map(|line| line.strip_prefix(LAPTOP)).map(str::to_owned).collect()
    }

    /// The commands after the machine's prompt, such as `n1#`.
    pub(crate) fn script_of(&self, machine: &Machine) -> String {
        let prompt = format!("{}# ", machine.name());
        Vec::from_iter(self.0.lines().filter_map(|line| line.strip_prefix(&prompt))).join("\n")
    }

    /// Runs only the laptop's commands, on the first machine, which may log in on all.
    #[cfg(feature = "runtimes")]
    pub(crate) fn run_as_laptop(&self, machines: &[Machine]) -> Result<String> {
        machines[0].let_log_in_on(machines)?;
        Self(format!("```console\nn1# {}\n```", self.laptop_commands(&[]).join("\nn1# "))).run(machines)
    }

    /// Saves each YAML block whose first line is its name in /root.
    pub(crate) fn save_files(&self, machine: &Machine) -> Result<()> {
        for block in self.blocks("yaml") {
            if let Some(name) = block.lines().next().and_then(|line| line.strip_prefix("# ")) {
                write(machine, &format!("/root/{name}"), block)?;
            }
        }
        Ok(())
    }

    /// The code blocks in this language.
    pub(crate) fn blocks(&self, language: &str) -> Vec<&str> {
        let start = format!("```{language}\n");
        self.0
            .split(&start)
            .skip(1)
            .filter_map(|rest| rest.split_once("```").map(|(block, _)| block))
            .collect()
    }

    /// Runs all commands as a user does: those in `sh` blocks on each machine, and those after a prompt like `n1#` on the
    /// machine with this number. The machines' addresses and the token take the places of those in the document. Returns
    /// what the commands have printed.
    #[cfg(feature = "runtimes")]
    pub(crate) fn run(&self, machines: &[Machine]) -> Result<String> {
        let (mut printed, mut token, mut commands) = (String::new(), String::new(), 0);
        let blocks = self.0.split("```").skip(1).step_by(2);
        for (language, block) in blocks.filter_map(|block| block.split_once('\n')) {
            let lines = block.replace("\\\n", "");
            for line in lines.lines() {
                let (chosen, command) = match (language, line.split_once("# ")) {
                    ("sh", _) => (machines, line),
                    ("console", Some((host, command))) if host.len() == 2 && host.starts_with('n') => {
                        let number: usize = host[1..].parse()?;
                        (&machines[number - 1..number], command)
                    }
                    _ => continue,
                };
                let command = command.replace("192.0.2.1", machines[0].address()).replace("OVL1-…", &token);
                commands += 1;
                for machine in chosen {
                    // People do not type as fast as a test does.
                    let is_question =
                        [" run --rm ", " ping ", "curl ", "nomad "].iter().any(|part| command.contains(part));
                    let timeout = if is_question { TIMEOUT } else { std::time::Duration::ZERO };
                    let output =
                        eventually(&command, timeout, || machine.run(&format!("cd /root; {command}")))?;
                    if let Some(start) = output.find("OVL1-") {
                        token = output[start..].split_whitespace().next().unwrap_or_default().to_owned();
                    }
                    printed.push_str(&output);
                }
                if let Some(name) = command.strip_prefix("overlayctl network create ") {
                    let name = name.split(' ').next().unwrap_or_default();
                    wait_for_network(machines, name)?;
                }
            }
        }
        ensure!(commands > 0, "the document has no commands");
        Ok(printed)
    }
}

/// Waits until containers on all machines can join the network.
pub(crate) fn wait_for_network(machines: &[Machine], name: &str) -> Result<()> {
    machines.iter().try_for_each(|machine| {
        let line =
            format!("overlayctl network inspect {name}; ! type docker || docker network inspect {name}");
        eventually(&format!("{} has the network", machine.name()), TIMEOUT, || machine.run(&line)).map(drop)
    })
}

/// Writes a file on a machine.
pub(crate) fn write(machine: &Machine, path: &str, text: &str) -> Result<()> {
    machine.run(&format!("cat >{path} <<'END'\n{text}\nEND")).map(drop)
}

/// A client outside gets the page from port 8080 of the host.
pub(crate) fn expect_page(external: &ExternalNetwork, host: &Machine) -> Result<()> {
    expect_page_on(external, host, 8080)
}

/// The same for any port.
pub(crate) fn expect_page_on(external: &ExternalNetwork, host: &Machine, port: u16) -> Result<()> {
    let url = format!("http://{}:{port}/", host.address());
    eventually(&format!("{url} shows the page"), TIMEOUT, || {
        let page = external.client().output(Command::new("curl").args(["-sf", "-m", "5", &url]))?;
        ensure!(page == PAGE, "{page}");
        Ok(())
    })
}
