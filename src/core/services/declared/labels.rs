//! Reads the labels by which a container declares a service.
//!
//! Docker gives a container the labels of its image too, and does not record which ones the user has given. So a label counts as
//! the image's if the image has it with the same value.

use std::collections::BTreeSet;

use overlay_api::model::{
    AllowFrom, Endpoint, INHERITED_LABEL, ImageLabels, Labels, Name, Prefix, ResetAfter, ServiceDeclaration,
    ServiceOptions, ServiceOptionsChange, WEIGHT_LABEL, Weights,
};
use overlay_api::text::{Hinted, items, shorten};

use super::empty::{EMPTY_LABEL, empty_restriction, is_empty_restriction};
use super::identity;
use super::options::{self, OPTION_LABELS};
use super::spelling::{
    self, ALLOW_FROM, HOST_BITS_LABEL, IMAGE_LABELS_LABEL, MISSPELLED_LABEL, PUBLISH_LABEL, SERVICE_LABEL,
    usual_spelling,
};
use crate::cluster::model::release::{IMAGE_LABEL, RELEASE_LABEL, REVISION_LABEL, Release};
use crate::services::families;

/// The labels of a container.
#[derive(Debug, Clone)]
pub struct ContainerLabels<'a> {
    all: &'a Labels,
    /// The keys of Overlay's labels that come from the image.
    inherited: BTreeSet<&'a str>,
    /// The architecture of the image, or an empty text.
    architecture: String,
}

/// What the labels of a container say.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Declared {
    /// Its service, if it has one.
    pub declaration: Option<ServiceDeclaration>,
    /// The rest, as labels for its endpoints.
    pub labels: Labels,
}

impl<'a> ContainerLabels<'a> {
    /// Whether any of these labels is Overlay's. If not, the image does not matter.
    pub fn matter(labels: &Labels) -> bool {
        ours(labels).next().is_some()
    }

    /// The labels of a container whose image has the labels `of_image`.
    pub fn new(all: &'a Labels, of_image: &Labels) -> Self {
        let inherited = ours(all).filter(|key| of_image.get(*key) == all.get(*key)).collect();
        Self { all, inherited, architecture: String::new() }
    }

    /// Notes the architecture of the container's image.
    #[must_use]
    pub fn on(self, architecture: &str) -> Self {
        Self { architecture: architecture.to_owned(), ..self }
    }

    /// The labels of a container whose image is not at hand. Its endpoint remembers which labels come from there.
    pub fn remembered(all: &'a Labels, endpoint: &Endpoint) -> Self {
        let known = endpoint.labels.get(INHERITED_LABEL).map_or("", String::as_str);
        let inherited = ours(all).filter(|key| items(known).any(|it| it == *key)).collect();
        let architecture = Release::of_endpoint(&endpoint.labels).map_or("", |it| it.architecture);
        Self { all, inherited, architecture: architecture.to_owned() }
    }

