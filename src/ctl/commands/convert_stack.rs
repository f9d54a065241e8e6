//! `overlayctl convert-stack`

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use overlay_api::model::Name;
use overlay_api::text;
use overlay_core::services::yaml::MAX_FILE_BYTES;
use overlay_deploy::stack::{self, Deployment, Files, MAX_FILES};

use crate::error::Error;
use crate::files;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ConvertStackArgs {
    /// Stack file, or "-" for the standard input; several are merged as by "docker stack deploy"
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Name that the stack had in Swarm; its services, networks and volumes are named after it [default: the file's "name",
    /// or else its directory]
    #[arg(long, value_name = "STACK")]
    name: Option<Name>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl convert-stack --name shop stack.yml > compose.yaml
  overlayctl convert-stack --name shop stack.yml production.yml > compose.yaml";

pub(crate) fn run(
    args: &ConvertStackArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    // One file too many is enough for the refusal.
    let contents = args.files.iter().take(MAX_FILES + 1).map(|file| files::read(file, MAX_FILE_BYTES));
    let contents = contents.collect::<Result<Vec<_>, _>>()?;
    let first = args.files.first().map_or(Path::new(""), PathBuf::as_path);
    let folder = folder(first).unwrap_or_default();
    let variables = std::env::vars_os();
    let deployment = Deployment {
        name: args.name.clone(),
        folder: folder.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        environment: variables
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .collect(),
    };
    let stack = Files {
        contents: &contents.iter().map(Vec::as_slice).collect::<Vec<_>>(),
        stem: first
            .file_stem()
            .and_then(|stem| stem.to_str())
            .filter(|_| first.is_file())
            .unwrap_or_default(),
        read: &|file| {
            files::read(&Some(folder.join(file)).filter(|file| file.is_file())?, MAX_FILE_BYTES).ok()
        },
    };
    let converted = stack::convert_files(stack, &deployment).map_err(|cause| {
        let named = cause.file().map_or(&args.files[..], |index| &args.files[index..=index]);
        let names: Vec<String> = named.iter().map(|file| files::name(file)).collect();
        Error::InvalidStack { file: text::list(&names, MAX_FILES), cause }
    })?;
    out.write_all(converted.to_string().as_bytes())?;
    if args.name.is_none() {
        let name = &converted.name;
        writeln!(
            progress,
            "warning: the stack is named {name}; if it had another name in Swarm, give --name"
        )?;
    }
    if folder.join(".env").is_file() {
        writeln!(
            progress,
            "warning: Compose takes variables from .env; Swarm did not, nor does this command"
        )?;
    }
    if !converted.remarks.is_empty() {
        writeln!(
            progress,
            "warning: some settings work differently now; the comments at the top explain them"
        )?;
    }
    Ok(())
}

/// The folder that a file is in. That of the standard input, or of another pipe, is the current one.
fn folder(file: &Path) -> Option<PathBuf> {
    if files::is_stdin(file) || !file.is_file() {
        return std::env::current_dir().ok();
    }
    std::path::absolute(file).ok()?.parent()?.canonicalize().ok()
}
