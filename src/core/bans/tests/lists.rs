//! The reading of lists, and what they spare.

use overlay_api::BanImport;

use super::*;

const CROWDSEC_HEADER: &str =
    "id,source,ip,reason,action,country,as,events_count,expiration,simulated,alert_id\n";
/// Rows of `cscli` 1.4.6 that ban nobody: a simulated one, a deleted one, a captcha, a country and a user.
const CROWDSEC_OTHERS: &str = "\
10,cscli,Ip:203.0.113.30,manual 'ban' from 'lab',ban,,,1,3h59m58.211373099s,true,7
7,cscli-import,Ip:203.0.113.21,manual,ban,,,4,-380.452212ms,false,6
9,cscli-import,Ip:203.0.113.22,manual,captcha,,,4,3h59m58.21135355s,false,6
5,cscli,Country:XX,manual 'ban' from 'lab',ban,,,1,3h59m58.211352148s,false,5
4,cscli,username:bob,manual 'ban' from 'lab',ban,,,1,3h59m57.211351086s,false,4
";

/// Imports a file in place of a list of `former` prefixes.
fn import(text: &str, former: usize) -> Result<Vec<IpNet>, ApiError> {
    let (mut intent, mut request) = (intent(), BanImport::default());
    let target = BanTarget::List { name: name("drop"), prefixes: former, digest: String::new() };
    intent.bans.insert("drop".to_owned(), Ban::new(target, "root@host-1", NOW));
    text.clone_into(&mut request.text);
    Ok(asker(1, &intent, &LocalBans::default()).import(&name("drop"), &request)?.0)
}

#[test]
fn lists_are_read_as_they_are_published() {
    let expected = ["192.0.2.7/32", "198.51.100.0/24", "2001:db8::/32"].map(net);
    for text in [
        "192.0.2.7\n198.51.100.0/24\n2001:db8::/32",
        "\u{feff}; Spamhaus\r\n198.51.100.0/24 ; SBL1\r\n\r\n2001:DB8::/32 ; SBL2\r\n192.0.2.7/32\r\n192.0.2.7\r\n",
        "# ipsum\n#\n::ffff:192.0.2.7\t9\n  198.51.100.0 - 198.51.100.255\n2001:db8::/32\t# v6\n",
        "192.0.2.7 ; one\r198.51.100.0/24 ; two\r2001:db8::/32 ; three\r",
        "Address, Why\n192.0.2.7  12  2026-01-01 10:00\n198.51.100.0-198.51.100.255, port scan\n2001:db8::/32\tbad bot\n",
        r#"{"cidr":"192.0.2.7/32","sblid":"SBL1"}
           {"cidr":"198.51.100.0/24","rir":"arin"}
           {"cidr":"2001:db8::/32","rir":"arin"}
           {"type":"metadata","timestamp":1700000000,"records":3}"#,
        "id,source,ip,reason\n1,CAPI,192.0.2.7,a/ssh-bf\n2,lists,198.51.100.0/24,b\n3,c,\"2001:db8::/32\",d\n",
    ] {
        assert_eq!(import(text, 3).unwrap(), expected, "{text:?}");
        let utf16: Vec<u8> =
            "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_list(&crate::text::decode_lossy(&utf16)).unwrap().prefixes, expected);
    }
    assert_eq!(
        read_list(&crate::text::decode_lossy(b"# caf\xe9\n192.0.2.7")).unwrap().prefixes,
        expected[..1]
    );
    assert_eq!(BanList::from_stored(String::new(), &write_list(&expected)).unwrap().prefixes, expected);
}

#[test]
fn a_file_that_is_no_list_replaces_none() {
    for (text, cause) in [
        ("", "has no address"),
        ("# only this\nip,reason\n", "has no address"),
        ("<html>\n<body>Too many requests</body>", "line 2 has no address"),
        ("{\"error\":\"limit\",\"ip\":\"198.51.100.1\"}\n", "has no address"),
        ("192.0.2.777\n192.0.2.7", "line 1 has no address"),
        ("fe80::zz\n192.0.2.7", "line 1 has no address"),
        ("192.0.2.7\n192.0.2.0/33", "line 2 has no address"),
        ("allow 192.0.2.7;", "line 1 has words beside its address"),
        ("198.51.100.1 has exceeded its daily limit\n", "line 1 has words beside its address"),
        ("203.0.113.7\n198.51.100.1 - 429 Too Many Requests\n", "line 2 has words beside its address"),
        ("198.51.100.1-198.51.100.9 are over the limit\n", "line 1 has words beside its address"),
        ("198.51.100.0 /24\n", "line 1 has words beside its address"),
        ("192.0.2.0,192.0.2.255,NL", "line 1 has several addresses"),
        ("192.0.2.0;192.0.2.255;NL", "line 1 has several addresses"),
        ("192.0.2.0-192.0.2.9,192.0.2.20", "line 1 has several addresses"),
        ("203.0.113.7\n198.51.100.0/2", "line 2 has a subnet with host bits"),
        ("{\"cidr\":\"203.0.113.0/24\",\"sblid\":\"SBL1\"}\n", "lacks its last line"),
        ("192.0.2.1\n", "only the cluster's own addresses: 192.0.2.1 (the node host-1)"),
    ] {
        let error = import(text, 0).unwrap_err();
        assert!(error.error.contains(cause) && error.hint.is_some(), "{text:?}: {error:?}");
    }
}

