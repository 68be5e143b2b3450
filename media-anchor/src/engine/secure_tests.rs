//! Tests of encrypted sides. The endpoints use `media-crypto` themselves.

use std::net::SocketAddr;

use media_crypto::dtls::{Association, Identity};
use media_crypto::ice::{Candidate, Credentials, Mode, Peer};
use media_crypto::srtp::{GROWTH_MAX, Receiver, Sender};
use media_crypto::stun::{self, Writer};
use media_crypto::{Fingerprint, MasterKey, Role, Suite};
use media_types::{Feedback, Ice, Keys, Latch, SrtpKeys};
use smallvec::SmallVec;

use super::tests::{Bench, endpoint, remote};
use super::*;
use crate::offload::{Path, UserspaceReason};
use crate::stats::DropReason;

pub(super) fn nat() -> SocketAddr {
    ([203, 0, 113, 9], 9_000).into()
}

pub(super) fn rtp(sequence: u16) -> Vec<u8> {
    let [high, low] = sequence.to_be_bytes();
    [&[0x80, 8, high, low, 0, 0, 0, 160, 0, 0, 0, 7][..], b"some speech"].concat()
}

/// A receiver report on the source in [`rtp`].
fn report() -> Vec<u8> {
    let mut report = vec![0x81, 201, 0, 7, 0, 0, 0, 9, 0, 0, 0, 7];
    report.resize(32, 0);
    report
}

pub(super) fn keys(suite: Suite, ours: u8, theirs: u8) -> SrtpKeys {
    let key = |n| MasterKey::generate(suite, |bytes| bytes.fill(n));
    SrtpKeys { ours: key(ours), theirs: key(theirs), mki_len: 0, has_plain_rtcp: false }
}

pub(super) fn sdes(keys: &SrtpKeys) -> Protection {
    Protection { keys: Keys::Sdes(keys.clone()), ..Protection::default() }
}

/// An endpoint with the keys that the engine has for its side.
pub(super) struct Phone {
    sender: Sender,
    receiver: Receiver,
}

impl Phone {
    pub(super) fn new(engine: &SrtpKeys) -> Phone {
        Phone {
            sender: Sender::new(&engine.theirs),
            receiver: Receiver::new(&engine.ours, engine.mki_len),
        }
    }

    pub(super) fn seal(&mut self, packet: &[u8]) -> Vec<u8> {
        let mut buffer = packet.to_vec();
        buffer.resize(packet.len() + GROWTH_MAX, 0);
        let len = match packet[1] {
            200..=206 => self.sender.protect_rtcp(&mut buffer, packet.len()).unwrap(),
            _ => self.sender.protect_rtp(&mut buffer, packet.len()).unwrap(),
        };
        buffer.truncate(len);
        buffer
    }

    pub(super) fn open(&mut self, mut packet: Vec<u8>) -> Vec<u8> {
        let len = match packet[1] {
            200..=206 => self.receiver.unprotect_rtcp(&mut packet).unwrap(),
            _ => self.receiver.unprotect_rtp(&mut packet).unwrap(),
        };
        packet.truncate(len);
        packet
    }
}

impl Bench {
    /// Protects a side in a new call. Our packets keep their SSRCs.
    pub(super) fn protect(&mut self, side: Side, protection: Protection) {
        self.protect_as(side, protection, false);
    }

    /// Protects a side. If the call was `taken` over, our packets get other SSRCs.
    fn protect_as(&mut self, side: Side, protection: Protection, taken: bool) {
        let offset = if taken { 1_001 } else { 0 };
        let protect = Box::new(Protect { protection, taken, offset });
        self.command(Command::Protect { id: self.id(), stream: 0, side, protect });
    }

    /// Sends media of `side` and returns what the other endpoint receives.
    pub(super) fn speak(&mut self, side: Side, data: &[u8]) -> Vec<u8> {
        let (verdict, sent) = self.pass_on(side, Component::Rtp, endpoint(side), data);
        let Verdict::Relay { to, .. } = verdict else { panic!("{verdict:?}") };
        assert_eq!(to, endpoint(side.other()));
        sent
    }

    fn dropped(&self, reason: DropReason) -> u32 {
        self.cell.stats().a.dropped[reason.index()]
    }
}

