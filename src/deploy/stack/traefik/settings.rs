//! The settings that Traefik gets as flags or as environment variables.

use std::collections::BTreeSet;

use super::{Provider, Proxies};
use crate::stack::command::Words;
use crate::stack::conversion::Conversion;
use crate::stack::{pairs, variables};
use overlay_core::services::yaml::{Map, Value};

pub(super) const ENDPOINT: &str = "unix:///run/overlay-docker/docker.sock";

/// The option that makes Traefik route to containers without the label `traefik.enable`. It is on by default.
const EXPOSED: &str = "exposedbydefault";

/// How the names of settings are spelled in one of the places from which Traefik reads them.
struct Spelling {
    prefix: &'static str,
    separator: &'static str,
    case: fn(&str) -> String,
}

const FLAGS: Spelling = Spelling { prefix: "--", separator: ".", case: str::to_ascii_lowercase };
const ENVIRONMENT: Spelling = Spelling { prefix: "TRAEFIK_", separator: "_", case: str::to_ascii_uppercase };

/// The providers by their settings' prefix: of Traefik 3 for Swarm, and of Traefik 2 and 1 with their `swarmMode`.
const SWARM: &str = "providers.swarm";
const DOCKER: &str = "providers.docker";
const DOCKER_V1: &str = "docker";

/// A flag or an environment variable, with its value.
type Setting = (String, Option<String>);

impl Spelling {
    /// The provider that a setting belongs to, and the rest of its name in lower case, with dots.
    fn split(&self, name: &str) -> Option<(&'static str, String)> {
        let name = name.strip_prefix(self.prefix)?.replace(self.separator, ".").to_ascii_lowercase();
        [SWARM, DOCKER, DOCKER_V1].into_iter().find_map(|provider| match name.strip_prefix(provider)? {
            "" => Some((provider, String::new())),
            option => Some((provider, option.strip_prefix('.')?.to_owned())),
        })
    }

    fn join(&self, provider: &str, option: &str) -> String {
        format!(
            "{}{}",
            self.prefix,
            (self.case)(&format!("{provider}.{option}").replace('.', self.separator))
        )
    }
}

/// What the flags and the environment of a service say.
#[derive(Default)]
pub(super) struct Found {
    pub(super) providers: Proxies,
    /// Whether they name any provider, which makes a file of settings unlikely.
    pub(super) names_provider: bool,
    /// Whether they name such a file.
    pub(super) names_file: bool,
}

/// Converts the settings that turn Swarm on. Other programs have a flag `--docker` too, so it needs `is_traefik`.
pub(super) fn convert(
    path: &str,
    service: &mut Map,
    is_traefik: bool,
    conversion: &mut Conversion<'_>,
) -> Found {
    let mut found = Found::default();
    for (key, spelling) in [("entrypoint", &FLAGS), ("command", &FLAGS), ("environment", &ENVIRONMENT)] {
        let Some(value) = service.get_mut(key) else { continue };
        let path = format!("{path}.{key}");
        value.change_texts(&mut |text| reveal_providers(&path, text, conversion));
        let mut words = Words::of(value);
        let settings = match key {
            "environment" => {
                pairs::read(Some(value)).into_iter().map(|(name, it)| (name, it.text())).collect()
            }
            _ => flags(&words.words),
        };
        let names = || settings.iter().filter_map(|(name, _)| name.strip_prefix(spelling.prefix));
        found.names_provider |= names().any(|name| name.to_ascii_lowercase().starts_with("providers"));
        found.names_file |= names().any(|name| name.eq_ignore_ascii_case("configfile"));

        let (providers, docker) = providers(&path, &settings, spelling, conversion);
        if !providers.is_empty() && (is_traefik || found.names_provider || docker.is_some()) {
            found.names_provider = true;
            // With flags, Traefik ignores its environment.
            if key != "environment" || found.providers.is_empty() {
                found.providers.extend(providers);
            }
        }
        let Some(docker) = docker else { continue };
        let settings = for_docker(&path, settings, docker, spelling, conversion).into_iter();
        *value = if key == "environment" {
            pairs::write(settings.map(|(name, it)| (name, it.map(Value::from).unwrap_or_default())).collect())
        } else {
            words.words =
                settings.map(|(name, it)| it.map_or(name.clone(), |it| format!("{name}={it}"))).collect();
            words.into_value()
        };
    }
    found
}

/// Replaces the variables that stand for a setting of a provider, or for the provider's name.
fn reveal_providers(path: &str, text: &mut String, conversion: &mut Conversion<'_>) {
    let names_provider = |text: &str| {
        let text = text.to_ascii_lowercase().replace('_', ".");
        [SWARM, DOCKER, "docker.swarmmode"].iter().any(|name| text.contains(name))
    };
    if names_provider(&conversion.expanded(text)) {
        conversion
            .reveal(path, text, |_, value, _| names_provider(value) || ["swarm", "docker"].contains(&value));
    }
}