#[test]
fn a_file_that_may_be_a_failed_download_does_not_shrink_a_list() {
    for (text, cause, mended) in [
        ("203.0.113.4", "ends in the middle of a line", "203.0.113.4\n"),
        (
            "198.51.100.1, you are over the limit\n",
            "words beside its only address",
            "198.51.100.1 # over the limit\n",
        ),
        (
            "Too many requests from\n198.51.100.1\n",
            "words beside its only address",
            "ip,why\n198.51.100.1,scan\n",
        ),
    ] {
        let error = import(text, 100).unwrap_err().error;
        assert!(error.contains(cause) && error.contains("from 100 to 1"), "{error}");
        assert_eq!(import(mended, 100).unwrap(), import(text, 1).unwrap());
    }
}

#[test]
fn only_the_bans_of_crowdsec_that_are_in_force_count() {
    let bans = "\
8,lists,Range:203.0.113.64/28,manual,ban,NL,\"64496 Example, Inc.\",4,3h59m58.2s,false,6
1,cscli,Ip:2001:db8::7,\"by hand; see #12, from 192.0.2.9 \"\"x\"\"\",ban,,,1,59s,false,1,machine
";
    for header in [CROWDSEC_HEADER, ""] {
        let banned = import(&[header, CROWDSEC_OTHERS, bans].concat(), 100).unwrap();
        assert_eq!(banned, ["203.0.113.64/28", "2001:db8::7"].map(net));
        assert_eq!(import(&[header, CROWDSEC_OTHERS].concat(), 100).unwrap(), []);
    }
    assert_eq!(import(CROWDSEC_HEADER, 100).unwrap(), []);
    // In another form, the rows must not pass as a list whose further columns mean nothing.
    let with_tabs = [CROWDSEC_HEADER, CROWDSEC_OTHERS].concat().replace(',', "\t");
    assert!(import(&with_tabs, 0).unwrap_err().error.contains("line 2 has no address"));
    for length in (0..CROWDSEC_HEADER.len() + 80).filter(|length| *length != CROWDSEC_HEADER.len()) {
        let cut = &[CROWDSEC_HEADER, bans].concat()[..length];
        assert!(import(cut, 100).is_err(), "{cut:?}");
    }
}

#[test]
fn an_import_spares_the_clusters_addresses_and_its_private_ranges() {
    let text = "0.0.0.0/0\n::/0\n10.0.0.0/8\n172.16.0.0/12\n224.0.0.0/3\n192.168.0.0/16\n192.0.2.0/29\n";
    assert_eq!(import(text, 0).unwrap(), ["192.0.2.0/32", "192.0.2.4/30", "192.168.0.0/16"].map(net));
}

#[test]
fn a_list_spares_a_node_and_a_bridge_that_are_younger_than_it() {
    let mut intent = intent();
    let late = intent.nodes.remove(&node_id(3)).unwrap();
    let prefixes = ["172.16.0.0/12", "192.0.2.0/24", "203.0.113.0/24"].map(net).to_vec();
    let target = BanTarget::List { name: name("drop"), prefixes: 3, digest: "a".to_owned() };
    intent.bans.insert("drop".to_owned(), Ban::new(target, "root@host-1", NOW));
    let lists = [(name("drop"), Arc::new(BanList { digest: "a".to_owned(), prefixes }))].into();
    let mut sources = Arc::new(BanSources { lists, ..BanSources::default() });
    let next = |tables: &BanTables, intent: &Intent, sources: &Arc<BanSources>| {
        tables.updated(intent, sources, Duration::from_secs(NOW), Duration::ZERO)
    };
    let banned = |tables: &BanTables| {
        ["192.0.2.3", "172.17.0.2", "192.0.2.4", "203.0.113.7"]
            .map(|it| tables.find(net(it).addr(), None).is_some())
    };
    let first = next(&BanTables::default(), &intent, &sources).unwrap();
    assert_eq!(banned(&first), [true; 4]);
    assert!(next(&first, &intent, &sources).is_none());

    intent.nodes.insert(late.id, late);
    let joined = next(&first, &intent, &sources).unwrap();
    assert_eq!(banned(&joined), [false, true, true, true]);

    let mut announce = |host: &[&str]| {
        let view = heard(&NodeFact { host: host.iter().map(|it| net(it)).collect(), ..fact(2, 1500) });
        let is_changed = Arc::make_mut(&mut sources).hosts.follow(&[node_id(2)], &intent, &view);
        (is_changed, Arc::clone(&sources))
    };
    // A worker cannot claim half of the Internet, and a change that concerns no entry compiles no list.
    let (_, harmless) = announce(&["198.51.100.2", "128.0.0.0/1", "203.0.0.0/16"]);
    assert!(Arc::ptr_eq(&next(&joined, &intent, &harmless).unwrap().lists, &joined.lists));
    let (_, with_bridge) = announce(&["172.17.0.0/16"]);
    assert_eq!(banned(&next(&joined, &intent, &with_bridge).unwrap()), [false, false, true, true]);
    assert!(!announce(&[]).0);
}