    /// Reads the labels of the container with this name, which is in these networks. `of_cluster` is the cluster's option.
    ///
    /// # Errors
    /// A label that counts is invalid, or a restriction is empty, misspelled, or admits a subnet with host bits.
    pub fn read<'n>(
        &self,
        container: &str,
        networks: impl Iterator<Item = &'n str>,
        of_cluster: ImageLabels,
    ) -> Result<Declared, Hinted> {
        spelling::given(self.all).try_for_each(spelling::check_spelling)?;
        let declared = self.read_admitted(container, networks, of_cluster)?;
        let of_image = if declared.labels.contains_key(HOST_BITS_LABEL) {
            ImageLabels::Use
        } else {
            ImageLabels::Ignore
        };
        self.counting(of_image).try_for_each(|key| spelling::check_host_bits(key, &self.all[key]))?;
        match declared.labels.get(EMPTY_LABEL) {
            Some(key) => Err(empty_restriction(key)),
            None => Ok(declared),
        }
    }

    /// As [`Self::read`], for a container that serves already. An earlier release may have admitted it with such a slip.
    /// That is only noted, because an upgrade must not close its ports.
    ///
    /// # Errors
    /// A label that counts is invalid.
    pub fn read_admitted<'n>(
        &self,
        container: &str,
        networks: impl Iterator<Item = &'n str>,
        of_cluster: ImageLabels,
    ) -> Result<Declared, Hinted> {
        // Images that Compose has built have its other labels, and pass them on to any container.
        let of_compose = |key: &str| self.all.get(&format!("com.docker.compose.{key}")).map(|it| it.trim());
        let one_off = of_compose("oneoff").filter(|value| !value.is_empty());
        let compose = |key: &str| one_off.and(of_compose(key)).filter(|value| !value.is_empty());
        let mut labels = self.without_service(container);
        identity::check_identity(&labels)?;
        self.allow_from()?;
        // `docker compose run` publishes no ports either.
        if one_off.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Ok(Declared { declaration: None, labels });
        }
        let own_choice = self.get(IMAGE_LABELS_LABEL, ImageLabels::Ignore).map(str::parse::<ImageLabels>);
        let own_choice = own_choice.transpose().map_err(|error| invalid(IMAGE_LABELS_LABEL, &error))?;
        let label = |key| self.get(key, own_choice.unwrap_or(of_cluster));
        labels.extend(own_choice.map(|choice| (IMAGE_LABELS_LABEL.to_owned(), choice.to_string())));

        let service =
            match (label(SERVICE_LABEL), label(PUBLISH_LABEL), compose("project").zip(compose("service"))) {
                (Some(name), ..) => name.parse().map_err(|error| invalid(SERVICE_LABEL, &error))?,
                (None, None, _) => return Ok(Declared { declaration: None, labels }),
                (None, Some(_), Some((project, service))) => Name::fit(&format!("{project}_{service}")),
                (None, Some(_), None) => Name::fit(container.trim_start_matches('/')),
            };
        let counting = self.counting(own_choice.unwrap_or(of_cluster));
        labels.extend(self.first_empty(counting.filter(|key| !identity::is_own(key))));
        let ports = items(label(PUBLISH_LABEL).unwrap_or_default()).map(families::parse);
        let ports: Vec<_> = ports.collect::<Result<_, _>>().map_err(|error| {
            Hinted::new(invalid(PUBLISH_LABEL, &error).cause, "write it as in 8080:80,53:53/udp")
        })?;
        labels.extend(families::label(&ports));
        let publish = ports.into_iter().map(|(port, _)| port).collect();
        let mut change = ServiceOptionsChange::default();
        for (option, text) in OPTION_LABELS.iter().filter_map(|option| Some((option, label(option.key)?))) {
            (option.read)(text, &mut change).map_err(|error| invalid(option.key, &error))?;
        }
        let host_bits = label(ALLOW_FROM).and_then(|list| Prefix::warnings(list).into_iter().next());
        labels.extend(host_bits.map(|warning| (HOST_BITS_LABEL.to_owned(), warning)));
        // The preference is a field of the declaration.
        let prefer = change.prefer.take().unwrap_or_default();
        labels.extend(options::labels_of(&ServiceOptions::default().with(change)));
        let wait = label(ResetAfter::LABEL).map(str::parse::<ResetAfter>).transpose();
        let wait = wait.map_err(|error| invalid(ResetAfter::LABEL, &error))?;
        labels.extend(wait.map(|time| (ResetAfter::LABEL.to_owned(), time.to_string())));
        let weight = label(WEIGHT_LABEL).map(Weights::parse_one).transpose();
        let weight = weight.map_err(|error| invalid(WEIGHT_LABEL, &error))?;
        labels.extend(weight.map(|weight| (WEIGHT_LABEL.to_owned(), weight.to_string())));
        let networks = networks.filter_map(|name| name.parse().ok()).collect();
        let project = compose("project").map(str::to_owned);
        Ok(Declared {
            declaration: Some(ServiceDeclaration { service, publish, networks, project, prefer }),
            labels,
        })
    }

    /// The labels for the endpoints of a container that declares no service: who it is, its limits, its release, and what comes from its image.
    pub fn without_service(&self, container: &str) -> Labels {
        let given = Vec::from_iter(ours(self.all).filter(|key| !self.inherited.contains(key)));
        let pairs = given.iter().map(|key| (*key, self.all[*key].as_str()));
        let mut labels =
            identity::labels(container, self.all, pairs.filter(|(_, value)| !value.trim().is_empty()));
        // The list of clients also holds for the ports that Docker publishes, and these need no service.
        let is_own = |key: &&str| identity::is_own(key) || usual_spelling(key) == ALLOW_FROM;
        labels.extend(self.first_empty(given.iter().copied().filter(is_own)));
        let clients = self.allow_from().ok().filter(|clients| !clients.is_any());
        labels.extend(clients.map(|clients| (ALLOW_FROM.to_owned(), clients.to_string())));
        let misspelled = spelling::given(self.all).find(|key| spelling::meant(key).is_some());
        labels.extend(misspelled.map(|key| (MISSPELLED_LABEL.to_owned(), key.to_owned())));
        let keys = Vec::from_iter(self.inherited.iter().copied()).join(",");
        labels.extend((!keys.is_empty()).then(|| (INHERITED_LABEL.to_owned(), keys)));
        let value = |key: &str| self.all.get(key).map_or("", String::as_str);
        let release = Release::new(value(REVISION_LABEL), &self.architecture, value(IMAGE_LABEL));
        labels.extend(release.map(|release| (RELEASE_LABEL.to_owned(), release.to_string())));
        labels
    }

    /// The clients that the user has allowed. An empty list is noted elsewhere.
    fn allow_from(&self) -> Result<AllowFrom, Hinted> {
        let list = self.get(ALLOW_FROM, ImageLabels::Ignore).filter(|list| items(list).next().is_some());
        list.map_or(Ok(AllowFrom::default()), str::parse).map_err(|error| invalid(ALLOW_FROM, &error))
    }

    /// The keys of Overlay's labels that count.
    fn counting(&self, of_image: ImageLabels) -> impl Iterator<Item = &'a str> {
        ours(self.all).filter(move |key| of_image != ImageLabels::Ignore || !self.inherited.contains(key))
    }

    /// The label for an endpoint that names the first empty restriction among these keys.
    fn first_empty(&self, mut keys: impl Iterator<Item = &'a str>) -> Option<(String, String)> {
        let key = keys.find(|key| is_empty_restriction(key, &self.all[*key]))?;
        Some((EMPTY_LABEL.to_owned(), shorten(key, spelling::MAX_KEY_BYTES)))
    }

    /// The value of a label in any spelling. The user's comes before the image's.
    fn get(&self, key: &str, of_image: ImageLabels) -> Option<&'a str> {
        let spellings = self.counting(of_image).filter(|given| usual_spelling(given) == key);
        let counting = spellings.filter(|given| !self.all[*given].trim().is_empty());
        Some(self.all.get(counting.min_by_key(|given| self.inherited.contains(given))?)?.trim())
    }
}

