//! What runtimes of Kubernetes ask for, and what happens to their containers.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::dns::DnsClient;
use overlay_harness::{Lab, Topology, eventually};
use serde_json::{Value, json};

use super::addresses;
use super::runtime::{Container, Runtime, is_refused};
use crate::steps::{TIMEOUT, create_network};

#[test]
fn pods_are_told_apart_checked_and_always_deleted() {
    Lab::run(Topology::of(1), |lab| {
        lab.form_cluster()?;
        let [n1] = lab.nodes();
        create_network(n1, "mynet", &[], &[n1])?;
        let capabilities = json!({ "aliases": true, "mac": true, "portMappings": true, "dns": true });
        let runtime = Runtime::new(lab, n1, "1.1.0", &json!({ "capabilities": capabilities }))?;
        pods_of_two_namespaces_have_one_name(lab, &runtime)?;
        del_follows_a_refused_add(lab, &runtime)?;
        check_looks_into_the_container(lab, &runtime)
    });
}

fn pods_of_two_namespaces_have_one_name(lab: &Lab, runtime: &Runtime<'_>) -> Result<()> {
    let pod = |id: &str, namespace: &str| {
        let arguments = format!("K8S_POD_NAMESPACE={namespace};K8S_POD_NAME=web");
        anyhow::Ok(Container { arguments, ..Container::new(lab, id)? })
    };
    let (shop, blog) = (pod("shop", "shop")?, pod("blog", "blog")?);
    let (of_shop, of_blog) = (runtime.add(&shop)?, runtime.add(&blog)?);
    let resolver = DnsClient::new(&blog.netns, "10.77.0.1:53".parse()?, TIMEOUT)?;
    for (name, result) in [("web", &of_shop), ("web.shop", &of_shop), ("web.blog", &of_blog)] {
        eventually(&format!("{name} leads to its pod"), TIMEOUT, || {
            let found = resolver.addresses(&format!("{name}.overlay.internal."))?;
            ensure!(found == addresses(result)?[..1], "{found:?}");
            Ok(())
        })?;
    }
    ensure!(runtime.add(&blog)? == of_blog, "a repeated ADD gives another endpoint");
    ensure!(is_refused(runtime.add(&pod("twin", "blog")?))?, "two pods of one namespace have one name");
    Ok(())
}

fn del_follows_a_refused_add(lab: &Lab, runtime: &Runtime<'_>) -> Result<()> {
    let mut container = Container::new(lab, "refused")?;
    for wish in [
        json!({ "aliases": ["two words"] }),
        json!({ "aliases": 7 }),
        json!({ "mac": "ff:ff:ff:ff:ff:ff" }),
        json!({ "portMappings": [{ "hostPort": 70000, "containerPort": 80 }] }),
    ] {
        container.capabilities = json!({ "aliases": ["_ldap", "www", "www"] });
        runtime.add(&container)?;
        container.capabilities = wish;
        ensure!(is_refused(runtime.add(&container))?, "ADD accepts {}", container.capabilities);
        runtime.del(&container, &json!({ "ips": "none" }))?;
        ensure!(container.netns.interfaces()? == ["lo"], "{:?}", container.netns.interfaces()?);
    }
    Ok(())
}

fn check_looks_into_the_container(lab: &Lab, runtime: &Runtime<'_>) -> Result<()> {
    let container = Container::new(lab, "checked")?;
    for (damage, cause) in [
        ("-4 address flush dev eth0", "does not have the address 10.77."),
        ("-6 address flush dev eth0", "does not have the address fd77:"),
        ("link set eth0 down", "eth0 is down"),
        ("link set eth0 address 02:00:00:00:00:07", "does not have the MAC address"),
        ("-4 route del default", "the default route through 10.77.0.1 is missing"),
    ] {
        let mut result = runtime.add(&container)?;
        runtime.check(&container, &result)?;
        container.netns.ip(damage)?;
        let error =
            runtime.check(&container, &result).err().with_context(|| format!("CHECK misses: {damage}"))?;
        ensure!(format!("{error:#}").contains(cause), "{error:#}");
        if damage.contains("route") {
            // A later plugin may remove a route, and then does not return it.
            result["routes"] = Value::Null;
            runtime.check(&container, &result)?;
        }
        runtime.del(&container, &result)?;
    }
    Ok(())
}