#[test]
fn a_side_with_sdes_keys_talks_to_a_plain_one() {
    for suite in Suite::ALL {
        let keys = keys(suite, 1, 2);
        let mut phone = Phone::new(&keys);
        let mut bench = Bench::call(Latch::Auto);
        bench.protect(Side::A, sdes(&keys));
        for sequence in [65_534, 65_535, 0, 1] {
            let sealed = phone.seal(&rtp(sequence));
            assert_eq!(bench.speak(Side::A, &sealed), rtp(sequence), "{suite:?}");
            let sent = bench.speak(Side::B, &rtp(sequence));
            assert_ne!(sent, rtp(sequence));
            assert_eq!(phone.open(sent), rtp(sequence.wrapping_sub(1 << 15)), "{suite:?}");
        }
        let stats = bench.cell.stats();
        assert_eq!((stats.a.packets, stats.a.lost, stats.b.packets), (4, 0, 4));
        bench.pass(1_000);
        assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Transform); 2]);
        assert_eq!(bench.changes, []);
    }
}

#[test]
fn rfc4103_text_passes_unchanged_between_srtp_and_rtp_and_in_the_kernel() {
    // Redundancy (RFC 2198) with one empty generation, and then the primary block.
    let text = |sequence: u8, text: &str| {
        let header = [0x80, 100, 0, sequence, 0, 0, sequence, 44, 0, 0, 0, 7];
        [&header[..], &[0x80 | 98, 4, 0xb0, 0, 98], text.as_bytes()].concat()
    };
    let keys = keys(Suite::AesCm128HmacSha1_80, 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::call(Latch::Auto);
    let (id, kind) = (bench.id(), StreamKind::Application);
    bench.command(Command::Kind { id, stream: 0, kind, dscp: [None; 2] });
    bench.protect(Side::A, sdes(&keys));
    for (sequence, typed) in (1..).zip(["\u{feff}", "", "help", "å\u{8}"]) {
        let packet = text(sequence, typed);
        assert_eq!(bench.speak(Side::A, &phone.seal(&packet)), packet);
        assert_eq!(phone.open(bench.speak(Side::B, &packet)), packet);
        // Nothing is sent while nobody types.
        bench.pass(5_000);
    }
    bench.protect(Side::A, Protection::default());
    bench.pass(1_000);
    let is_plain = |change: &FlowChange| matches!(change, FlowChange::Install(flow) if flow.kind == kind && flow.renumbering.is_none());
    assert_eq!(bench.changes.iter().filter(|change| is_plain(change)).count(), 2);
}

#[test]
fn two_sides_with_different_keys() {
    let (a, b) = (keys(Suite::AeadAes256Gcm, 1, 2), keys(Suite::AesCm128HmacSha1_32, 3, 4));
    let (mut alice, mut bob) = (Phone::new(&a), Phone::new(&b));
    let mut bench = Bench::call(Latch::Off);
    bench.protect(Side::A, sdes(&a));
    bench.protect(Side::B, sdes(&b));
    let sent = bench.speak(Side::A, &alice.seal(&rtp(1)));
    assert_eq!(bob.open(sent), rtp(1));
    let sent = bench.speak(Side::B, &bob.seal(&rtp(1)));
    assert_eq!(alice.open(sent), rtp(1));
}

#[test]
fn the_first_authentic_packet_latches_its_source_and_others_change_nothing() {
    let keys = keys(Suite::AesCm128HmacSha1_80, 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::call(Latch::Auto);
    bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Force));
    bench.protect(Side::A, sdes(&keys));
    let stranger = SocketAddr::from(([203, 0, 113, 66], 6_000));
    for sequence in 0..10 {
        let forged = [rtp(sequence), vec![0; 10]].concat();
        let judged = bench.raw(Side::A, Component::Rtp, stranger, &forged);
        assert_eq!(judged, Verdict::Drop(DropReason::Auth));
    }
    assert_eq!(bench.cell.stats().a.latched, None);
    let sealed = phone.seal(&rtp(1));
    let judged = bench.raw(Side::A, Component::Rtp, nat(), &sealed);
    assert!(matches!(judged, Verdict::Relay { .. }), "{judged:?}");
    assert_eq!(bench.cell.stats().a.latched, Some(nat()));
    let judged = bench.raw(Side::A, Component::Rtp, nat(), &sealed);
    assert_eq!(judged, Verdict::Drop(DropReason::Auth), "a replay");
    let judged = bench.raw(Side::A, Component::Rtp, stranger, &sealed);
    assert_eq!(judged, Verdict::Drop(DropReason::Source));
    assert_eq!((bench.dropped(DropReason::Auth), bench.dropped(DropReason::Source)), (11, 1));
}

