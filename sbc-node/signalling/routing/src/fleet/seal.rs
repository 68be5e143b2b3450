//! The seal of a datagram between front and cell: one header, directly after the first line.
//!
//! ```text
//! Fleet-Seal: MAC UNIX-MS [INTERFACE TRANSPORT ADDRESS DOMAIN [CELL [NAME]]] SERIAL
//! ```
//!
//! The words in brackets are the claim: the peer from which a request has come, or to which it shall go. The MAC
//! covers all other bytes of the datagram, and the address of its receiver. So a seal fits no other
//! message and no other node, and [`Replays`] refuses its second use. Later releases may add words.
//!
//! The serial number makes two seals of one message differ even within one millisecond, as when a stalled
//! sender passes on a request and its retransmission together. Its bits are written as spaces (0) and tabs
//! (1): earlier releases would read another word as part of the claim, but they skip white space. The
//! receiver never decodes the number, and accepts a seal without one.

use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashSet;
use ring::hmac;

use crate::net::{DomainId, Target, Transport};

const HEADER: &[u8] = b"Fleet-Seal: ";
const MAC_DIGITS: usize = 32;
/// The most by which the time in a seal may differ from the receiver's.
const SKEW_MAX: Duration = Duration::from_secs(15);
/// Seals in one generation of [`Replays`]. A shard that gets more forgets them sooner.
const REPLAYS_MAX: usize = 500_000;

/// The peer behind the front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim<'a> {
    /// The name of the interface.
    pub interface: &'a str,
    /// Its transport is a plain one.
    pub peer: Target,
    /// The cell that sends the request; `None` from the front.
    pub cell: Option<&'a str>,
    /// The host name of a TLS peer. Only a cell writes it.
    pub name: Option<&'a str>,
}

/// The reason why a datagram of the link is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealFault {
    /// It has no seal, or one that cannot be read.
    Missing,
    /// No key fits: it is forged, changed, or meant for another address.
    Key,
    /// It is old, or the clocks differ.
    Time,
    Replayed,
    /// It is genuine, but its claim does not fit this node's interfaces.
    Claim,
}

impl SealFault {
    pub const ALL: [SealFault; 5] = [
        SealFault::Missing,
        SealFault::Key,
        SealFault::Time,
        SealFault::Replayed,
        SealFault::Claim,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            SealFault::Missing => "missing",
            SealFault::Key => "key",
            SealFault::Time => "time",
            SealFault::Replayed => "replayed",
            SealFault::Claim => "claim",
        }
    }
}

/// A datagram whose seal is genuine and recent.
#[derive(Debug)]
pub struct Opened<'a> {
    /// The datagram without its seal.
    pub message: Bytes,
    pub claim: Option<Claim<'a>>,
    mac: u128,
}

/// The fleet's keys. The first one seals, and all of them open.
#[derive(Clone)]
pub struct Keys {
    keys: Vec<hmac::Key>,
    /// The serial number of the next seal, shared by all shards. It wraps, but not within a millisecond.
    next_serial: Arc<AtomicU16>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}

impl Keys {
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Keys {
        let key = |secret: &str| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        Keys { keys: secrets.into_iter().map(key).collect(), next_serial: Arc::default() }
    }

    /// The message with a seal for the socket `to`; `None` if it has no first line.
    pub fn seal(
        &self,
        message: &[u8],
        claim: Option<Claim<'_>>,
        to: SocketAddr,
        unix_ms: u64,
    ) -> Option<Bytes> {
        let (first, rest) = split_line(message)?;
        let mut words = format!(" {unix_ms}");
        if let Some(Claim { interface, peer, cell, name }) = claim {
            write!(words, " {interface} {} {} {}", peer.transport, peer.addr, peer.domain.0)
                .ok()?;
            words.extend([cell, name].into_iter().map_while(|word| word).flat_map(|it| [" ", it]));
        }
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
        words.extend((0..u16::BITS).map(|bit| if serial & (1 << bit) == 0 { ' ' } else { '\t' }));
        words.push_str("\r\n");
        let mac = mac(self.keys.first()?, to, [first, words.as_bytes(), rest]);
        let mac = format!("{mac:0MAC_DIGITS$x}");
        Some([first, HEADER, mac.as_bytes(), words.as_bytes(), rest].concat().into())
    }

