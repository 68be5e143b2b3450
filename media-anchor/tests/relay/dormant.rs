//! Tests of encrypted calls that another node had.

use std::net::SocketAddr;
use std::time::Duration;

use media_anchor::{
    InterfaceId, Latch, Protection, SecuredStream, SessionId, Side, SideSpec, SrtpKeys,
    StandbySide, StandbyStream, StreamKind,
};
use media_crypto::srtp::Sender;
use media_crypto::{MasterKey, Suite};
use media_types::{Keys, MediaError};

use crate::secured::seal;
use crate::steers;
use crate::support::{Bench, Endpoint, ID, remote, rtp, until};

const SPEC: SideSpec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };

/// A call of `alice`, who encrypts, and `bob`, as its record describes it.
fn recorded(ports: [u16; 2], alice: &Endpoint, bob: &Endpoint) -> (SecuredStream, Sender) {
    let key = |n| MasterKey::generate(Suite::AeadAes256Gcm, |bytes| bytes.fill(n));
    let keys = SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false };
    let sender = Sender::new(&keys.theirs);
    let side = |endpoint: &Endpoint, port| StandbySide {
        spec: SPEC,
        port,
        remote: Some(remote(endpoint.addr(), Latch::Auto)),
        source: None,
        latched: Some(endpoint.addr()),
    };
    let [a, b] = ports;
    let stream = StandbyStream { kind: StreamKind::Audio, a: side(alice, a), b: side(bob, b) };
    let encrypted = Protection { keys: Keys::Sdes(keys), ..Protection::default() };
    (SecuredStream { stream, protections: [encrypted, Protection::default()] }, sender)
}

#[test]
fn packets_are_relayed_before_a_shard_has_the_call_and_afterwards() {
    let mut bench = Bench::new(38, 22_800..=22_839);
    let Some(mut dormant) = bench.anchor.dormant() else {
        assert!(!steers(&bench));
        return;
    };
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let [to_a, to_b] = [22_800, 22_802].map(|port| SocketAddr::from(([127, 77, 38, 1], port)));
    let (secured, mut sender) = recorded([to_a.port(), to_b.port()], &alice, &bob);
    dormant.prepare(ID, &[Some(secured.clone())]).expect("prepares");
    let mut talk = |sequence| {
        alice.send_raw(to_a, &seal(&mut sender, &rtp(sequence, 7)));
        assert_eq!(bob.receive(), (rtp(sequence, 7), to_b));
    };
    talk(1);
    assert_eq!(bench.anchor.totals().sessions, 0);

    bench.handle.open(ID, Some(Duration::from_secs(60))).expect("opens");
    let SecuredStream { stream, protections } = secured;
    let sides = [(Side::A, stream.a), (Side::B, stream.b)];
    for ((side, known), protection) in sides.into_iter().zip(&protections) {
        let local = bench.handle.bind_at(ID, 0, stream.kind, side, SPEC, known.port);
        assert_eq!(local.expect("has the port").rtp.port(), known.port);
        bench.handle.restore(ID, 0, side, known.latched.unwrap()).expect("restores");
        bench.handle.protect(ID, 0, side, protection).expect("protects");
        bench.handle.remote(ID, 0, side, &known.remote.unwrap(), false).expect("takes it");
    }
    talk(2);
    // The shard has the call now. A late view of the tables may still name its former node.
    dormant.dismiss(ID);
    assert_eq!(dormant.prepare(ID, &[]), Err(MediaError::Unknown));
    dormant.dismiss(ID);
    talk(3);
    until("the session counts", || bench.anchor.totals().sessions == 1);
    assert_eq!(bench.handle.close(ID)[0].a.packets, 3);
    until("the session is gone", || bench.anchor.totals().sessions == 0);
    dormant.prepare(ID, &[]).expect("the call may come from another node again");
}

#[test]
fn the_ports_of_a_call_that_ended_elsewhere_are_free() {
    let mut bench = Bench::new(39, 22_900..=22_903);
    let Some(mut dormant) = bench.anchor.dormant() else {
        assert!(!steers(&bench));
        return;
    };
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let (secured, _) = recorded([22_900, 22_902], &alice, &bob);
    let another = SessionId(99);
    bench.handle.open(another, None).expect("opens");
    let mut bind = || bench.handle.bind_at(another, 0, StreamKind::Audio, Side::A, SPEC, 22_900);
    dormant.prepare(ID, &[Some(secured)]).expect("prepares");
    bind().expect_err("the port is taken");
    dormant.dismiss(ID);
    bind().expect("the port is free");
}