#[test]
fn an_old_packet_that_somebody_repeats_after_an_answer_latches_nothing() {
    let keys = keys(Suite::AesCm128HmacSha1_80, 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::call(Latch::Auto);
    bench.protect(Side::A, sdes(&keys));
    let old: Vec<_> = [1, 2, 1_500].map(|sequence| phone.seal(&rtp(sequence))).into();
    old.iter().for_each(|sealed| drop(bench.speak(Side::A, sealed)));
    bench.protect(Side::A, sdes(&keys));
    bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
    for sealed in &old {
        let judged = bench.raw(Side::A, Component::Rtp, nat(), sealed);
        assert!(matches!(judged, Verdict::Drop(_)), "{judged:?}");
    }
    assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(1_501))), rtp(1_501));
    // The phone itself may move.
    bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
    let judged = bench.raw(Side::A, Component::Rtp, nat(), &phone.seal(&rtp(1_502)));
    assert!(matches!(judged, Verdict::Relay { .. }), "{judged:?}");
}

#[test]
fn state_lasts_as_long_as_its_keys() {
    let first = keys(Suite::AeadAes128Gcm, 1, 2);
    let mut phone = Phone::new(&first);
    let mut bench = Bench::call(Latch::Auto);
    bench.protect(Side::A, sdes(&first));
    for sequence in [40_000, 65_535, 10] {
        bench.speak(Side::A, &phone.seal(&rtp(sequence)));
        let sent = bench.speak(Side::B, &rtp(sequence));
        phone.open(sent);
    }
    // A session refresh: the phone's rollover counter stays 1.
    bench.protect(Side::A, sdes(&first));
    assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(11))), rtp(11));
    let sent = bench.speak(Side::B, &rtp(11));
    // Our numbers began at 40,000 - 32,768, and have left out the first jump.
    assert_eq!(phone.open(sent), rtp(7_245));
    // The phone changes its key, and we keep ours.
    let second = SrtpKeys { theirs: keys(Suite::AeadAes128Gcm, 0, 5).theirs, ..first };
    bench.protect(Side::A, sdes(&second));
    let sent = bench.speak(Side::B, &rtp(12));
    assert_eq!(phone.open(sent), rtp(7_246));
    let mut phone = Phone::new(&second);
    assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(13))), rtp(13));
    // Both change. The phone sees a new source, whose rollover counter is 0.
    let third = keys(Suite::AesCm128HmacSha1_80, 6, 7);
    bench.protect_as(Side::A, sdes(&third), true);
    let mut phone = Phone::new(&third);
    assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(14))), rtp(14));
    let sent = bench.speak(Side::B, &rtp(14));
    assert_eq!(phone.open(sent)[8..12], 1_008u32.to_be_bytes());
}

#[test]
fn another_node_continues_with_the_same_keys() {
    let keys = keys(Suite::AeadAes128Gcm, 1, 2);
    let mut phone = Phone::new(&keys);
    for sequence in [0, 30_000, 60_000, 20_000, 50_000] {
        phone.seal(&rtp(sequence));
    }
    let mut bench = Bench::call(Latch::Auto);
    bench.protect_as(Side::A, sdes(&keys), true);
    assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(50_001))), rtp(50_001));
    let sent = bench.speak(Side::B, &rtp(50_001));
    let opened = phone.open(sent);
    assert_eq!(opened[8..12], 1_008u32.to_be_bytes(), "no index is used twice");
    // The phone reports on the source by its new name.
    let mut about = report();
    about[8..12].copy_from_slice(&1_008u32.to_be_bytes());
    about[18..20].copy_from_slice(&opened[2..4]);
    let rtcp = SocketAddr::new(endpoint(Side::A).ip(), endpoint(Side::A).port() + 1);
    let (_, sent) = bench.pass_on(Side::A, Component::Rtcp, rtcp, &phone.seal(&about));
    let mut original = report();
    original[18..20].copy_from_slice(&50_001u16.to_be_bytes());
    assert_eq!(sent, original);
}

