//! Tests of encrypted sides with real sockets.

use std::time::Instant;

use media_anchor::{Event, Latch, Protection, Side, SrtpKeys, StreamKind};
use media_crypto::dtls::{Association, Identity};
use media_crypto::srtp::{GROWTH_MAX, Receiver, Sender};
use media_crypto::{MasterKey, Role, Suite};
use media_types::Keys;

use crate::support::{Bench, ID, rtp};

pub(crate) fn seal(sender: &mut Sender, packet: &[u8]) -> Vec<u8> {
    let mut buffer = packet.to_vec();
    buffer.resize(packet.len() + GROWTH_MAX, 0);
    let len = sender.protect_rtp(&mut buffer, packet.len()).expect("encrypts");
    buffer.truncate(len);
    buffer
}

fn open(receiver: &mut Receiver, mut packet: Vec<u8>) -> Vec<u8> {
    let len = receiver.unprotect_rtp(&mut packet).expect("is authentic");
    packet.truncate(len);
    packet
}

#[test]
fn an_encrypted_endpoint_talks_to_a_plain_one() {
    let mut bench = Bench::new(41, 23_100..=23_139);
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let [to_a, to_b] = bench.call(StreamKind::Audio, (&alice, Latch::Auto), (&bob, Latch::Auto));
    let key = |n| MasterKey::generate(Suite::AeadAes256Gcm, |bytes| bytes.fill(n));
    let keys = SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false };
    let mut sender = Sender::new(&keys.theirs);
    let mut receiver = Receiver::new(&keys.ours, 0);
    let protection = Protection { keys: Keys::Sdes(keys), ..Protection::default() };
    bench.handle.protect(ID, 0, Side::A, &protection).expect("is bound");
    for sequence in 1..20 {
        // The longest packet that the relay takes grows when it is encrypted.
        let mut packet = rtp(sequence, 7);
        packet.resize(if sequence == 9 { 2_032 } else { 172 }, 9);
        alice.send_raw(to_a.rtp, &seal(&mut sender, &packet));
        assert_eq!(bob.receive(), (packet.clone(), to_b.rtp));
        packet.resize(if sequence == 9 { 2_048 } else { 172 }, 9);
        bob.send_raw(to_b.rtp, &packet);
        let (sealed, from) = alice.receive();
        // The SSRC differs, because another node may have sent with this key before.
        let opened = open(&mut receiver, sealed);
        assert_eq!((&opened[..8], &opened[12..]), (&packet[..8], &packet[12..]));
        assert_eq!(from, to_a.rtp);
    }
    assert_eq!(bench.handle.close(ID)[0].a.packets, 19);
}

#[test]
fn a_handshake_on_the_media_port_gives_the_keys() {
    let mut bench = Bench::new(37, 22_700..=22_739);
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let [to_a, to_b] = bench.call(StreamKind::Audio, (&alice, Latch::Auto), (&bob, Latch::Auto));
    let theirs = Identity::generate().expect("generates");
    let keys = Keys::Dtls {
        role: Role::Client,
        theirs: [theirs.fingerprint()].into_iter().collect(),
        agreed: None,
    };
    let protection = Protection { keys, ..Protection::default() };
    bench.handle.protect(ID, 0, Side::A, &protection).expect("is bound");
    let ours = vec![bench.anchor.fingerprint()];
    let mut phone = Association::new(&theirs, Role::Server, ours, alice.addr()).expect("is ready");
    let keys = loop {
        let (record, from) = alice.receive();
        assert_eq!(from, to_a.rtp);
        let keys = phone.handle(Instant::now(), from, &record).expect("no alert");
        while let Some((to, data)) = phone.poll() {
            alice.send_raw(to, &data);
        }
        if let Some(keys) = keys {
            break keys;
        }
    };
    let secured = bench.events.iter().find_map(|event| match event {
        Event::Secured { keys, .. } => Some(keys),
        _ => None,
    });
    assert_eq!(secured.map(|secured| secured.ours), Some(keys.theirs.clone()));
    alice.send_raw(to_a.rtp, &seal(&mut Sender::new(&keys.ours), &rtp(1, 7)));
    assert_eq!(bob.receive(), (rtp(1, 7), to_b.rtp));
}
