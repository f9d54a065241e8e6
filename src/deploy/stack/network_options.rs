//! The settings of a network, as options of `overlayctl network create`.

use ipnet::IpNet;
use overlay_api::model::Prefix;

use super::conversion::Conversion;
use super::error::StackError;
use super::pairs;
use crate::compose::refused_key;
use overlay_core::containers::docker_ports::HOST_BINDING;
use overlay_core::services::yaml::{Value, is_printable};

pub(super) const INTERNAL: &str = "--internal";

/// The remark on a setting that cannot be converted.
const UNKNOWN: &str = "Overlay has no such option";

type Options = Result<Vec<String>, StackError>;

pub(super) fn convert(path: &str, network: &Value, conversion: &mut Conversion<'_>) -> Options {
    let mut options = Vec::new();
    for (key, value) in network.entries().filter(|(key, value)| **value != Value::Null || *key == "internal")
    {
        let path = format!("{path}.{key}");
        match key {
            // Every container can be attached to Overlay's networks.
            "driver" | "name" | "external" | "attachable" => {}
            "enable_ipv4" if conversion.resolve_flag(&path, Some(value))? => {}
            "internal" => {
                options.extend(conversion.resolve_flag(&path, Some(value))?.then(|| INTERNAL.to_owned()));
            }
            "enable_ipv6" if conversion.resolve_flag(&path, Some(value))? => {
                conversion
                    .remark(&path, "the command needs an IPv6 subnet for this, such as --subnet fd00:1::/64");
            }
            "enable_ipv6" => {}
            "labels" => options.extend(labels(&path, value, conversion)?),
            "driver_opts" => options.extend(driver_options(&path, value, conversion)?),
            "ipam" => options.extend(ipam(&path, value, conversion)?),
            _ if key.starts_with("x-") => {}
            _ => leave_out(&path, ("networks.*", key), value, conversion)?,
        }
    }
    Ok(options)
}

/// Leaves a setting out, unless `compose up` would refuse it. `row` is its place in that command's table of keys.
fn leave_out(
    path: &str,
    row: (&str, &str),
    value: &Value,
    conversion: &mut Conversion<'_>,
) -> Result<(), StackError> {
    let text = conversion.resolve(path, Some(value))?;
    if let Some((cause, hint)) = refused_key(row.0, row.1, &text.into()) {
        return Err(StackError::new(format!("{path}: {cause}"), hint));
    }
    conversion.remark(path, UNKNOWN);
    Ok(())
}

fn labels(path: &str, labels: &Value, conversion: &mut Conversion<'_>) -> Options {
    let mut options = Vec::new();
    for (key, value) in pairs::read(Some(labels)) {
        let label = format!("{key}={}", value.text().unwrap_or_default());
        let label = conversion.resolve(path, Some(&label.into()))?;
        // The command stands in one line of a comment.
        if label.chars().all(is_printable) && !label.starts_with(['-', '=']) {
            options.extend(["--label".to_owned(), label]);
        } else {
            conversion.remark(path, &format!("the command cannot contain the label {label:?}"));
        }
    }
    Ok(options)
}

fn driver_options(path: &str, settings: &Value, conversion: &mut Conversion<'_>) -> Options {
    let mut options = Vec::new();
    for (key, value) in settings.entries() {
        let path = format!("{path}.{key}");
        match key {
            "com.docker.network.driver.mtu" => {
                let mtu = conversion.resolve(&path, Some(value))?;
                let invalid = |_| StackError::invalid(&path, format!("{mtu:?} is not a number of bytes"));
                options.extend(["--opt".to_owned(), format!("mtu={}", mtu.parse::<u16>().map_err(invalid)?)]);
            }
            "encrypted" if conversion.resolve(&path, Some(value))? == "false" => {}
            "encrypted" => {
                conversion.command(&["cluster", "encryption", "on"].map(str::to_owned));
                options.extend(["--opt", "encrypted"].map(str::to_owned));
            }
            HOST_BINDING if conversion.resolve(&path, Some(value))? != "0.0.0.0" => {
                let hint = "remove it, and write the address into each port, as in 127.0.0.1:5432:5432";
                let cause = format!("{path}: the ports would be open on all addresses");
                return Err(StackError::new(cause, hint));
            }
            _ => leave_out(&path, ("networks.*.driver_opts", key), value, conversion)?,
        }
    }
    Ok(options)
}

fn ipam(path: &str, ipam: &Value, conversion: &mut Conversion<'_>) -> Options {
    for (key, value) in ipam.entries() {
        if key != "config" && (key, value.text().as_deref()) != ("driver", Some("default")) {
            leave_out(&format!("{path}.{key}"), ("networks.*.ipam", key), value, conversion)?;
        }
    }
    let path = format!("{path}.config");
    let mut options = Vec::new();
    let mut subnets = Vec::<IpNet>::new();
    for pool in ipam.get("config").into_iter().flat_map(Value::items) {
        for (key, value) in pool.entries().filter(|(key, _)| !["subnet", "gateway"].contains(key)) {
            leave_out(&format!("{path}.{key}"), ("networks.*.ipam.config", key), value, conversion)?;
        }
        let text = conversion.resolve(&path, pool.get("subnet"))?;
        if text.is_empty() {
            continue;
        }
        let subnet: IpNet =
            text.parse().map_err(|_| StackError::invalid(&path, format!("{text:?} is not a subnet")))?;
        if subnets.iter().any(|other| other.addr().is_ipv4() == subnet.addr().is_ipv4()) {
            conversion
                .remark(&path, &format!("{subnet} is left out: a network has one subnet of each family"));
            continue;
        }
        Prefix::warnings(&text).iter().for_each(|warning| conversion.remark(&path, warning));
        subnets.push(subnet);
        options.extend(["--subnet".to_owned(), subnet.trunc().to_string()]);
        let gateway = conversion.resolve(&path, pool.get("gateway"))?;
        if !gateway.is_empty() {
            options.extend(["--gateway".to_owned(), gateway]);
        }
    }
    Ok(options)
}
