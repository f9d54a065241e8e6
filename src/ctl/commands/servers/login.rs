//! Runs scripts on one server as root. A password goes only to the standard input of `sudo`.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use overlay_deploy::servers::{STEPS_SCRIPT, SURVEY_SCRIPT, Server, Step, Survey, route_source};
use parking_lot::Mutex;

use crate::client::Client;
use crate::error::{Error, failure};
use crate::files;
use crate::output::printable;
use crate::shell::process::Feed;
use crate::shell::{Job, RunError, Shell};
use crate::ssh::{Destination, Session};
use crate::steps::{self, Reporter};

/// `sudo` drops the variable, and runs as another user.
const INTRODUCTION: &str = r#"echo "user $(id -un)"; echo "connection $SSH_CONNECTION""#;

const PASSWORD_ATTEMPTS: usize = 3;

/// Held while the user is asked for a password.
static PROMPT: Mutex<()> = Mutex::new(());

/// How the login's user becomes root. `-k` makes `sudo` ignore an earlier password, so it reads one exactly when it gets one.
enum Root {
    Already,
    Sudo,
    SudoWith { password: String },
}

/// A login on a server, or this machine.
pub(super) struct Login {
    /// The destination, and the options of `ssh` with which it works.
    way: Option<(Destination, Vec<String>)>,
    session: Mutex<Option<Arc<Session>>>,
    introduction: String,
    root: Root,
}

impl Login {
    /// Logs in. `ssh` and `sudo` may ask the user.
    pub(super) fn open(destination: &Destination, options: &[String]) -> Result<Self, Error> {
        Self::start(Some((destination.clone(), options.to_vec())), None)
    }

    /// The host of this agent.
    pub(super) fn beside(agent: &Client) -> Result<Self, Error> {
        let session = agent.session();
        Self::start(session.as_ref().map(|it| (it.destination().clone(), Vec::new())), session)
    }

    fn start(way: Option<(Destination, Vec<String>)>, session: Option<Arc<Session>>) -> Result<Self, Error> {
        let mut login =
            Self { way, session: Mutex::new(session), introduction: String::new(), root: Root::Already };
        let answer = login.run(&["sh", "-c", INTRODUCTION], &mut |_| Ok(()))?;
        login.introduction = answer
            .map_err(|cause| login.error(format!("cannot run sh: {cause}"), "give the user a shell"))?;
        if login.user() != "root" {
            login.find_sudo()?;
        }
        Ok(login)
    }

    fn user(&self) -> &str {
        self.introduction.lines().find_map(|line| line.strip_prefix("user ")).unwrap_or_default()
    }

    fn find_sudo(&mut self) -> Result<(), Error> {
        let user = self.user().to_owned();
        let host = self.destination().map_or("this machine".to_owned(), |it| it.host.clone());
        self.root = Root::Sudo;
        let mut attempts = 0..PASSWORD_ATTEMPTS;
        let _prompt = PROMPT.lock();
        while let Err(cause) = self.run(&["sh", "-c", "true"], &mut |_| Ok(()))? {
            let cause = cause.to_string();
            let wants_password =
                ["password", "authentication"].iter().any(|it| cause.to_lowercase().contains(it));
            let password =
                (wants_password && io::stdin().is_terminal() && attempts.next().is_some()).then(|| {
                    rpassword::prompt_password(printable(&format!("[sudo] password for {user} on {host}: ")))
                });
            let Some(Ok(password)) = password else {
                let hint = format!("let {user} use sudo, or log in as root; a password needs a terminal");
                return Err(
                    self.error(format!("{user} cannot become root: {}", cause.replace('\n', "; ")), hint)
                );
            };
            self.root = Root::SudoWith { password };
        }
        Ok(())
    }

    pub(super) fn destination(&self) -> Option<&Destination> {
        self.way.as_ref().map(|(destination, _)| destination)
    }

    /// Ends the login until it is needed again.
    pub(super) fn rest(&self) {
        self.session.lock().take();
    }

    /// The server's agent, as the login's user.
    pub(super) fn agent(&self) -> Result<Client, Error> {
        Ok(self.session()?.map_or_else(Client::default, Client::over))
    }

    /// Reads the server. `is_named` adds the questions that only a new node must answer.
    pub(super) fn survey(&self, is_named: bool) -> Result<Server, Error> {
        let words =
            ["sh", "-c", SURVEY_SCRIPT, "survey.sh", self.user(), if is_named { "named" } else { "" }];
        let answer = self.run(&words, &mut |_| Ok(()))?;
        let answer = answer
            .map_err(|cause| self.error(format!("cannot be checked: {cause}"), "run the command again"))?;
        let survey = Survey::parse(&format!("{}{answer}", self.introduction))
            .map_err(|it| self.error(it.cause, it.hint))?;
        let reached_at = self.session()?.filter(|_| is_named).map(|it| it.addresses()).unwrap_or_default();
        Ok(Server { login: self.destination().cloned(), reached_at, source: None, survey })
    }