/// Whether an endpoint has this label from [`Declared::labels`].
pub fn is_declared(key: &str) -> bool {
    [INHERITED_LABEL, EMPTY_LABEL, MISSPELLED_LABEL, IMAGE_LABELS_LABEL, RELEASE_LABEL, ResetAfter::LABEL]
        .contains(&key)
        || [HOST_BITS_LABEL, WEIGHT_LABEL].contains(&key)
        || identity::is_own(key)
        || [spelling::DOCKER_PORTS_LABEL, families::LABEL].contains(&key)
        || OPTION_LABELS.iter().any(|label| label.key == key)
}

/// The keys of the labels that Overlay reads, if they have a value or must have one.
fn ours(labels: &Labels) -> impl Iterator<Item = &str> {
    let given =
        labels.iter().filter(|(key, value)| !value.trim().is_empty() || is_empty_restriction(key, value));
    given
        .map(|(key, _)| key.as_str())
        .filter(|key| spelling::is_known(key) || identity::OF_COMPOSE.contains(key))
}

fn invalid(key: &str, error: &impl ToString) -> Hinted {
    let error = error.to_string();
    Hinted::new(
        format!("the label {key}: {}", error.lines().next().unwrap_or_default()),
        "correct or remove it",
    )
}

#[cfg(test)]
mod tests {
    use overlay_api::model::{PREFER_LABEL, Preference};

