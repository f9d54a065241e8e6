//! Record type 2: an endpoint. The record's key contains the endpoint's id, and the body the other fields. The body is
//! compact and binary, because a cluster can have 100,000 endpoints.

use std::net::{Ipv4Addr, Ipv6Addr};

use overlay_api::model::{
    ContainerInfo, Endpoint, EndpointId, Labels, MacAddr, Name, NetworkId, ServiceMembership,
};
use serde::{Deserialize, Serialize};

use super::{RecordKey, annex};

pub(super) const KIND: u8 = 2;

#[derive(Serialize, Deserialize)]
struct EncodedEndpoint {
    network: [u8; 16],
    name: Name,
    mac: [u8; 6],
    ip4: Option<Ipv4Addr>,
    ip6: Option<Ipv6Addr>,
    #[serde(default)]
    aliases: Vec<Name>,
    #[serde(default)]
    labels: Labels,
    #[serde(default)]
    forward: bool,
    #[serde(default)]
    service: Option<ServiceMembership>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    container_info: Option<ContainerInfo>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    annex: Option<annex::Digest>,
}

const fn key(id: EndpointId) -> RecordKey {
    RecordKey { kind: KIND, id: *id.as_bytes() }
}

/// Returns the records of the endpoint's annex, and then its own.
pub(super) fn encode(endpoint: &Endpoint) -> Vec<(RecordKey, Vec<u8>)> {
    let (mut records, mut container_info) = (Vec::new(), endpoint.container_info.clone());
    let annex = container_info.as_mut().and_then(|info| annex::split_off(endpoint.id, info, &mut records));
    let body = super::encode(&EncodedEndpoint {
        network: *endpoint.network.as_bytes(),
        name: endpoint.name.clone(),
        mac: endpoint.mac.bytes(),
        ip4: endpoint.ip4,
        ip6: endpoint.ip6,
        aliases: endpoint.aliases.clone(),
        labels: endpoint.labels.clone(),
        forward: endpoint.forward,
        service: endpoint.service.clone(),
        container_info,
        annex,
    });
    records.push((key(endpoint.id), body));
    records
}

/// Decodes an endpoint. `find` returns the body of another record of its owner.
pub(super) fn decode<'a>(
    key: &RecordKey,
    body: &[u8],
    find: impl Fn(&RecordKey) -> Option<&'a [u8]>,
) -> Option<Endpoint> {
    let (id, mut body) = (EndpointId::from_bytes(key.id), super::decode::<EncodedEndpoint>(body)?);
    if let (Some(info), Some(digest)) = (&mut body.container_info, body.annex) {
        annex::restore(id, digest, info, find);
    }
    Some(Endpoint {
        id,
        network: NetworkId::from_bytes(body.network),
        name: body.name,
        mac: MacAddr::new(body.mac).ok()?,
        ip4: body.ip4,
        ip6: body.ip6,
        aliases: body.aliases,
        labels: body.labels,
        forward: body.forward,
        service: body.service,
        container_info: body.container_info,
    })
}

#[cfg(test)]
mod tests {
    use overlay_api::model::{Health, Weight};

    use super::*;

    fn sample() -> Endpoint {
        Endpoint {
            id: EndpointId::from_bytes([7; 16]),
            network: NetworkId::from_bytes([3; 16]),
            name: "web".parse().unwrap(),
            mac: MacAddr::new([2, 0, 0, 0, 0, 1]).unwrap(),
            ip4: Some(Ipv4Addr::new(10, 0, 0, 2)),
            ip6: None,
            aliases: vec!["www".parse().unwrap()],
            labels: Labels::from([("a".to_owned(), "b".to_owned())]),
            forward: true,
            container_info: Some(ContainerInfo { id: "c0ffee".to_owned(), ..ContainerInfo::default() }),
            service: Some(ServiceMembership {
                service: "shop".parse().unwrap(),
                weight: Weight::new(300).unwrap(),
                health: Some(Health { error: Some("no answer".to_owned()), ..Health::starting(7) }),
                primary: None,
            }),
        }
    }

    #[test]
    fn an_endpoint_survives_encoding_and_decoding() {
        let endpoint = sample();
        let decode = |key: &RecordKey, body: &[u8]| decode(key, body, |_| None);
        let [(_, bytes)] = encode(&endpoint).try_into().unwrap();
        assert_eq!(decode(&key(endpoint.id), &bytes), Some(endpoint.clone()));
        assert_eq!(decode(&key(endpoint.id), &bytes[..30]), None);

        let mac = bytes.windows(6).position(|bytes| bytes == endpoint.mac.bytes()).unwrap();
        let mut multicast = bytes;
        multicast[mac] = 3;
        assert_eq!(decode(&key(endpoint.id), &multicast), None, "an invalid MAC address must be refused");
    }

    #[test]
    fn labels_arrive_whole_or_not_at_all_and_the_endpoint_in_any_case() {
        let mut endpoint = sample();
        let labels = (0..50).map(|number| (format!("traefik.{number}"), "x".repeat(100)));
        endpoint.container_info.as_mut().unwrap().labels = labels.collect();
        let mut parts = encode(&endpoint);
        let (key, body) = parts.pop().unwrap();
        let decode_without = |lost: Option<&RecordKey>| {
            let arrived = parts.iter().filter(|(key, _)| Some(key) != lost);
            decode(&key, &body, |wanted| Some(&arrived.clone().find(|(key, _)| key == wanted)?.1[..]))
        };
        assert_eq!((parts.len(), decode_without(None)), (6, Some(endpoint)));
        for (lost, _) in &parts {
            assert_eq!(decode_without(Some(lost)), Some(sample()));
        }
    }
}