#[test]
fn rfc5761_reports_use_one_port_on_one_side_and_two_on_the_other() {
    let keys = keys(Suite::AesCm128HmacSha1_32, 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::call(Latch::Auto);
    let mut mux = remote(endpoint(Side::A), Latch::Auto);
    mux.rtcp_mux = true;
    bench.signal(Side::A, &mux);
    bench.protect(Side::A, sdes(&keys));
    bench.speak(Side::A, &phone.seal(&rtp(1)));
    let at = endpoint(Side::A);
    let (verdict, sent) = bench.pass_on(Side::A, Component::Rtp, at, &phone.seal(&report()));
    let rtcp = SocketAddr::new(endpoint(Side::B).ip(), endpoint(Side::B).port() + 1);
    let expected = Verdict::Relay { by: 21, to: rtcp, component: Component::Rtcp, len: 32 };
    assert_eq!((verdict, sent), (expected, report()));
    let (verdict, sent) = bench.pass_on(Side::B, Component::Rtcp, rtcp, &report());
    let len = 32 + 14;
    let expected = Verdict::Relay { by: 10, to: at, component: Component::Rtcp, len };
    assert_eq!(verdict, expected);
    assert_eq!(phone.open(sent), report());
}

#[test]
fn rfc4585_feedback_goes_only_to_those_who_understand_it() {
    let mut bench = Bench::call(Latch::Off);
    bench.protect(Side::A, Protection { feedback: Feedback::ALL, ..Protection::default() });
    let nack = [0x81, 205, 0, 3, 0, 0, 0, 9, 0, 0, 0, 7, 0, 1, 0, 0];
    let both = [&report()[..], &nack].concat();
    let rtcp = SocketAddr::new(endpoint(Side::A).ip(), endpoint(Side::A).port() + 1);
    let (_, sent) = bench.pass_on(Side::A, Component::Rtcp, rtcp, &both);
    assert_eq!(sent, report());
    assert_eq!(bench.raw(Side::A, Component::Rtcp, rtcp, &nack), Verdict::Consumed);
    bench.protect(Side::B, Protection { feedback: Feedback::ALL, ..Protection::default() });
    let (_, sent) = bench.pass_on(Side::A, Component::Rtcp, rtcp, &both);
    assert_eq!(sent, both);
}

fn credentials(ufrag: &str) -> Credentials {
    Credentials::new(ufrag, "0123456789012345678901").unwrap()
}

fn them() -> Peer {
    Peer { credentials: credentials("them"), candidates: Vec::new() }
}

fn ice() -> Ice {
    Ice { ours: credentials("ours"), theirs: [them()].into_iter().collect(), mode: Mode::Lite }
}

/// A connectivity check that nominates its address.
fn check(password: &str) -> Vec<u8> {
    let request = Writer::new(stun::BINDING_REQUEST, [9; 12]);
    let request = request.attribute(stun::USERNAME, b"ours:them");
    request.attribute(stun::USE_CANDIDATE, &[]).finish(Some(password))
}

#[test]
fn rfc8445_media_comes_from_and_goes_to_the_checked_address() {
    let keys = keys(Suite::AeadAes128Gcm, 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::call(Latch::Auto);
    bench.protect(Side::A, Protection { ice: Some(ice()), ..sdes(&keys) });
    let refused = Verdict::Drop(DropReason::Source);
    let sealed = phone.seal(&rtp(1));
    assert_eq!(bench.raw(Side::A, Component::Rtp, endpoint(Side::A), &sealed), refused);
    let unknown = bench.raw(Side::B, Component::Rtp, endpoint(Side::B), &rtp(1));
    assert_eq!(unknown, Verdict::Drop(DropReason::NoPeer));
    let wrong = check("another password, 22 b");
    assert!(matches!(bench.raw(Side::A, Component::Rtp, nat(), &wrong), Verdict::Answer { .. }));
    assert_eq!(bench.cell.stats().a.latched, None);

    let right = check("0123456789012345678901");
    let (_, answer) = bench.pass_on(Side::A, Component::Rtp, nat(), &right);
    assert!(stun::Message::parse(&answer).unwrap().is_authentic("0123456789012345678901"));
    assert_eq!(bench.cell.stats().a.latched, Some(nat()));
    let (verdict, sent) = bench.pass_on(Side::A, Component::Rtp, nat(), &sealed);
    assert!(matches!(verdict, Verdict::Relay { .. }), "{verdict:?}");
    assert_eq!(sent, rtp(1));
    let (verdict, _) = bench.pass_on(Side::B, Component::Rtp, endpoint(Side::B), &rtp(2));
    assert!(matches!(verdict, Verdict::Relay { to, .. } if to == nat()), "{verdict:?}");
    // A new offer without an ICE restart changes nothing.
    bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
    assert_eq!(bench.cell.stats().a.latched, Some(nat()));
}

#[test]
fn a_full_agent_checks_the_usable_candidates_and_sends_media_where_it_was_answered() {
    let keys = keys(Suite::AeadAes128Gcm, 1, 2);
    let at = |address: &str, component| {
        let address = address.parse().unwrap();
        Candidate { priority: 1, component, address }
    };
    let refused = ["127.0.0.1:80", "169.254.169.254:80", "[2001:db8::1]:4000"];
    let mut peer = them();
    peer.candidates.extend(refused.map(|address| at(address, 1)));
    peer.candidates.extend([at(&nat().to_string(), 1), at("203.0.113.9:9001", 2)]);
    let full = Mode::Full { controls: false };
    let ice = Ice { theirs: [peer].into_iter().collect(), mode: full, ..ice() };
    let mut bench = Bench::call(Latch::Auto);
    bench.protect(Side::A, Protection { ice: Some(ice), ..sdes(&keys) });
    bench.pass(400);
    let checks = std::mem::take(&mut bench.records);
    let to: Vec<_> = checks.iter().map(|(port, to, _)| (*port, to.to_string())).collect();
    assert_eq!(to, [(10, nat().to_string()), (11, "203.0.113.9:9001".to_owned())]);
    let (verdict, _) = bench.pass_on(Side::B, Component::Rtp, endpoint(Side::B), &rtp(1));
    assert!(matches!(verdict, Verdict::Drop(_)), "nobody has answered: {verdict:?}");

    let request = stun::Message::parse(&checks[0].2).unwrap();
    assert_eq!(request.get(stun::USERNAME), Some(&b"them:ours"[..]));
    let answer = Writer::new(stun::BINDING_SUCCESS, request.transaction).mapped(nat());
    let answer = answer.finish(Some("0123456789012345678901"));
    assert_eq!(bench.raw(Side::A, Component::Rtp, nat(), &answer), Verdict::Consumed);
    assert_eq!(bench.cell.stats().a.latched, Some(nat()));
    let (verdict, _) = bench.pass_on(Side::B, Component::Rtp, endpoint(Side::B), &rtp(2));
    assert!(matches!(verdict, Verdict::Relay { to, .. } if to == nat()), "{verdict:?}");
}

fn dtls(role: Role, theirs: &[Fingerprint]) -> Protection {
    let keys = Keys::Dtls { role, theirs: theirs.iter().cloned().collect(), agreed: None };
    Protection { keys, ..Protection::default() }
}

/// Carries records between one of the engine's ports and a phone at `at` until both are quiet.
/// Returns the phone's keys, as the engine sees them.
fn shake(
    bench: &mut Bench,
    component: Component,
    phone: &mut Association,
    at: SocketAddr,
) -> Option<SrtpKeys> {
    let us = super::tests::local(Side::A);
    let port = if component == Component::Rtp { 10 } else { 11 };
    let mut keys = None;
    for _ in 0..20 {
        while let Some((_, data)) = phone.poll() {
            bench.raw(Side::A, component, at, &data);
        }
        let records = std::mem::take(&mut bench.records);
        let (here, elsewhere): (Vec<_>, Vec<_>) = records.into_iter().partition(|r| r.0 == port);
        bench.records = elsewhere;
        for (_, to, data) in here {
            assert_eq!(to, at);
            let agreed = phone.handle(bench.now, us, &data).ok().flatten();
            keys = keys.or(agreed);
        }
    }
    keys.map(|keys| SrtpKeys {
        ours: keys.theirs,
        theirs: keys.ours,
        mki_len: 0,
        has_plain_rtcp: false,
    })
}

fn dtls_call(latch: Latch) -> (Bench, Identity, Identity) {
    let (ours, theirs) = (Identity::generate().unwrap(), Identity::generate().unwrap());
    let mut bench = Bench::new();
    bench.engine.identity = Some(ours.clone());
    bench.open();
    for side in Side::BOTH {
        let mut remote = remote(endpoint(side), latch);
        remote.rtcp_mux = true;
        bench.signal(side, &remote);
    }
    (bench, ours, theirs)
}

#[test]
fn rfc5764_a_handshake_gives_the_keys_whoever_begins_it() {
    for role in [Role::Client, Role::Server] {
        let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
        bench.protect(Side::A, dtls(role, &[theirs.fingerprint()]));
        let early = bench.raw(Side::B, Component::Rtp, endpoint(Side::B), &rtp(1));
        assert_eq!(early, Verdict::Drop(DropReason::Keys));
        let other = if role == Role::Client { Role::Server } else { Role::Client };
        let at = endpoint(Side::A);
        let mut phone = Association::new(&theirs, other, vec![ours.fingerprint()], at).unwrap();
        phone.connect(bench.now, super::tests::local(Side::A)).unwrap();
        let keys = shake(&mut bench, Component::Rtp, &mut phone, at).expect("keys");
        let agreed = Box::new(keys.clone());
        let (session, stream, side) = (bench.id(), 0, Side::A);
        assert_eq!(
            bench.events[1..],
            [
                Event::Secured { session, stream, side, keys: agreed },
                Event::Latched { session, stream, side, addr: at }
            ]
        );
        let mut phone = Phone::new(&keys);
        assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(2))), rtp(2));
        let sent = bench.speak(Side::B, &rtp(2));
        assert_eq!(phone.open(sent), rtp(2));
        // The next offer or answer names the same certificate.
        bench.protect(Side::A, dtls(role, &[theirs.fingerprint()]));
        assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(3))), rtp(3));
    }
}

