//! The labels by which a container declares a service.

use anyhow::{Context as _, Result};
use overlay_api::model::{Invalid, Labels, Name, PREFER_LABEL, Preference, ServiceDeclaration};
use overlay_api::text::Hinted;

/// The service whose backend the container is, and the ports that the service publishes.
pub(super) const SERVICE: &str = "overlay.service";
pub(super) const PUBLISH: &str = "overlay.publish";

/// Returns the service that the labels of a container declare. The container has this name, and is in these networks.
///
/// # Errors
/// A label is invalid.
pub(crate) fn declaration<'a>(
    container: &str,
    labels: &Labels,
    networks: impl Iterator<Item = &'a str>,
) -> Result<Option<ServiceDeclaration>> {
    let label = |key: &str| labels.get(key).map(|value| value.trim()).filter(|value| !value.is_empty());
    // Images that Compose has built have its other labels, and pass them on to any container.
    let one_off = label("com.docker.compose.oneoff");
    let compose = |key: &str| one_off.and(label(&format!("com.docker.compose.{key}")));
    // `docker compose run` publishes no ports either.
    if one_off.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Ok(None);
    }
    let service = match (label(SERVICE), label(PUBLISH), compose("project").zip(compose("service"))) {
        (Some(name), ..) => name.parse().with_context(|| format!("the label {SERVICE}"))?,
        (None, None, _) => return Ok(None),
        (None, Some(_), Some((project, service))) => Name::fit(&format!("{project}_{service}")),
        (None, Some(_), None) => Name::fit(container.trim_start_matches('/')),
    };
    let ports =
        label(PUBLISH).unwrap_or_default().split(|letter: char| letter == ',' || letter.is_whitespace());
    let parse = |port: &str| {
        port.parse().map_err(|error: Invalid| {
            let error = error.to_string();
            let cause = error.lines().next().unwrap_or_default();
            Hinted::new(format!("the label {PUBLISH}: {cause}"), "write it as in 8080:80,53:53/udp")
        })
    };
    let prefer = label(PREFER_LABEL).map_or(Ok(Preference::None), str::parse);
    Ok(Some(ServiceDeclaration {
        prefer: prefer.map_err(|error| {
            Hinted::new(format!("the label {PREFER_LABEL}: {error}"), "correct or remove it")
        })?,
        service,
        publish: ports.filter(|port| !port.is_empty()).map(parse).collect::<Result<_, _>>()?,
        networks: networks.filter_map(|name| name.parse().ok()).collect(),
        project: compose("project").map(str::to_owned),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPOSE: [(&str, &str); 3] = [
        ("com.docker.compose.project", "shop"),
        ("com.docker.compose.service", "web"),
        ("com.docker.compose.oneoff", "False"),
    ];

    fn declared(labels: &[&[(&str, &str)]]) -> Result<Option<ServiceDeclaration>> {
        let labels = labels.concat().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        declaration("/web1", &labels.collect(), ["front"].into_iter())
    }

    fn name(labels: &[&[(&str, &str)]]) -> Option<String> {
        declared(labels).unwrap().map(|declaration| declaration.service.to_string())
    }

    #[test]
    fn the_name_comes_from_the_label_from_compose_or_from_the_container() {
        let publish = [(PUBLISH, "8080:80")];
        assert_eq!(name(&[&COMPOSE, &publish, &[(SERVICE, "site")]]).unwrap(), "site");
        assert_eq!(name(&[&COMPOSE, &publish]).unwrap(), "shop_web");
        assert_eq!(name(&[&publish]).unwrap(), "web1");
        assert_eq!(name(&[&COMPOSE[..2], &publish]).unwrap(), "web1", "these labels come from the image");
        assert_eq!(name(&[&COMPOSE, &[(PUBLISH, ""), (SERVICE, " ")]]), None);
        assert_eq!(name(&[&COMPOSE, &publish, &[("com.docker.compose.oneoff", "True")]]), None);
    }

    #[test]
    fn a_label_chooses_the_preference_and_a_wrong_one_is_named() {
        let prefer =
            |value| declared(&[&[(SERVICE, "site"), (PREFER_LABEL, value)]]).map(|it| it.unwrap().prefer);
        assert_eq!([" Local ", ""].map(|it| prefer(it).unwrap()), [Preference::Local, Preference::None]);
        let error = prefer("near").unwrap_err().to_string();
        assert!(
            error.contains(PREFER_LABEL) && error.contains("nearest") && error.contains("hint:"),
            "{error}"
        );
    }

    #[test]
    fn ports_may_stand_on_several_lines_and_a_wrong_one_is_named() {
        let declaration =
            declared(&[&[(PUBLISH, "80:80, 443:443\r\n53:53/UDP,\n0.0.0.0:80:80\n")]]).unwrap().unwrap();
        assert_eq!(declaration.publish.len(), 3);
        let error = declared(&[&[(PUBLISH, "80:http")]]).unwrap_err().to_string();
        assert!(error.contains(PUBLISH) && error.contains("http") && error.contains("hint:"), "{error}");
    }
}
