//! Finds the user's Compose files, and has Compose read them.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use clap::Args;
use overlay_core::services::yaml::MAX_FILE_BYTES;
use overlay_deploy::compose::{ComposeError, Dependencies, KnownFile, Outline, Project, resolve};
use overlay_deploy::policy_files::{self, Surroundings};
use overlay_deploy::quoted;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::hosts::DOCKER;
use crate::error::{Error, failure};
use crate::files;
use crate::output::warn;
use crate::shell::process::{capture, capture_both, pass_through};

/// The files that Compose looks for, in its order.
const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The option of `config` that leaves paths as they are written.
const UNRESOLVED: &str = "--no-path-resolution";

/// The options that Compose has for the same purpose.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Compose file, or "-" for standard input; may be repeated [default: as Compose finds it]
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the project; with it, only "up", "run", "pull", "build" and "move" need a file
    #[arg(short, long, value_name = "NAME", value_parser = project_name)]
    pub(super) project_name: Option<String>,
    /// Directory from which relative paths start [default: that of the first file]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// File with variables, in place of .env; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Profile whose services also run; may be repeated
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
}

pub(super) fn project_name(text: &str) -> Result<String, String> {
    let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    match text.starts_with(is_allowed) && text.chars().all(|it| is_allowed(it) || "-_".contains(it)) {
        true => Ok(text.to_owned()),
        false => Err(crate::parse::with_hint(
            "Compose takes no such name",
            r#"use small letters, digits, "-" and "_""#,
        )),
    }
}

impl SourceArgs {
    /// Gives the `compose` commands of a hint these options. Without them, they would act on another file or project.
    fn repeated_in(&self, hint: &str) -> String {
        let options = (self.files.iter().map(|it| option("file", it)))
            .chain(self.project_name.iter().map(|it| option("project-name", it)))
            .chain(self.project_directory.iter().map(|it| option("project-directory", it)))
            .chain(self.env_file.iter().map(|it| option("env-file", it)))
            .chain(self.profile.iter().map(|it| option("profile", it)));
        let options = String::from_iter(options.map(|it| quoted(&it.to_string_lossy()) + " "));
        ["up", "move", "down"].iter().fold(hint.to_owned(), |hint, verb| {
            hint.replace(
                &format!("`overlayctl compose {verb}"),
                &format!("`overlayctl compose {options}{verb}"),
            )
        })
    }

    /// Adds the options that follow the subcommand.
    pub(super) fn merge(&mut self, later: Self) {
        self.files.extend(later.files);
        self.env_file.extend(later.env_file);
        self.profile.extend(later.profile);
        self.project_name = later.project_name.or(self.project_name.take());
        self.project_directory = later.project_directory.or(self.project_directory.take());
    }

    pub(super) fn project_name(&self) -> Result<String, Error> {
        if let Some(name) = &self.project_name {
            return Ok(name.clone());
        }
        Ok(Source::find(self)?.outline()?.name)
    }

    /// The project's name, and what is known of its file. With `--project-name`, a file that cannot be read is only warned of.
    pub(super) fn project_and_file(&self, progress: &mut dyn Write) -> Result<(String, KnownFile), Error> {
        let Some(name) = &self.project_name else {
            let outline = Source::find(self)?.outline()?;
            return Ok((outline.name.clone(), KnownFile::Read(outline)));
        };
        let file = match self.source_if_any().and_then(|source| source.map(|it| it.outline()).transpose()) {
            Ok(outline) => outline.map_or(KnownFile::Missing, KnownFile::Read),
            Err(error) => {
                warn(&[error.to_string()], progress)?;
                KnownFile::Unreadable
            }
        };
        Ok((name.clone(), file))
    }

    /// The project's name, and the dependencies of the file's active services and of the `named` ones, if there is a file.
    pub(super) fn project_and_dependencies(
        &self,
        named: &[String],
        progress: &mut dyn Write,
    ) -> Result<(String, Option<Dependencies>), Error> {
        let Some(name) = &self.project_name else {
            let ([config, _], _) = Source::find(self)?.config_for(named)?;
            return Ok((outline(&config)?.name, Some(Dependencies::read(&config))));
        };
        let config =
            self.source_if_any().and_then(|source| source.map(|it| it.config_for(named)).transpose());
        let config = config.or_else(|error| warn(&[error.to_string()], progress).map(|()| None))?;
        Ok((name.clone(), config.map(|([config, _], _)| Dependencies::read(&config))))
    }

    /// Whether a file that is found may be another project's, because the user has named only the project.
    pub(super) fn is_file_a_guess(&self) -> bool {
        self.project_name.is_some() && self.files.is_empty()
    }