#[test]
fn rfc5763_5_a_peer_with_another_certificate_is_reported_once() {
    let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
    let another = Identity::generate().unwrap().fingerprint();
    bench.protect(Side::A, dtls(Role::Server, &[another]));
    bench.events.clear();
    for _ in 0..2 {
        let at = endpoint(Side::A);
        let us = super::tests::local(Side::A);
        let fingerprints = vec![ours.fingerprint()];
        let mut phone = Association::new(&theirs, Role::Client, fingerprints, at).unwrap();
        phone.connect(bench.now, us).unwrap();
        shake(&mut bench, Component::Rtp, &mut phone, at);
    }
    let [Event::Insecure { side: Side::A, reason, .. }] = bench.events[..] else {
        panic!("{:?}", bench.events)
    };
    assert_eq!(reason, "the certificate is not the signalled one");
    assert_eq!(bench.cell.stats().a.latched, None);
}

#[test]
fn a_browser_that_is_faster_than_its_answer_moves_during_the_handshake() {
    let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
    let before = Ice { theirs: SmallVec::new(), ..ice() };
    bench.protect(Side::A, Protection { ice: Some(before), ..dtls(Role::Server, &[]) });
    let right = check("0123456789012345678901");
    bench.raw(Side::A, Component::Rtp, endpoint(Side::A), &right);
    let fingerprints = vec![ours.fingerprint()];
    let us = super::tests::local(Side::A);
    let mut phone = Association::new(&theirs, Role::Client, fingerprints, nat()).unwrap();
    phone.connect(bench.now, us).unwrap();
    let (_, hello) = phone.poll().unwrap();
    let early = bench.raw(Side::A, Component::Rtp, endpoint(Side::A), &hello);
    assert_eq!(early, Verdict::Drop(DropReason::Keys));
    // The answer comes, and the next record from another address.
    let answer = dtls(Role::Server, &[theirs.fingerprint()]);
    bench.protect(Side::A, Protection { ice: Some(ice()), ..answer });
    for (_, to, data) in std::mem::take(&mut bench.records) {
        assert_eq!(to, endpoint(Side::A));
        phone.handle(bench.now, us, &data).unwrap();
    }
    bench.raw(Side::A, Component::Rtp, nat(), &right);
    let keys = shake(&mut bench, Component::Rtp, &mut phone, nat()).expect("keys");
    let mut phone = Phone::new(&keys);
    let (_, sent) = bench.pass_on(Side::A, Component::Rtp, nat(), &phone.seal(&rtp(1)));
    assert_eq!(sent, rtp(1));
}