fn flags(words: &[String]) -> Vec<Setting> {
    let mut settings = Vec::new();
    let mut words = words.iter().cloned().peekable();
    while let Some(word) = words.next() {
        settings.push(match variables::split(&word, '=')[..] {
            [name, _, ..] => (name.to_owned(), Some(word[name.len() + 1..].to_owned())),
            // The value of a flag may also be the next word.
            _ => {
                let has_value = FLAGS
                    .split(&word)
                    .is_some_and(|(_, option)| !["", "swarmmode"].contains(&option.as_str()));
                let value = words.next_if(|next| has_value && !next.starts_with('-'));
                (word, value)
            }
        });
    }
    settings
}

/// Returns the providers that the settings turn on. If one is for Swarm, it also returns the provider that replaces it.
fn providers(
    path: &str,
    settings: &[Setting],
    spelling: &Spelling,
    conversion: &mut Conversion<'_>,
) -> (Proxies, Option<&'static str>) {
    let options = settings.iter().filter_map(|(name, value)| Some((spelling.split(name)?, value.as_deref())));
    let options: Vec<_> = options.collect();
    let mut is_on = |provider: &str, option: &str| {
        let (_, value) =
            options.iter().rfind(|((own, name), _)| (*own, name.as_str()) == (provider, option))?;
        let value = conversion.decide_by(path, value.unwrap_or("true"));
        Some(!["false", "f", "0"].contains(&value.to_ascii_lowercase().as_str()))
    };
    let mut providers = Proxies::new();
    let mut docker = None;
    for provider in [SWARM, DOCKER, DOCKER_V1] {
        if !is_on(provider, "").unwrap_or_else(|| options.iter().any(|((own, _), _)| *own == provider)) {
            continue;
        }
        if provider == SWARM || is_on(provider, "swarmmode") == Some(true) {
            let is_open = is_on(provider, EXPOSED) != Some(false);
            providers.insert(if is_open { Provider::OpenSwarm } else { Provider::ClosedSwarm });
            docker = Some(if provider == SWARM { DOCKER } else { provider });
        } else {
            providers.insert(Provider::Docker);
        }
    }
    if providers.contains(&Provider::OpenSwarm) {
        let what = "Traefik now has exposedByDefault=false, or it would route to every container. Services of other stacks \
                    need the label traefik.enable=true";
        conversion.remark(path, what);
    }
    (providers, docker)
}

/// Rewrites the settings for the provider `docker`.
fn for_docker(
    path: &str,
    mut settings: Vec<Setting>,
    docker: &str,
    spelling: &Spelling,
    conversion: &mut Conversion<'_>,
) -> Vec<Setting> {
    // Two providers become one, and the options of that for Swarm win.
    let of_swarm =
        settings.iter().filter_map(|(name, _)| spelling.split(name)).filter(|(own, _)| *own == SWARM);
    let replaced: BTreeSet<_> = of_swarm.map(|(_, option)| (DOCKER, option)).collect();
    settings.retain(|(name, _)| spelling.split(name).is_none_or(|setting| !replaced.contains(&setting)));

    let mut converted = Vec::new();
    for (name, value) in settings {
        let Some((provider, option)) = spelling.split(&name) else {
            converted.push((name, value.map(|value| conversion.rewrite(path, &value, renamed_provider))));
            continue;
        };
        let text = conversion.expanded(value.as_deref().unwrap_or_default());
        let mut label_keys =
            text.split('(').filter_map(|it| it.trim_start_matches('\\').strip_prefix(['`', '"']));
        match option.as_str() {
            "endpoint" if !text.starts_with("unix:") => {
                conversion.remark(path, &format!("Traefik now asks Overlay, and needs {text} no more"));
            }
            "defaultrule" if text.contains(".Name") => {
                conversion
                    .remark(path, "in Traefik's default rule, .Name is now SERVICE-STACK, not STACK_SERVICE");
            }
            "constraints" if label_keys.any(|key| !key.starts_with("traefik.")) => {
                let what = "add the labels in Traefik's constraints to label_prefixes on each node, or Traefik finds them \
                            on no container";
                conversion.remark(path, what);
            }
            _ => {}
        }
        let is_obsolete = ["", "endpoint", EXPOSED, "refreshseconds", "tls"]
            .contains(&option.split('.').next().unwrap_or_default());
        if !is_obsolete && !option.starts_with("swarmmode") {
            converted.push((if provider == SWARM { spelling.join(docker, &option) } else { name }, value));
        }
    }
    let added = [(EXPOSED, "false"), ("endpoint", ENDPOINT)];
    converted.extend(added.map(|(option, value)| (spelling.join(docker, option), Some(value.to_owned()))));
    converted
}

/// Traefik's routers refer to middlewares and services as `NAME@PROVIDER`.
pub(super) fn renamed_provider(value: &str) -> String {
    let rename = |name: &str| {
        name.trim_end().strip_suffix("@swarm").map_or(name.to_owned(), |it| format!("{it}@docker"))
    };
    value.split(',').map(rename).collect::<Vec<_>>().join(",")
}
