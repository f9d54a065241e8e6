//! The names of the stack, and its networks, volumes and secrets.

use super::*;

#[test]
fn everything_is_named_after_the_stack() {
    let text =
        with_web("networks: [back], volumes: ['data:/data']") + "networks: {back: }\nvolumes: {data: }";
    let deployment = Deployment { name: "Shop".parse().ok(), ..Deployment::default() };
    let converted = convert(text.as_bytes(), &deployment).unwrap();
    assert_eq!(converted.commands, ["overlayctl network create Shop_back"]);
    assert_eq!(converted.at("networks"), yaml("back: {name: Shop_back, external: true}"));
    assert_eq!(converted.at("volumes"), yaml("data: {name: Shop_data}"));
    assert_eq!(converted.web("labels"), yaml("overlay.service: Shop_web"));
    // Compose takes no capitals here.
    assert_eq!(converted.at("name"), "shop".into());
    assert_eq!(converted.remarks, [""; 0]);
}

#[test]
fn no_stack_needs_to_be_given_a_name() {
    let long = "f".repeat(60);
    for (start, folder, stem, name, origin) in [
        ("name: ${N:-blog}", "My Shop", "", "blog", "comes from the file."),
        ("name: My Blog", "My Shop", "", "myblog", "comes from the file."),
        ("", "My Shop", "", "myshop", "comes from the file's directory"),
        ("", "", "wiki", "wiki", "comes from the file's name"),
        ("", &long, "wiki", "wiki", "comes from the file's name"),
        ("name: Ёж", "Проект", "", "stack", "is the default"),
    ] {
        let deployment = Deployment { folder: folder.to_owned(), ..Deployment::default() };
        let text = format!("{start}\n{}", with_web(""));
        let files = Files { contents: &[text.as_bytes()], stem, read: &|_| None };
        let converted = convert_files(files, &deployment).unwrap();
        assert_eq!(converted.commands, [format!("overlayctl network create {name}_default")]);
        assert!(converted.remarks_on(&format!("name: {name} {origin}")), "{converted}");
    }
}

#[test]
fn given_names_stay_and_unused_networks_are_not_created() {
    let converted = stack(
        "services: {web: {image: nginx, networks: [a, b, c, d, e, f]}}
networks:
  a: {name: own}
  b: {external: true}
  c: {external: {name: old}}
  d: {external: yes, name: old}
  e: {external: false}
  f: {driver: macvlan}
  unused:
volumes: {a: {name: own}, b: {external: true}, c: {external: {name: old}}, d: {driver: nfs}}",
    );
    let created = ["own", "b", "old", "shop_e"].map(|name| format!("overlayctl network create {name}"));
    assert_eq!(converted.commands, created);
    assert_eq!(converted.at("networks/f"), yaml("{driver: macvlan, name: shop_f}"));
    let volumes = "{a: {name: own}, b: {name: b, external: true}, c: {name: old, external: true}, d: {driver: nfs, name: shop_d}}";
    assert_eq!(converted.at("volumes"), yaml(volumes));
}

#[test]
fn dockers_own_networks_become_the_network_mode() {
    for name in ["host", "bridge", "none"] {
        let converted = stack(&format!(
            "{}networks: {{it: {{external: true, name: {name}}}}}",
            with_web("networks: [it]")
        ));
        assert_eq!(
            converted.at("services/web"),
            yaml(&format!("{{image: nginx, network_mode: {name}, restart: always}}"))
        );
        assert_eq!((converted.at("networks"), converted.commands), (Value::Null, vec![]));
    }
}

#[test]
fn networks_keep_their_options_or_are_remarked_on() {
    let network = "networks:
  default:
    driver_opts: {com.docker.network.driver.mtu: 1400, encrypted: '', com.docker.network.bridge.name: a}
    ipam: {config: [{subnet: 10.1.0.1/24}, {subnet: 10.2.0.0/24}]}";
    let converted = stack(&(with_web("") + network));
    assert_eq!(
        converted.commands,
        [
            "overlayctl cluster encryption on",
            "overlayctl network create shop_default --opt mtu=1400 --opt encrypted --subnet 10.1.0.0/24"
        ]
    );
    for text in ["bridge.name:", "10.2.0.0/24 is left out"] {
        assert!(converted.remarks_on(text), "{text}: {converted}");
    }
}