#[test]
fn a_lost_record_is_sent_again() {
    let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
    let mut known = remote(endpoint(Side::A), Latch::Auto);
    known.rtcp_mux = true;
    bench.signal(Side::A, &Remote { rtp: None, ..known });
    bench.protect(Side::A, dtls(Role::Client, &[theirs.fingerprint()]));
    assert!(bench.records.is_empty());
    bench.signal(Side::A, &known);
    assert_eq!(bench.records.len(), 1, "the address is known");
    bench.records.clear();
    bench.pass(1_000);
    assert!(!bench.records.is_empty());
    let at = endpoint(Side::A);
    let mut phone = Association::new(&theirs, Role::Server, vec![ours.fingerprint()], at).unwrap();
    assert!(shake(&mut bench, Component::Rtp, &mut phone, at).is_some());
    bench.pass(5_000);
    assert!(bench.records.is_empty());
}

#[test]
fn rfc5764_4_1_without_rtcp_mux_each_port_has_its_own_handshake() {
    for role in [Role::Client, Role::Server] {
        let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
        bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
        bench.protect(Side::A, dtls(role, &[theirs.fingerprint()]));
        let other = if role == Role::Client { Role::Server } else { Role::Client };
        let us = super::tests::local(Side::A);
        let rtcp = SocketAddr::new(endpoint(Side::A).ip(), endpoint(Side::A).port() + 1);
        let ports = [(Component::Rtp, endpoint(Side::A)), (Component::Rtcp, rtcp)];
        let [mut speech, mut reports] = ports.map(|(component, at)| {
            let fingerprints = vec![ours.fingerprint()];
            let mut phone = Association::new(&theirs, other, fingerprints, at).unwrap();
            phone.connect(bench.now, us).unwrap();
            let early = bench.raw(Side::A, Component::Rtcp, rtcp, &report());
            assert_eq!(early, Verdict::Drop(DropReason::Keys));
            let keys = shake(&mut bench, component, &mut phone, at).expect("keys");
            Phone::new(&keys)
        });
        assert_eq!(bench.speak(Side::A, &speech.seal(&rtp(1))), rtp(1));
        let (_, sent) = bench.pass_on(Side::A, Component::Rtcp, rtcp, &reports.seal(&report()));
        assert_eq!(sent, report());
        let sent = bench.speak(Side::B, &rtp(1));
        assert_eq!(speech.open(sent), rtp(1));
        let (_, sent) = bench.pass_on(Side::B, Component::Rtp, endpoint(Side::B), &report());
        assert_eq!(reports.open(sent), report());
        let secured = bench.events.iter().filter(|e| matches!(e, Event::Secured { .. }));
        assert_eq!(secured.count(), 1);
    }
}