    fn source_if_any(&self) -> Result<Option<Source<'_>>, Error> {
        if self.files.iter().any(|file| files::is_stdin(file)) && io::stdin().is_terminal() {
            return Err(failure("the file is not read from a terminal", "pipe it into the command"));
        }
        Ok(Some(Source::find(self)?).filter(|source| !source.files.is_empty()))
    }
}

/// The user's files.
pub(super) struct Source<'a> {
    args: &'a SourceArgs,
    /// What messages call each file, and its content.
    files: Vec<(String, Vec<u8>)>,
    /// The content of the file `-`.
    input: Vec<u8>,
    folder: PathBuf,
    /// For an earlier release, the variables of its secrets and configs. The user's files of variables then do not count.
    variables: Option<BTreeMap<String, String>>,
    /// The options of `up` that a hint repeats, each after a space.
    pub(super) up_flags: String,
}

impl<'a> Source<'a> {
    /// Finds the files as Compose does, only to learn their directory, size and names.
    pub(super) fn find(args: &'a SourceArgs) -> Result<Self, Error> {
        let paths = match env::var_os("COMPOSE_FILE").filter(|list| !list.is_empty()) {
            _ if !args.files.is_empty() => args.files.clone(),
            Some(list) => env::split_paths(&list).collect(),
            None => default_files(args.project_directory.as_deref().unwrap_or(Path::new("."))),
        };
        let parent = paths.first().filter(|path| !files::is_stdin(path)).and_then(|path| path.parent());
        let folder = args.project_directory.as_deref().or(parent).unwrap_or(Path::new("."));
        let mut source = Self::new(args, absolute(folder), None);
        for path in &paths {
            let name = files::name(path);
            let content = files::read(path, MAX_FILE_BYTES)?;
            if content.len() > MAX_FILE_BYTES {
                let cause = format!("{name} has more than {} MiB", MAX_FILE_BYTES >> 20);
                return Err(failure(cause, "check that it is a Compose file"));
            }
            if files::is_stdin(path) {
                source.input.clone_from(&content);
            }
            source.files.push((name, content));
        }
        Ok(source)
    }

    /// Stands for the files of an earlier release, and reads none.
    pub(super) fn of_release(args: &'a SourceArgs, variables: BTreeMap<String, String>) -> Self {
        Self::new(args, PathBuf::from("/"), Some(variables))
    }

    const fn new(args: &'a SourceArgs, folder: PathBuf, variables: Option<BTreeMap<String, String>>) -> Self {
        Self { args, files: Vec::new(), input: Vec::new(), folder, variables, up_flags: String::new() }
    }

    /// Reads the services of the active profiles, and the `named` ones with their dependencies. Passes on what Compose warns of,
    /// such as a variable that is not set.
    pub(super) fn read_for(&self, named: &[String], progress: &mut dyn Write) -> Result<Project, Error> {
        warn(&self.check_policies(named)?, progress)?;
        let ([config, log], services) = self.config_for(named)?;
        warn(&Vec::from_iter(BTreeSet::from_iter(log.lines().map(message))), progress)?;
        let unresolved = self.config_of_all_profiles(&["--format=json", UNRESOLVED]).or_else(|error| {
            let warning =
                format!("what inactive profiles write to is unknown, and does not count as data: {error}");
            warn(&[warning], progress)?;
            // Without it, only the paths in the project's directory count as the project's.
            let [of_active, _] = self.config(&[UNRESOLVED], &services).unwrap_or_default();
            Ok::<_, Error>(of_active)
        })?;
        let mut project =
            Project::read(&config, &unresolved, &self.folder).map_err(|error| self.blame(&error))?;
        warn(&project.warnings, progress)?;
        project.variables = secret_variables(self, &project)?;
        Ok(project)
    }

    /// Checks what Compose's output does not show, and returns warnings.
    fn check_policies(&self, named: &[String]) -> Result<Vec<String>, Error> {
        let surroundings = Surroundings {
            folder: &self.folder,
            read: &|path| path.is_file().then(|| files::read(path, MAX_FILE_BYTES).ok()).flatten(),
            environment: &|| self.environment(),
            config: &|| serde_json::from_str(&self.config_for(named).ok()?.0[0]).ok(),
        };
        policy_files::check_project(&self.files, surroundings).map_err(Error::Step)
    }

