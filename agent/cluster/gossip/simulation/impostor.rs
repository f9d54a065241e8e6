//! Tests with a member that speaks in another one's name, or lies about it. It has the gossip key, but not the key with
//! which the other one signs.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::model::NodeId;

use super::world::{World, addr, id};
use super::{all_alive, settled};
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::node::Input;
use crate::gossip::samples::keys;
use crate::gossip::seal::Sealer;
use crate::gossip::wire::Payload;

const SIZE: usize = 4;
const VICTIM: usize = 1;
const LIAR: usize = 3;
const OTHERS: [usize; 3] = [0, 2, LIAR];

/// Checks that datagrams alone carry the victim's changes to the others, and theirs to the victim.
fn assert_takes_part(world: &mut World) {
    world.run_until("all alive", all_alive);
    world.tcp = false;
    for (owner, endpoint) in [(VICTIM, 20), (0, 21)] {
        world.announce(owner, &[endpoint]);
        let took = world.run_until("the change", |world| world.all_show(owner, &[endpoint]));
        assert!(took < Duration::from_secs(1), "{took:?}");
    }
    world.tcp = true;
}

/// Tells the others about a member, in an exchange and in a datagram.
fn spread(world: &mut World, member: &foca::Member<MemberIdentity>, liar: &mut Sealer) {
    for index in [0, 2] {
        world.input(index, Input::Members(vec![member.clone()]));
        let [src, dst] = [LIAR, index].map(|index| MemberIdentity::new(id(index), addr(index), 1));
        let header = foca::Header { src, src_incarnation: 0, dst, message: foca::Message::Gossip };
        let packet = postcard::to_stdvec(&(header, 1_u16.to_be_bytes(), member)).unwrap();
        world.input(index, Input::Datagram(liar.seal(&Payload::Swim(&packet).encode()), addr(LIAR)));
    }
}

#[test]
fn a_datagram_of_an_invented_boot_does_not_keep_a_node_out() {
    let mut world = settled(SIZE);
    for index in OTHERS {
        let forged = Sealer::new(&keys(), id(VICTIM), u64::MAX).seal(b"");
        world.input(index, Input::Datagram(forged, addr(VICTIM)));
    }
    world.check =
        Box::new(|index, snapshot| assert_eq!(snapshot.alive.len(), SIZE, "{index} has lost a member"));
    world.run_for(Duration::from_secs(10));
    assert_takes_part(&mut world);
}

#[test]
fn an_invented_identity_does_not_keep_a_node_out_however_often_it_is_repeated() {
    let later_boot = MemberIdentity::new(id(VICTIM), addr(LIAR), u64::MAX);
    let mut last_renewal = MemberIdentity::new(id(VICTIM), addr(VICTIM), 1);
    last_renewal.renewal = u32::MAX;
    for lie in [foca::Member::alive(later_boot), foca::Member::new(last_renewal, 0, foca::State::Down)] {
        let (mut world, mut liar) = (settled(SIZE), Sealer::new(&keys(), id(LIAR), 1));
        for _ in 0..10 {
            spread(&mut world, &lie, &mut liar);
            world.run_for(Duration::from_secs(1));
        }
        spread(&mut world, &lie, &mut liar);
        assert_takes_part(&mut world);

        // The victim's real boots still count, also those of a version that signs no datagrams.
        for (boot, signs) in [(2, true), (3, false)] {
            world.signs = signs;
            world.boot(VICTIM, boot);
            world.announce(VICTIM, &[]);
            world.announce(0, &[]);
            world.run_for(Duration::from_secs(10));
            assert_takes_part(&mut world);
        }
    }
}

#[test]
fn nodes_that_sign_work_beside_those_that_do_not() {
    let mut world = settled(SIZE);
    world.signs = false;
    world.boot(VICTIM, 2);
    world.announce(VICTIM, &[]);
    world.run_for(Duration::from_secs(5));
    assert_takes_part(&mut world);
}

#[test]
fn invented_members_get_few_datagrams_and_none_at_a_reserved_address() {
    let mut world = settled(SIZE);
    let invent = |number: u128, addr: SocketAddr| {
        foca::Member::alive(MemberIdentity::new(NodeId::from_bytes(number.to_be_bytes()), addr, 1))
    };
    // The world fails for a datagram to an address that none of its nodes has.
    let mut members = vec![invent(0, "127.0.0.1:7946".parse().unwrap())];
    members.extend((1..1000).map(|number| invent(number, addr(LIAR))));
    let before = world.bytes_sent.0;
    world.input(0, Input::Members(members));
    let sent = world.bytes_sent.0 - before;
    assert!((1..100 * 300).contains(&sent), "{sent} bytes");
    assert_takes_part(&mut world);
}