#[test]
fn another_node_continues_with_agreed_keys_until_the_peer_changes() {
    let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
    let known = keys(Suite::AeadAes256Gcm, 1, 2);
    let mut phone = Phone::new(&known);
    bench.command(Command::Restore { id: bench.id(), stream: 0, side: Side::A, latched: nat() });
    let of = |identity: &Identity| Keys::Dtls {
        role: Role::Server,
        theirs: [identity.fingerprint()].into_iter().collect(),
        agreed: Some(Box::new(known.clone())),
    };
    let protection = Protection { ice: Some(ice()), keys: of(&theirs), ..Protection::default() };
    bench.protect_as(Side::A, protection.clone(), true);
    for sequence in [1, 2] {
        let (_, sent) = bench.pass_on(Side::A, Component::Rtp, nat(), &phone.seal(&rtp(sequence)));
        assert_eq!(sent, rtp(sequence));
        bench.protect_as(Side::A, protection.clone(), true);
    }
    // The call is transferred to a phone with another certificate.
    let third = Identity::generate().unwrap();
    bench.protect_as(Side::A, Protection { keys: of(&third), ..protection }, true);
    let fingerprints = vec![ours.fingerprint()];
    let mut next = Association::new(&third, Role::Client, fingerprints, nat()).unwrap();
    next.connect(bench.now, super::tests::local(Side::A)).unwrap();
    let keys = shake(&mut bench, Component::Rtp, &mut next, nat()).expect("keys");
    let (_, sent) = bench.pass_on(Side::A, Component::Rtp, nat(), &Phone::new(&keys).seal(&rtp(3)));
    assert_eq!(sent, rtp(3));
}

