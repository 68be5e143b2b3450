//! Entry points for fuzzing this crate. Each takes bytes and panics if a property does not hold. The
//! product does not use them.

use std::net::SocketAddr;
#[cfg(feature = "dtls")]
use std::sync::OnceLock;
#[cfg(feature = "dtls")]
use std::time::Duration;
use std::time::Instant;

#[cfg(feature = "dtls")]
use crate::Role;
#[cfg(feature = "dtls")]
use crate::dtls::{Association, Identity};
use crate::ice::{Agent, CheckResult, Credentials, Mode};
use crate::sdes::Crypto;
use crate::srtp::{GROWTH_MAX, Receiver, Sender};
use crate::stun::{self, Message, Writer};
use crate::{Fingerprint, MasterKey, Suite};

fn peer(port: u16) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], port))
}

/// The value of `a=crypto` or `a=fingerprint`. An accepted value survives writing and parsing
/// again.
pub fn fuzz_attribute(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(crypto) = Crypto::parse(text) {
        let again = Crypto::parse(&crypto.expose()).expect("our own line parses");
        assert_eq!((again.tag, again.key), (crypto.tag, crypto.key));
    }
    if let Some(fingerprint) = Fingerprint::parse(text) {
        assert_eq!(Fingerprint::parse(&fingerprint.to_string()), Some(fingerprint));
    }
    if let Some((ufrag, password)) = text.split_once(' ')
        && let Some(credentials) = Credentials::new(ufrag, password)
    {
        assert!(!format!("{credentials:?}").contains(&*credentials.password));
    }
}

/// The credentials of the agent in [`fuzz_ice`], and the user name in a request of its peer.
pub const ICE: (&str, &str, &str) = ("abcd", "0123456789012345678901", "abcd:wxyz");

/// A connectivity check with any attributes: each is a type, a length and a value. The first byte says
/// whether the message is authentic.
pub fn connectivity_check(data: &[u8]) -> Vec<u8> {
    const KINDS: [u16; 8] = [
        stun::USE_CANDIDATE,
        stun::PRIORITY,
        stun::ICE_CONTROLLED,
        stun::ICE_CONTROLLING,
        stun::USERNAME,
        stun::UNKNOWN_ATTRIBUTES,
        0x7f01,
        0xff01,
    ];
    let (&signed, mut rest) = data.split_first().unwrap_or((&0, &[]));
    let mut writer = Writer::new(stun::BINDING_REQUEST, [7; 12]);
    if signed & 2 == 0 {
        writer = writer.attribute(stun::USERNAME, ICE.2.as_bytes());
    }
    while let [kind, len, after @ ..] = rest {
        let (value, after) = after.split_at(usize::from(*len).min(after.len()));
        writer = writer.attribute(KINDS[usize::from(*kind) % KINDS.len()], value);
        rest = after;
    }
    writer.finish(Some(if signed & 1 == 0 { ICE.1 } else { "wrong" }))
}

/// STUN messages at an ICE agent: the bytes themselves, and a connectivity check made of them. Only an
/// authentic check changes where media goes, and no answer is much longer than its request.
pub fn fuzz_ice(data: &[u8]) {
    let ours = Credentials::new(ICE.0, ICE.1).expect("credentials");
    let mut agent = Agent::new(ours, Mode::Lite);
    agent.peer(&Credentials::new("wxyz", ICE.1).expect("credentials"), std::iter::empty());
    let now = Instant::now();
    let check = connectivity_check(data);
    for (port, message) in [(1, data), (2, &check)] {
        let before = agent.target();
        let authentic = Message::parse(message).is_some_and(|read| read.is_authentic(ICE.1));
        if let CheckResult::Answer { data: answer, moved } = agent.handle(now, peer(port), message)
        {
            let request = Message::parse(message).expect("only a request is answered");
            let answer = Message::parse(&answer).map(|read| (read, answer.len()));
            let (read, len) = answer.expect("our own answer parses");
            assert_eq!(read.transaction, request.transaction);
            assert!(len <= 3 * message.len(), "{len} for {}", message.len());
            assert_eq!(moved, agent.target() != before);
        }
        assert!(authentic || agent.target() == before, "a stranger has changed the target");
    }
}

/// SRTP and SRTCP. The first byte chooses the suite. The raw input must fail authentication. After
/// encryption it must be accepted exactly once, and only if it is unchanged.
pub fn fuzz_srtp(data: &[u8]) {
    let Some((&choice, packet)) = data.split_first() else { return };
    let suite = Suite::ALL[usize::from(choice) % Suite::ALL.len()];
    let key = MasterKey::generate(suite, |bytes| bytes.fill(9));
    let mut receiver = Receiver::new(&key, 0);
    let open = |receiver: &mut Receiver, packet: &[u8], is_rtcp| {
        let mut packet = packet.to_vec();
        let len = match is_rtcp {
            true => receiver.unprotect_rtcp(&mut packet),
            false => receiver.unprotect_rtp(&mut packet),
        };
        packet.truncate(len.ok()?);
        Some(packet)
    };
    for is_rtcp in [false, true] {
        assert_eq!(open(&mut receiver, packet, is_rtcp), None, "an authentic packet by chance");
        let mut sender = Sender::new(&key);
        let mut sealed = packet.to_vec();
        sealed.resize(packet.len() + GROWTH_MAX, 0);
        let len = match is_rtcp {
            true => sender.protect_rtcp(&mut sealed, packet.len()),
            false => sender.protect_rtp(&mut sealed, packet.len()),
        };
        let Ok(len) = len else { continue };
        sealed.truncate(len);
        let mut damaged = sealed.clone();
        damaged[usize::from(choice) % len] ^= 1 + choice / 2;
        assert_eq!(open(&mut receiver, &damaged, is_rtcp), None);
        assert_eq!(open(&mut receiver, &sealed, is_rtcp).as_deref(), Some(packet));
        assert_eq!(open(&mut receiver, &sealed, is_rtcp), None, "a repeated packet");
    }
}

/// Splits the input into length-prefixed pieces.
pub fn pieces(mut data: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (&[high, low], rest) = data.split_first_chunk::<2>()?;
        let len = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
        let (piece, rest) = rest.split_at(len);
        data = rest;
        Some(piece)
    })
}

/// One certificate for all inputs.
#[cfg(feature = "dtls")]
pub fn identity() -> &'static Identity {
    static IDENTITY: OnceLock<Identity> = OnceLock::new();
    IDENTITY.get_or_init(|| Identity::from_secret(&[7; 32]).expect("a certificate"))
}

/// DTLS records from two addresses, at a server and at a client. No handshake completes with a
/// certificate that was not signalled.
#[cfg(feature = "dtls")]
pub fn fuzz_dtls(data: &[u8]) {
    let theirs = vec![Fingerprint::of(b"a certificate that nobody has")];
    let new = |role| Association::new(identity(), role, theirs.clone(), peer(1));
    let mut server = new(Role::Server).expect("an association");
    let mut client = new(Role::Client).expect("an association");
    let mut now = Instant::now();
    client.connect(now, peer(2)).expect("a handshake begins");
    for (n, record) in (0..8u16).zip(pieces(data)) {
        now += Duration::from_millis(100);
        for association in [&mut server, &mut client] {
            let got = association.handle(now, peer(2 + n % 2), record);
            assert!(!matches!(got, Ok(Some(_))), "keys for a stranger");
            // A damaged handshake may fail when it is repeated.
            let _failed = association.tick(now);
            assert!(std::iter::from_fn(|| association.poll()).count() < 64);
            assert!(!association.is_done());
        }
    }
}