    /// Checks the seal of a datagram that has arrived at the socket `at`.
    ///
    /// # Errors
    /// The datagram counts for nothing.
    pub fn open<'a>(
        &self,
        data: &'a [u8],
        at: SocketAddr,
        unix_ms: u64,
    ) -> Result<Opened<'a>, SealFault> {
        let Parts { first, said, words, rest } = Parts::of(data).ok_or(SealFault::Missing)?;
        if !self.keys.iter().any(|key| mac(key, at, [first, words.as_bytes(), rest]) == said) {
            return Err(SealFault::Key);
        }
        let mut words = words.split_ascii_whitespace();
        let sealed_ms: u64 = words.next().and_then(|it| it.parse().ok()).ok_or(SealFault::Time)?;
        if Duration::from_millis(sealed_ms.abs_diff(unix_ms)) > SKEW_MAX {
            return Err(SealFault::Time);
        }
        let claim = match words.next() {
            Some(interface) => {
                let peer = peer(&mut words).ok_or(SealFault::Claim)?;
                Some(Claim { interface, peer, cell: words.next(), name: words.next() })
            }
            None => None,
        };
        Ok(Opened { message: [first, rest].concat().into(), claim, mac: said })
    }
}

/// A sealed datagram, cut where its header is.
struct Parts<'a> {
    first: &'a [u8],
    said: u128,
    /// The header's line after the MAC.
    words: &'a str,
    rest: &'a [u8],
}