#[test]
fn rfc8842_4_a_transferred_browser_goes_on_with_its_association() {
    for role in [Role::Client, Role::Server] {
        let (mut bench, _, theirs) = dtls_call(Latch::Auto);
        // The call to the transfer target was offered what the browser had said.
        let first = Protection { ice: Some(ice()), ..dtls(role, &[theirs.fingerprint()]) };
        bench.protect(Side::A, first.clone());
        // Then the browser's leg comes, with the keys of its handshake in the former call.
        let known = keys(Suite::AeadAes128Gcm, 1, 2);
        let mut phone = Phone::new(&known);
        let mut moved = first;
        if let Keys::Dtls { agreed, .. } = &mut moved.keys {
            *agreed = Some(Box::new(known));
        }
        bench.protect_as(Side::A, moved, true);
        bench.raw(Side::A, Component::Rtp, nat(), &check("0123456789012345678901"));
        bench.records.clear();
        let (_, sent) = bench.pass_on(Side::A, Component::Rtp, nat(), &phone.seal(&rtp(1)));
        assert_eq!(sent, rtp(1));
        let (_, sent) = bench.pass_on(Side::B, Component::Rtp, endpoint(Side::B), &rtp(2));
        assert_eq!(phone.open(sent)[12..], rtp(2)[12..]);
        bench.pass(2_000);
        assert_eq!(bench.records, [], "no other handshake begins");
    }
}

#[test]
fn rfc5763_6_6_a_phone_with_another_port_begins_another_handshake() {
    for role in [Role::Client, Role::Server] {
        let (mut bench, ours, theirs) = dtls_call(Latch::Auto);
        let other = if role == Role::Client { Role::Server } else { Role::Client };
        let moved = SocketAddr::new(endpoint(Side::A).ip(), 5_000);
        for at in [endpoint(Side::A), moved] {
            let known = Remote { rtcp_mux: true, ..remote(at, Latch::Auto) };
            bench.protect(Side::A, dtls(role, &[theirs.fingerprint()]));
            bench.signal(Side::A, &known);
            let fingerprints = vec![ours.fingerprint()];
            let mut phone = Association::new(&theirs, other, fingerprints, at).unwrap();
            phone.connect(bench.now, super::tests::local(Side::A)).unwrap();
            let keys = shake(&mut bench, Component::Rtp, &mut phone, at).expect("keys");
            let mut phone = Phone::new(&keys);
            let (_, sent) = bench.pass_on(Side::A, Component::Rtp, at, &phone.seal(&rtp(1)));
            assert_eq!(sent, rtp(1));
            let (_, sent) =
                bench.pass_on(Side::B, Component::Rtp, endpoint(Side::B), &rtp(at.port()));
            assert_eq!(phone.open(sent)[12..], rtp(1)[12..]);
        }
    }
}

#[test]
fn a_fork_of_the_call_that_answers_last_has_the_keys_of_its_first_answer() {
    for role in [Role::Client, Role::Server] {
        let (mut bench, ours, first) = dtls_call(Latch::Auto);
        let second = Identity::generate().unwrap();
        let other = if role == Role::Client { Role::Server } else { Role::Client };
        let answer = |bench: &mut Bench, identity: &Identity, at| {
            bench.protect(Side::A, dtls(role, &[identity.fingerprint()]));
            bench.signal(Side::A, &Remote { rtcp_mux: true, ..remote(at, Latch::Auto) });
        };
        let ring = |bench: &mut Bench, identity: &Identity, at| {
            answer(bench, identity, at);
            let fingerprints = vec![ours.fingerprint()];
            let mut phone = Association::new(identity, other, fingerprints, at).unwrap();
            phone.connect(bench.now, super::tests::local(Side::A)).unwrap();
            shake(bench, Component::Rtp, &mut phone, at).expect("keys")
        };
        let keys = ring(&mut bench, &first, endpoint(Side::A));
        let mut phone = Phone::new(&keys);
        assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(1))), rtp(1));
        let mut another = Phone::new(&ring(&mut bench, &second, nat()));
        let (_, sent) = bench.pass_on(Side::A, Component::Rtp, nat(), &another.seal(&rtp(1)));
        assert_eq!(sent, rtp(1));

        bench.events.clear();
        bench.records.clear();
        answer(&mut bench, &first, endpoint(Side::A));
        assert_eq!(bench.records, [], "no other handshake begins");
        let (session, stream, side) = (bench.id(), 0, Side::A);
        let agreed = Box::new(keys);
        assert_eq!(bench.events[0], Event::Secured { session, stream, side, keys: agreed });
        assert_eq!(bench.speak(Side::A, &phone.seal(&rtp(2))), rtp(2));
        let sent = bench.speak(Side::B, &rtp(2));
        assert_eq!(phone.open(sent)[12..], rtp(2)[12..]);

        // Once the call is answered, another certificate belongs to a new peer, which starts a new
        // handshake.
        bench.command(Command::Settle { id: bench.id() });
        ring(&mut bench, &second, nat());
    }
}
