//! Reads, compares and writes the floating addresses of a manifest.

use std::collections::BTreeSet;

use overlay_api::ApiError;
use overlay_api::model::{Announcement, FloatingAddress};

use super::entry::{Entry, labels_of};
use super::settings::{list, mapping};
use crate::services::yaml::Map;

pub(super) fn read(entry: &Entry<'_>) -> Result<FloatingAddress, ApiError> {
    let mut address = FloatingAddress::new(entry.name()?, [], Announcement::default());
    for (key, entry) in entry.settings(&["ips", "announce", "constraints", "labels"])? {
        match key {
            "ips" => {
                address.ips =
                    entry.each(|it| it.parse_as("an IP address such as 192.0.2.50"))?.into_iter().collect();
            }
            "announce" => address.announce = entry.parse()?,
            "constraints" => address.constraints = entry.each(Entry::parse)?.into_iter().collect(),
            _ => address.labels = labels_of(&entry)?,
        }
    }
    address.check().map_err(|error| entry.error(error, "write it as in `ips: [192.0.2.50]`"))?;
    Ok(address)
}

/// Its keys with their values, one for each item of a list.
pub(super) fn settings(address: &FloatingAddress) -> BTreeSet<(String, String)> {
    let ips = address.ips.iter().map(|ip| ("ips".to_owned(), ip.to_string()));
    let constraints = address.constraints.iter().map(|it| ("constraints".to_owned(), it.to_string()));
    let labels = address.labels.iter().map(|(key, value)| (format!("labels.{key}"), value.clone()));
    ips.chain([("announce".to_owned(), address.announce.to_string())])
        .chain(constraints)
        .chain(labels)
        .collect()
}

/// An address as `export` writes it.
pub(super) fn write(address: &FloatingAddress) -> Map {
    let FloatingAddress { ips, announce, constraints, labels, .. } = address;
    let all = [
        ("ips", Some(list(ips))),
        ("announce", (*announce != Announcement::default()).then(|| announce.as_str().into())),
        ("constraints", (!constraints.is_empty()).then(|| list(constraints))),
        ("labels", (!labels.is_empty()).then(|| mapping(labels))),
    ];
    all.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}