impl<'a> Parts<'a> {
    fn of(data: &'a [u8]) -> Option<Parts<'a>> {
        let (first, rest) = split_line(data)?;
        let (line, rest) = split_line(rest.strip_prefix(HEADER)?)?;
        let (digits, words) = std::str::from_utf8(line).ok()?.split_at_checked(MAC_DIGITS)?;
        Some(Parts { first, said: u128::from_str_radix(digits, 16).ok()?, words, rest })
    }
}

/// The first line with its end, and the rest.
fn split_line(data: &[u8]) -> Option<(&[u8], &[u8])> {
    data.split_at_checked(memchr::memchr(b'\n', data)? + 1)
}

fn peer<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Target> {
    let name = words.next()?;
    let transport = Transport::ALL.into_iter().find(|known| known.as_str() == name)?;
    let addr = words.next()?.parse().ok()?;
    let domain = DomainId(words.next()?.parse().ok()?);
    Some(Target { domain, ..Target::new(transport, addr) })
}

/// The first half of HMAC-SHA-256. As a number, it is compared in constant time.
fn mac(key: &hmac::Key, receiver: SocketAddr, parts: [&[u8]; 3]) -> u128 {
    let ip = match receiver {
        SocketAddr::V4(addr) => addr.ip().to_ipv6_mapped(),
        SocketAddr::V6(addr) => *addr.ip(),
    };
    let mut context = hmac::Context::with_key(key);
    context.update(&ip.octets());
    context.update(&receiver.port().to_be_bytes());
    for part in parts {
        context.update(part);
    }
    context.sign().as_ref().first_chunk().map_or(0, |half| u128::from_be_bytes(*half))
}

/// The claims that a shard has accepted, for as long as their time would pass. A retransmission has a seal
/// of its own.
#[derive(Debug, Default)]
pub struct Replays {
    young: HashSet<u64>,
    old: HashSet<u64>,
    /// The time at which `young` becomes `old`.
    turn: Option<Instant>,
}

impl Replays {
    /// Notes a seal; `false` if it has been used before.
    pub fn is_new(&mut self, now: Instant, opened: &Opened<'_>) -> bool {
        if self.turn.is_none_or(|turn| turn <= now) || self.young.len() >= REPLAYS_MAX {
            self.old = std::mem::take(&mut self.young);
            // A seal from a clock that is ahead stays valid for twice the skew.
            self.turn = Some(now + SKEW_MAX * 2);
        }
        let fingerprint = u64::try_from(opened.mac >> 64).unwrap_or(0);
        !self.old.contains(&fingerprint) && self.young.insert(fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MESSAGE: &[u8] = b"OPTIONS sip:a SIP/2.0\r\nVia: SIP/2.0/UDP h\r\n\r\nbody";
    const NOW_MS: u64 = 1_800_000_000_000;

    fn cell() -> SocketAddr {
        "10.0.1.1:5070".parse().unwrap()
    }

    fn claim() -> Claim<'static> {
        let peer = Target::new(Transport::Tls, "[2001:db8::7]:40000".parse().unwrap());
        Claim {
            interface: "outside",
            peer: Target { domain: DomainId(7), ..peer },
            cell: Some("a"),
            name: Some("sip.example.com"),
        }
    }

    fn sealed() -> Bytes {
        Keys::new(["old"]).seal(MESSAGE, Some(claim()), cell(), NOW_MS).unwrap()
    }

    #[test]
    fn each_listed_key_opens_a_seal_and_no_other() {
        let sealed = sealed();
        let opened = Keys::new(["new", "old"]).open(&sealed, cell(), NOW_MS).unwrap();
        assert_eq!((&*opened.message, opened.claim), (MESSAGE, Some(claim())));
        assert_eq!(Keys::new(["new"]).open(&sealed, cell(), NOW_MS).err(), Some(SealFault::Key));
    }

    #[test]
    fn a_seal_fits_one_receiver_at_one_time_once() {
        let (keys, sealed) = (Keys::new(["old"]), sealed());
        let other = "10.0.2.1:5070".parse().unwrap();
        assert_eq!(keys.open(&sealed, other, NOW_MS).err(), Some(SealFault::Key));
        for unix_ms in [NOW_MS - 15_001, NOW_MS + 15_001] {
            assert_eq!(keys.open(&sealed, cell(), unix_ms).err(), Some(SealFault::Time));
        }
        let opened = keys.open(&sealed, cell(), NOW_MS - 15_000).unwrap();
        let (mut replays, start) = (Replays::default(), Instant::now());
        assert!(replays.is_new(start, &opened));
        for seconds in [0, 29, 30] {
            assert!(!replays.is_new(start + Duration::from_secs(seconds), &opened));
        }
    }

    #[test]
    fn copies_that_two_shards_seal_in_one_millisecond_are_not_replays() {
        let keys = Keys::new(["old"]);
        let shards = [keys.clone(), keys.clone()];
        let (mut replays, now) = (Replays::default(), Instant::now());
        for shard in shards.iter().cycle().take(1_000) {
            let sealed = shard.seal(MESSAGE, Some(claim()), cell(), NOW_MS).unwrap();
            let opened = keys.open(&sealed, cell(), NOW_MS).unwrap();
            assert!(replays.is_new(now, &opened));
            assert!(!replays.is_new(now, &opened));
        }
    }

    #[test]
    fn the_serial_number_adds_no_word_for_earlier_releases_to_misread() {
        let keys = Keys::new(["old"]);
        for _ in 0..4 {
            let sealed = keys.seal(MESSAGE, None, cell(), NOW_MS).unwrap();
            let words = Parts::of(&sealed).unwrap().words;
            assert_eq!(words.split_ascii_whitespace().collect::<Vec<_>>(), ["1800000000000"]);
        }
    }

    #[test]
    fn a_seal_without_a_serial_number_opens() {
        let keys = Keys::new(["old"]);
        let (first, rest) = split_line(MESSAGE).unwrap();
        let words = " 1800000000000 outside udp 192.0.2.1:5060 0\r\n".as_bytes();
        let digits = format!("{:032x}", mac(&keys.keys[0], cell(), [first, words, rest]));
        let sealed = [first, HEADER, digits.as_bytes(), words, rest].concat();
        let opened = keys.open(&sealed, cell(), NOW_MS).unwrap();
        assert_eq!(&*opened.message, MESSAGE);
        assert_eq!(opened.claim.unwrap().interface, "outside");
    }

    proptest! {
        #[test]
        fn no_changed_datagram_opens_as_another(at in 0..sealed().len(), byte: u8, is_cut: bool) {
            let mut data = sealed().to_vec();
            data[at] = byte;
            if is_cut {
                data.truncate(at);
            }
            if let Ok(opened) = Keys::new(["old"]).open(&data, cell(), NOW_MS) {
                prop_assert_eq!((&*opened.message, opened.claim), (MESSAGE, Some(claim())));
            }
        }
    }
}