    /// The source address of the server's route to `peer`, if it has one.
    pub(super) fn source_towards(&self, peer: IpAddr) -> Result<Option<IpAddr>, Error> {
        let words =
            ["sh", "-c", r#"PATH=$PATH:/usr/sbin:/sbin ip -o route get "$1""#, "sh", &peer.to_string()];
        Ok(self.run(&words, &mut |_| Ok(()))?.ok().as_deref().and_then(route_source))
    }

    /// Makes one change, and tells the user of it.
    pub(super) fn apply(&self, hostname: &str, step: &Step, reporter: &Reporter) -> Result<(), Error> {
        let _awaited = steps::awaiting(hostname);
        reporter.say(hostname, step.to_string());
        let upload = if let Step::InstallAgent(package) = step { Some(package.file.as_path()) } else { None };
        self.step(&step.words(), upload)?.map_err(|error| {
            let cause = match &error {
                RunError::Failed { output, .. } if !output.trim().is_empty() => output.trim().to_owned(),
                _ => error.to_string(),
            };
            let log = if upload.is_some() { self.agent_log() } else { String::new() };
            failure(
                format!("{hostname}: cannot {step}:\n{cause}{log}"),
                "fix that, and run the command again",
            )
        })?;
        let mut session = self.session.lock();
        if let (Step::GrantAccess { .. }, Some(old)) = (step, &*session) {
            *session = Some(Arc::new(old.renew().map_err(|failure| failure.at(old.destination()))?));
        }
        Ok(())
    }

    /// Further lines for an error, with the agent's last messages. There are none if it runs.
    pub(super) fn agent_log(&self) -> String {
        match self.step(&["agent_log".into()], None) {
            Ok(Ok(log)) if !log.trim().is_empty() => {
                format!("\nthe agent's log ends with:\n  {}", log.trim().replace('\n', "\n  "))
            }
            _ => String::new(),
        }
    }

    /// Runs a function of the script of steps. The inner error has its last words.
    pub(super) fn step(
        &self,
        arguments: &[String],
        upload: Option<&Path>,
    ) -> Result<Result<String, RunError>, Error> {
        let open = |path: &Path| {
            let opened = File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
            opened.map_err(|error| files::read_error(path, error))
        };
        let (bytes, mut file) = upload.map(open).transpose()?.unzip();
        let bytes = bytes.unwrap_or(0).to_string();
        let words = ["sh", "-c", STEPS_SCRIPT, "steps.sh", &bytes];
        let words = Vec::from_iter(words.into_iter().chain(arguments.iter().map(String::as_str)));
        self.run(&words, &mut |input| file.as_mut().map_or(Ok(0), |file| io::copy(file, input)).map(drop))
    }

    /// Runs a program as root. The outer error is one of SSH, and says nothing about the server.
    fn run(&self, words: &[&str], feed: Feed<'_>) -> Result<Result<String, RunError>, Error> {
        let sudo: &[&str] = match self.root {
            Root::Already => &[],
            Root::Sudo => &["env", "LC_ALL=C", "sudo", "-k", "-n"],
            Root::SudoWith { .. } => &["env", "LC_ALL=C", "sudo", "-k", "-S", "-p", ""],
        };
        let mut feed = |input: &mut dyn Write| {
            if let Root::SudoWith { password } = &self.root {
                writeln!(input, "{password}")?;
            }
            feed(input)
        };
        let session = self.session()?;
        let answer = Shell::of(session.as_ref()).capture(&Job::default(), &[sudo, words].concat(), &mut feed);
        session.filter(|_| answer.is_err()).and_then(|session| session.loss()).map_or(Ok(answer), Err)
    }

    fn session(&self) -> Result<Option<Arc<Session>>, Error> {
        let mut session = self.session.lock();
        if let (None, Some((destination, options))) = (&*session, &self.way) {
            *session = Some(Arc::new(Session::open(destination, options)?));
        }
        Ok(session.clone())
    }

    fn error(&self, cause: impl Into<String>, hint: impl Into<String>) -> Error {
        let error = failure(cause, hint);
        match self.destination() {
            Some(destination) => Error::OnHost { destination: destination.clone(), error: Box::new(error) },
            None => error,
        }
    }
}