#[test]
fn a_restriction_that_would_be_lost_is_refused() {
    for network in [
        "ipam: {driver: x}",
        "ipam: {config: [{subnet: 10.1.0.0/24, ip_range: 10.1.0.0/28}]}",
        "enable_ipv4: false",
        "driver_opts: {com.docker.network.bridge.enable_icc: 'false'}",
        "driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}",
        "driver_opts: {encrypt: ''}",
    ] {
        let error =
            convert_with(&format!("{}networks: {{default: {{{network}}}}}", with_web("")), &[]).unwrap_err();
        assert!(error.to_string().starts_with("networks.default."), "{error}");
    }
    for setting in ["deploy: {labels: [overlay.allow-form=192.0.2.7]}", "network_mode: none"] {
        let error = convert_with(&with_web(setting), &[]).unwrap_err();
        assert!(error.to_string().starts_with("services.web."), "{error}");
    }
    let confined = web("security_opt: ['no-new-privileges:true', 'seccomp:unconfined']");
    assert_eq!(confined.web("security_opt"), yaml("['no-new-privileges:true']"));
}

#[test]
fn variables_in_commands_are_replaced_as_swarm_replaced_them() {
    let command = |network: &str, variables: &[(&str, &str)]| {
        let converted =
            convert_with(&format!("{}networks: {{default: {{{network}}}}}", with_web("")), variables)?;
        assert!(converted.remarks_on("is now fixed"), "{converted}");
        Ok::<_, StackError>(converted.commands[0].replace("overlayctl network create ", ""))
    };
    for (network, value, expected) in [
        ("internal: '${A:-false}'", None, "shop_default"),
        ("internal: '${A:-false}'", Some("Yes"), "shop_default --internal"),
        ("name: '${A:-net}'", Some(""), "net"),
        ("name: '${A-net}'", Some(""), "shop_default"),
        ("name: $A", None, "shop_default"),
        ("name: $A-net", Some("mine"), "mine"),
        ("driver: '${A:-overlay}'", None, "shop_default"),
        ("ipam: {config: [subnet: '${A}.0/24']}", Some("10.1.2"), "shop_default --subnet 10.1.2.0/24"),
    ] {
        assert_eq!(
            command(network, value.map(|value| ("A", value)).as_slice()).unwrap(),
            expected,
            "{network}"
        );
    }
    for (network, cause) in
        [("internal: $A", "neither true nor false"), ("name: '${A:?which}'", "A is not set: which")]
    {
        assert!(command(network, &[]).unwrap_err().to_string().contains(cause), "{network}");
    }
}

#[test]
fn names_that_cannot_work_are_refused() {
    for (text, path) in [
        (with_web("networks: [back]"), "services.web.networks: "),
        (with_web("") + "networks: {default: {name: a b}}", "networks.default: "),
        (with_web("").replace("web", &"w".repeat(60)), "services.www"),
    ] {
        assert!(convert_with(&text, &[]).unwrap_err().to_string().starts_with(path), "{text}");
    }
}

#[test]
fn what_only_swarm_stores_becomes_a_file() {
    let files = "secrets: {a: {external: true}, b: {driver: vault}}\nconfigs: {c: {file: c.txt, template_driver: golang}}";
    let converted = stack(&(with_web("secrets: [a, {source: b, mode: 0400}]") + files));
    assert_eq!(converted.at("secrets"), yaml("{a: {file: ./secrets/a}, b: {file: ./secrets/b}}"));
    assert_eq!(converted.at("configs"), yaml("c: {file: c.txt}"));
    assert!(converted.remarks_on("mode: give them to the file of b") && converted.remarks_on("templates"));
}