    use super::*;
    use crate::fixtures::{World, attachment};

    const COMPOSE: [(&str, &str); 3] = [
        ("com.docker.compose.project", "shop"),
        ("com.docker.compose.service", "web"),
        ("com.docker.compose.oneoff", "False"),
    ];

    fn labels(labels: &[&[(&str, &str)]]) -> Labels {
        labels.concat().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn read(
        given: &[&[(&str, &str)]],
        image: &[(&str, &str)],
        choice: ImageLabels,
    ) -> Result<Declared, Hinted> {
        let mut all = labels(&[image]);
        let image = labels(&[image]);
        all.extend(labels(given));
        ContainerLabels::new(&all, &image).read("/web1", ["front"].into_iter(), choice)
    }

    fn declared(labels: &[&[(&str, &str)]]) -> Result<Option<ServiceDeclaration>, Hinted> {
        Ok(read(labels, &[], ImageLabels::Ignore)?.declaration)
    }

    fn name(labels: &[&[(&str, &str)]]) -> Option<String> {
        declared(labels).unwrap().map(|declaration| declaration.service.to_string())
    }

    #[test]
    fn the_name_comes_from_the_label_from_compose_or_from_the_container() {
        let publish = [(PUBLISH_LABEL, "8080:80")];
        assert_eq!(name(&[&COMPOSE, &publish, &[(SERVICE_LABEL, "site")]]).unwrap(), "site");
        assert_eq!(name(&[&COMPOSE, &publish]).unwrap(), "shop_web");
        assert_eq!(name(&[&publish]).unwrap(), "web1");
        assert_eq!(name(&[&COMPOSE[..2], &publish]).unwrap(), "web1", "these labels come from the image");
        assert_eq!(name(&[&COMPOSE, &[(PUBLISH_LABEL, ""), (SERVICE_LABEL, " ")]]), None);
        assert_eq!(name(&[&COMPOSE, &publish, &[("com.docker.compose.oneoff", "True")]]), None);
    }

    #[test]
    fn an_endpoint_tells_the_release_of_its_container_also_after_the_image_is_gone() {
        let all = labels(&[&COMPOSE, &[(REVISION_LABEL, "r1"), (IMAGE_LABEL, "a")]]);
        let mut endpoint = attachment(1, &World::new().network("mynet"), [10, 1, 0, 2]).endpoint;
        endpoint.labels = ContainerLabels::new(&all, &Labels::new()).on("arm64").without_service("web1");
        assert_eq!(endpoint.labels[RELEASE_LABEL], "r1/arm64/a");
        assert_eq!(ContainerLabels::remembered(&all, &endpoint).without_service("web1"), endpoint.labels);
    }

    #[test]
    fn an_endpoint_tells_nothing_of_the_digest_of_its_settings() {
        let digest = "a77f6fe181ddc46fc600d8440a32b516";
        for (id, release) in [("0123456789abcdef", "0123456789abcdef//a"), ("", "unnamed//a")] {
            let all = labels(&[&COMPOSE, &[(REVISION_LABEL, &format!("{digest}{id}")), (IMAGE_LABEL, "a")]]);
            let told = ContainerLabels::new(&all, &Labels::new()).without_service("web1");
            assert_eq!(told[RELEASE_LABEL], release);
            assert!(told.values().all(|value| !value.contains(digest)));
        }
    }

    #[test]
    fn a_label_chooses_the_preference_and_a_wrong_one_is_named() {
        let prefer = |value| {
            declared(&[&[(SERVICE_LABEL, "site"), (PREFER_LABEL, value)]]).map(|it| it.unwrap().prefer)
        };
        assert_eq!([" Local ", ""].map(|it| prefer(it).unwrap()), [Preference::Local, Preference::None]);
        let error = prefer("near").unwrap_err().to_string();
        assert!(
            error.contains(PREFER_LABEL) && error.contains("nearest") && error.contains("hint:"),
            "{error}"
        );
    }

    #[test]
    fn ports_may_stand_on_several_lines_and_a_wrong_one_is_named() {
        let declaration = declared(&[&[(PUBLISH_LABEL, "80:80, 443:443\r\n53:53/UDP,\n0.0.0.0:80:80\n")]])
            .unwrap()
            .unwrap();
        assert_eq!(declaration.publish.len(), 3);
        let error = declared(&[&[(PUBLISH_LABEL, "80:http")]]).unwrap_err().to_string();
        assert!(
            error.contains(PUBLISH_LABEL) && error.contains("http") && error.contains("hint:"),
            "{error}"
        );
    }

    #[test]
    fn an_empty_restriction_is_refused_where_its_value_would_count() {
        let publish = [(PUBLISH_LABEL, "80:80")];
        let of_service = ["allow-from", "allow_from", "constraints", "constraint"];
        for name in of_service.into_iter().chain(["bandwidth.in", "bandwidth.out", "egress", "tag.role"]) {
            let key = format!("overlay.{name}");
            for value in ["", " ", "\r\n", " , "] {
                let empty = [(key.as_str(), value)];
                assert!(
                    declared(&[&publish, &empty]).unwrap_err().cause.starts_with("the label overlay."),
                    "{empty:?}"
                );
                assert_eq!(declared(&[&empty]).is_ok(), name.starts_with("constraint"), "{empty:?}");
                let from_image = |choice| read(&[&publish], &empty, choice).is_err();
                assert_eq!(
                    [ImageLabels::Ignore, ImageLabels::Use].map(from_image),
                    [false, of_service.contains(&name)]
                );
            }
        }
        declared(&[&publish, &[("overlay.allow-from", "any"), ("overlay.health", "")]]).unwrap();
    }

    #[test]
    fn a_container_that_serves_with_an_empty_restriction_keeps_its_ports_and_is_reported() {
        let all = labels(&[&[(PUBLISH_LABEL, "80:80"), ("overlay.allow-from", ""), ("overlay.egress", "")]]);
        let given = ContainerLabels::new(&all, &Labels::new());
        let declared = given.read_admitted("web1", ["mynet"].into_iter(), ImageLabels::Ignore).unwrap();
        assert_eq!(declared.declaration.unwrap().publish.len(), 1);
        assert!(!declared.labels.contains_key("overlay.egress"));

        let world = World::new();
        let mut endpoint = attachment(1, &world.network("mynet"), [10, 1, 0, 2]).endpoint;
        endpoint.labels = declared.labels;
        let report =
            crate::services::declared::ignored(&world.intent, crate::fixtures::node(1).id, &endpoint);
        assert!(report.unwrap().cause.starts_with("the label overlay.allow-from is empty"));
    }

    #[test]
    fn options_are_read_as_people_write_them() {
        let given = [
            (SERVICE_LABEL, "site"),
            ("overlay.allow_from", "10.0.0.0/8, 192.0.2.7\r\n"),
            ("overlay.constraint", "node.role == manager\r\nnode.labels.zone==a"),
            ("overlay.return", "Ingress"),
            ("overlay.health", "ports"),
            ("overlay.colour", "red"),
        ];
        let expected = [
            ("docker.identity", "web1"),
            ("overlay.allow-from", "10.0.0.0/8,192.0.2.7/32"),
            ("overlay.constraints", "node.role==manager,node.labels.zone==a"),
            ("overlay.return-path", "ingress"),
        ];
        assert_eq!(read(&[&given], &[], ImageLabels::Ignore).unwrap().labels, labels(&[&expected]));
        let error = declared(&[&given, &[("overlay.health-retries", "0")]]).unwrap_err();
        assert!(error.cause.starts_with("the label overlay.health-retries: "), "{error}");
    }

    #[test]
    fn an_endpoint_gets_values_that_older_nodes_read_and_only_a_running_container_keeps_host_bits() {
        let given = [
            (SERVICE_LABEL, "site"),
            ("overlay.allow-from", "10.0.0.5/8"),
            ("overlay.bandwidth.in", "10Mbps"),
            ("overlay.health-interval", "2min"),
            ("overlay.reset-after", "1 minute"),
        ];
        let world = World::new();
        let mut endpoint = attachment(1, &world.network("mynet"), [10, 1, 0, 2]).endpoint;
        assert!(declared(&[&given]).unwrap_err().hint.contains("10.0.0.5 for the address"));
        let all = labels(&[&given]);
        let running = ContainerLabels::new(&all, &Labels::new());
        endpoint.labels =
            running.read_admitted("web1", ["mynet"].into_iter(), ImageLabels::Ignore).unwrap().labels;
        let stored = given[1..].iter().map(|(key, _)| endpoint.labels[*key].as_str());
        assert_eq!(stored.collect::<Vec<_>>(), ["10.0.0.0/8", "10mbit", "2m", "1m"]);
        let report =
            crate::services::declared::ignored(&world.intent, crate::fixtures::node(1).id, &endpoint);
        assert!(report.unwrap().cause.contains("10.0.0.5/8 is read as the subnet 10.0.0.0/8"));
    }

    #[test]
    fn a_misspelled_restriction_is_refused_and_only_reported_for_a_container_that_serves() {
        let keys = [
            "overlay.allow-form",
            "Overlay.Allow-From",
            "overlay.allowed-ips",
            "overlay.whitelist",
            "overlay.deny-from",
            "com.overlay.allow-from",
            "allow-from",
            "overlay.bandwith.out",
            "overlay.bandwidth.egress",
            "overlay.contraints",
            "overlay.tags.role",
            "overlay.egress-ip",
        ];
        for key in keys {
            let all = labels(&[&[(PUBLISH_LABEL, "80:80"), (key, "x")]]);
            let given = ContainerLabels::new(&all, &Labels::new());
            let error = given.read("web1", [].into_iter(), ImageLabels::Ignore).unwrap_err();
            assert!(error.cause.contains(key) && error.hint.contains("overlay."), "{error}");
            let admitted = given.read_admitted("web1", [].into_iter(), ImageLabels::Ignore).unwrap();
            assert_eq!(admitted.labels[MISSPELLED_LABEL], key);
        }
        for key in ["overlay.helth", "overlay.colour", "traefik.http.middlewares.a.ipallowlist.sourcerange"] {
            declared(&[&[(key, "x")]]).unwrap();
        }
    }

    #[test]
    fn a_list_of_clients_needs_no_service() {
        let read = |list| read(&[&[("overlay.allow_from", list)]], &[], ImageLabels::Ignore);
        assert_eq!(read("192.0.2.7").unwrap().labels[ALLOW_FROM], "192.0.2.7/32");
        assert!(!read("any").unwrap().labels.contains_key(ALLOW_FROM));
        read("office").unwrap_err();
        read("192.0.2.7/24").unwrap_err();
    }

    #[test]
    fn the_labels_of_an_image_count_only_if_the_cluster_or_the_user_says_so() {
        let image = [(PUBLISH_LABEL, "9999:80"), (IMAGE_LABELS_LABEL, "use")];
        let ports = |given: &[(&str, &str)], image: &[(&str, &str)], choice| {
            let declaration = read(&[given], image, choice).unwrap().declaration?;
            Some(Vec::from_iter(declaration.publish.iter().map(|port| port.published().first())))
        };
        assert_eq!(ports(&[], &image, ImageLabels::Ignore), None);
        assert_eq!(ports(&[(SERVICE_LABEL, "site")], &image, ImageLabels::Ignore), Some(vec![]));
        assert_eq!(ports(&[(PUBLISH_LABEL, "80:80")], &image, ImageLabels::Ignore), Some(vec![80]));
        assert_eq!(ports(&[(PUBLISH_LABEL, "9999:80 ")], &image, ImageLabels::Ignore), Some(vec![9999]));
        assert_eq!(ports(&image[1..], &image[..1], ImageLabels::Ignore), Some(vec![9999]));
        assert_eq!(ports(&[], &image, ImageLabels::Warn), Some(vec![9999]));
        assert_eq!(ports(&[(IMAGE_LABELS_LABEL, "ignore")], &image, ImageLabels::Use), None);
        assert_eq!(ports(&[], &[(PUBLISH_LABEL, "no port")], ImageLabels::Ignore), None);
    }
}
