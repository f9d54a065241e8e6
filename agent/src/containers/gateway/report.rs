//! Describes a DNS query and its response for `overlayctl monitor`.

use hickory_proto::op::{Message, ResponseCode};
use overlay_core::diagnosis::events::DnsQuery;

use super::clients::ClientId;

/// The number of addresses that an event names.
const MAX_ADDRESSES: usize = 16;

/// Returns `None` if the query asks for nothing.
pub(super) fn describe((vni, mac): ClientId, query: &[u8], response: Option<&[u8]>) -> Option<DnsQuery> {
    let question = Message::from_vec(query).ok()?.queries.into_iter().next()?;
    let response = response.and_then(|bytes| Message::from_vec(bytes).ok());
    let answers = response.iter().flat_map(|response| &response.answers);
    let otherwise = match response.as_ref().map(|response| (response.response_code, response.answers.len())) {
        None => "no response".to_owned(),
        Some((ResponseCode::NXDomain, _)) => "no such name".to_owned(),
        Some((ResponseCode::NoError, 0)) => "no record of this type".to_owned(),
        Some((ResponseCode::NoError, 1)) => "1 record".to_owned(),
        Some((ResponseCode::NoError, records)) => format!("{records} records"),
        Some((code, _)) => code.to_string().to_lowercase(),
    };
    let mut name = question.name.clone();
    name.set_fqdn(false);
    Some(DnsQuery {
        vni,
        mac,
        // This escapes all but printable characters.
        name: name.to_ascii(),
        record_type: question.query_type.to_string(),
        addresses: answers.filter_map(|record| record.data.ip_addr()).take(MAX_ADDRESSES).collect(),
        otherwise,
    })
}
