use super::*;
use crate::containers::gateway::fuzzing::respond_alone;

/// Asks for a name in a cluster without networks.
fn respond(query: &Message) -> Response {
    respond_alone(&query.to_vec().unwrap()).unwrap()
}

fn query(name: &str, record_type: RecordType) -> Message {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), record_type));
    query
}

#[test]
fn an_unknown_name_in_the_zone_does_not_exist() {
    for name in ["web.overlay.internal.", "WeB.oVerlay.internal."] {
        let query = query(name, RecordType::A);
        let Response { message, is_for_others, .. } = respond(&query);
        assert_eq!((message.id, message.response_code), (query.id, ResponseCode::NXDomain));
        assert!(
            message.queries[0].name.eq_case(&query.queries[0].name),
            "clients compare the case of letters"
        );
        assert_eq!(message.authorities[0].record_type(), RecordType::SOA);
        assert!(!is_for_others);
    }
}

#[test]
fn names_outside_of_the_zone_are_forwarded() {
    for (name, record_type) in [
        ("www.example.org.", RecordType::A),
        ("wiki.", RecordType::A),
        ("org.", RecordType::NS),
        ("8.8.8.8.in-addr.arpa.", RecordType::PTR),
    ] {
        assert!(respond(&query(name, record_type)).is_for_others, "{name}");
    }
}

#[test]
fn a_container_finds_its_host() {
    for name in HOST {
        let found = respond(&query(name, RecordType::A)).message.answers;
        assert_eq!(found[0].data.ip_addr(), Some([192, 0, 2, 1].into()));
        let message = respond(&query(name, RecordType::AAAA)).message;
        assert_eq!((message.answers.len(), message.response_code), (0, ResponseCode::NoError));
    }
}

#[test]
fn malformed_and_unusual_messages_get_an_error_or_nothing() {
    let code = |message: &[u8]| Some(respond_alone(message)?.message.response_code);
    let good = query("web.overlay.internal.", RecordType::A);
    let bytes = good.to_vec().unwrap();
    assert_eq!(code(&bytes[..5]), None);
    assert_eq!(code(&bytes[..20]), Some(ResponseCode::FormErr));
    let mut response = good.clone();
    response.metadata.message_type = MessageType::Response;
    assert_eq!(code(&response.to_vec().unwrap()), None, "two servers must not answer each other");
    assert_eq!(code(&Message::query().to_vec().unwrap()), Some(ResponseCode::FormErr));
    let mut update = good;
    update.metadata.op_code = OpCode::Update;
    assert_eq!(code(&update.to_vec().unwrap()), Some(ResponseCode::NotImp));
}

#[test]
fn a_response_that_does_not_fit_is_truncated() {
    let mut request = query("web.", RecordType::A);
    for (edns_payload, limit) in [(None, 512), (Some(1232), 1232), (Some(3000), 3000), (Some(100), 512)] {
        request.edns = edns_payload.map(|size| {
            let mut edns = Edns::new();
            edns.set_max_payload(size);
            edns
        });
        let mut response = respond(&request);
        let name = request.queries[0].name.clone();
        let address =
            |last: u8| Record::from_rdata(name.clone(), 1, RData::from(IpAddr::from([10, 0, 0, last])));
        response.message.add_answers((0..200).map(address));
        let bytes = response.encode(Transport::Udp).unwrap();
        let whole = response.encode(Transport::Tcp).unwrap();
        assert_eq!(response.relay(whole, Transport::Udp).as_ref(), Some(&bytes));
        let received = Message::from_vec(&bytes).unwrap();
        assert!(bytes.len() <= limit && bytes.len() > limit - 50, "{} bytes of {limit}", bytes.len());
        assert!(received.truncation && received.answers.len() < 200);
    }
}