    /// The variables that Compose replaces. An older Compose does not tell them.
    fn environment(&self) -> Option<BTreeMap<String, String>> {
        let [listed, _] = self.run(self.compose().ok()?.args(["config", "--environment"])).ok()?;
        let pairs = listed.lines().filter_map(|line| line.split_once('='));
        Some(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns Compose's output for all profiles. Policies may name services and networks that only an inactive profile has, and those
    /// services may write data.
    fn config_of_all_profiles(&self, options: &[&str]) -> Result<String, Error> {
        self.run(self.compose()?.args(["--profile=*", "config"]).args(options)).map(|[output, _]| output)
    }

    fn outline(&self) -> Result<Outline, Error> {
        outline(&self.config(&[], &[])?[0])
    }

    /// The names of the services of all profiles.
    pub(super) fn all_services(&self) -> Result<String, Error> {
        self.config_of_all_profiles(&["--services"])
    }

    /// Builds images with the Docker that `at` gives to a command. `file` is one of ours in place of the user's. Compose shows
    /// its own progress.
    pub(super) fn build(
        &self,
        project: &str,
        file: Option<&str>,
        services: &[&str],
        options: &[String],
        at: impl FnOnce(&mut Command) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut command = if file.is_some() { self.for_rendered(project)? } else { self.compose()? };
        at(command.arg("build").args(options).arg("--").args(services))?;
        let mut feed = |input: &mut dyn Write| input.write_all(file.map_or(&self.input, str::as_bytes));
        pass_through(&mut command, &mut feed).map_err(|cause| {
            failure(
                format!("the build has failed: {cause}"),
                "nothing has changed in the cluster; see Compose's output above",
            )
        })
    }

    /// Names the file that has the setting of an error.
    pub(super) fn blame(&self, error: &ComposeError) -> Error {
        let file = self.files.iter().max_by_key(|(_, content)| error.depth_in(content));
        let line = file.and_then(|(_, content)| error.line_in(content));
        let line = line.map(|line| format!(" line {line}:")).unwrap_or_default();
        let up = "`overlayctl compose up";
        failure(
            format!("{}:{line} {error}", file.map_or("the Compose file", |(name, _)| name)),
            self.args.repeated_in(&error.hint().replace(up, &format!("{up}{}", self.up_flags))),
        )
    }

    /// Returns a Compose command that reads a rendered file from its standard input. It still finds the variables of the user's
    /// secrets.
    pub(super) fn for_rendered(&self, project: &str) -> Result<Command, Error> {
        self.for_rendered_at(project, Path::new("-"))
    }

    /// Returns a Compose command that reads the rendered file at a path.
    pub(super) fn for_rendered_at(&self, project: &str, file: &Path) -> Result<Command, Error> {
        let mut command = program()?;
        command.arg("--ansi=never").arg(option("file", file)).arg(option("project-name", project));
        command.arg(option("project-directory", &self.folder));
        match &self.variables {
            Some(variables) => command.arg("--env-file=/dev/null").envs(variables),
            None => command.args(self.args.env_file.iter().map(|file| option("env-file", file))),
        };
        // The file has one service, so Compose takes all others for orphans.
        command.env("COMPOSE_IGNORE_ORPHANS", "true").env("COMPOSE_REMOVE_ORPHANS", "false");
        command.env("DOCKER_DEFAULT_PLATFORM", "");
        Ok(command)
    }

    /// Compose's output for the active services and the `named` ones, and the services that Compose must be asked for to that
    /// end. An option `--profile` would override the user's `COMPOSE_PROFILES`, and add the profile's other services.
    fn config_for(&self, named: &[String]) -> Result<([String; 2], Vec<String>), Error> {
        let output = self.config(&[], &[])?;
        let mut services = Vec::from_iter(Dependencies::read(&output[0]).services().cloned());
        let mut inactive = Vec::from_iter(named.iter().filter(|name| !services.contains(name)).cloned());
        if !inactive.is_empty() {
            // The caller has the better error for a name that no profile has.
            let all = self.all_services()?;
            inactive.retain(|name| all.lines().any(|line| line == name));
        }
        if inactive.is_empty() {
            return Ok((output, Vec::new()));
        }
        services.append(&mut inactive);
        Ok((self.config(&[], &services)?, services))
    }

    fn config(&self, options: &[&str], services: &[String]) -> Result<[String; 2], Error> {
        let output = self
            .run(self.compose()?.args(["config", "--format=json"]).args(options).arg("--").args(services))?;
        match serde_json::from_str::<IgnoredAny>(&output[0]) {
            Ok(_) => Ok(output),
            Err(error) => Err(failure(
                format!("Compose has printed no JSON: {error}"),
                "check what `docker compose config --format json` prints",
            )),
        }
    }

    fn run(&self, command: &mut Command) -> Result<[String; 2], Error> {
        capture_both(command, &mut |input| input.write_all(&self.input)).map_err(|cause| {
            let hint = match self.files.is_empty() {
                true => "run this in the project's directory, or name the file with --file",
                false => "`docker compose config` shows the same error",
            };
            failure(format!("Compose cannot read the project: {cause}"), hint)
        })
    }

    fn compose(&self) -> Result<Command, Error> {
        let mut command = program()?;
        let args = self.args;
        let stdin = Path::new("-");
        command.args(
            args.files.iter().map(|file| option("file", if files::is_stdin(file) { stdin } else { file })),
        );
        command.args(args.project_name.iter().map(|name| option("project-name", name)));
        command.args(args.project_directory.iter().map(|folder| option("project-directory", folder)));
        command.args(args.env_file.iter().map(|file| option("env-file", file)));
        command.args(args.profile.iter().map(|profile| option("profile", profile)));
        Ok(command)
    }
}

fn outline(config: &str) -> Result<Outline, Error> {
    Outline::read(config)
        .ok_or_else(|| failure("Compose has not told the project's name", "give it with --project-name"))
}

/// The text in a line of Compose's log, as in `time="…" level=warning msg="…"`.
pub(super) fn message(line: &str) -> String {
    let text = line.split_once(" msg=").and_then(|(_, text)| serde_json::from_str(text).ok());
    text.unwrap_or_else(|| line.to_owned())
}

fn option(name: &str, value: impl AsRef<std::ffi::OsStr>) -> OsString {
    let mut word = OsString::from(format!("--{name}="));
    word.push(value);
    word
}

/// Compose as a plugin of Docker, or as a program of its own.
fn program() -> Result<Command, Error> {
    const FORMS: [(&str, &[&str]); 2] = [(DOCKER, &["compose"]), ("docker-compose", &[])];
    static FOUND: LazyLock<Option<(&str, &[&str])>> = LazyLock::new(|| {
        FORMS.into_iter().find(|(program, words)| {
            let version =
                capture(Command::new(program).args(*words).args(["version", "--short"]), &mut |_| Ok(()));
            version.is_ok_and(|version| !version.starts_with("1."))
        })
    });
    let (program, words) = FOUND.ok_or_else(|| {
        failure(
            "this machine has no Docker Compose 2 or newer",
            "install Docker's command line and its plugin for Compose",
        )
    })?;
    let mut command = Command::new(program);
    command.args(words);
    Ok(command)
}

/// The first default file in a directory or above it, and the file that overrides it.
fn default_files(start: &Path) -> Vec<PathBuf> {
    let absolute = absolute(start);
    let above = absolute.ancestors().skip(1);
    let start = start.strip_prefix(".").unwrap_or(start);
    let mut candidates =
        std::iter::once(start).chain(above).flat_map(|it| DEFAULT_FILES.map(|file| it.join(file)));
    let Some(file) = candidates.find(|path| path.exists()) else { return Vec::new() };
    let overrides = DEFAULT_FILES.map(|name| file.with_file_name(name.replace(".y", ".override.y")));
    std::iter::once(file).chain(overrides.into_iter().find(|path| path.exists())).collect()
}

/// Makes a path absolute as Compose does: it starts from the shell's name of the current directory, and follows no links.
fn absolute(path: &Path) -> PathBuf {
    let current = env::current_dir().unwrap_or_default();
    let of_shell =
        env::var_os("PWD").map(PathBuf::from).filter(|it| it.canonicalize().is_ok_and(|it| it == current));
    resolve(Path::new(""), &of_shell.unwrap_or(current).join(path))
}

/// Lets Compose put the variables of configs and secrets into a file, since only it knows all places where they may be set. Returns
/// those that are set.
fn secret_variables(source: &Source<'_>, project: &Project) -> Result<BTreeMap<String, String>, Error> {
    let mut names = project.secret_variables();
    names.retain(|name| {
        !name.starts_with(|it: char| it.is_ascii_digit())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
    });
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let labels = BTreeMap::from_iter(names.iter().map(|name| (*name, format!("${{{name}+=}}${{{name}-}}"))));
    let file = json!({"services": {"all": {"image": "none", "labels": labels}}}).to_string();
    let mut command = source.for_rendered(&project.name)?;
    let output =
        capture(command.args(["config", "--format=json"]), &mut |input| input.write_all(file.as_bytes()))
            .map_err(|cause| {
                failure(
                    format!("Compose cannot read the variables of the secrets: {cause}"),
                    "check the file .env",
                )
            })?;
    // Compose prints a file that it could read again.
    let document: Value = serde_json::from_str(&output.replace("$$", "$")).map_err(|error| {
        failure(
            format!("Compose has printed no JSON for the variables of the secrets: {error}"),
            "check that `docker compose config --format json` works",
        )
    })?;
    let value = |name: &str| document["services"]["all"]["labels"][name].as_str()?.strip_prefix('=');
    Ok(names.into_iter().filter_map(|name| Some((name.to_owned(), value(name)?.to_owned()))).collect())
}
