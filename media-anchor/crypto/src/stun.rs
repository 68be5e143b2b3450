//! STUN messages (RFC 8489): parsing, authentication with short-term credentials, writing.

use std::net::{IpAddr, SocketAddr};

use hmac::{Hmac, KeyInit, Mac};
use sha1::Sha1;

/// Identifies a transaction: the 96 bits after the magic cookie.
pub type TransactionId = [u8; 12];

const COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const HEADER: usize = 20;
/// Longer messages are refused; binding requests and their answers are far shorter.
const BYTES_MAX: usize = 1_280;
/// Maximum number of attributes that an error 420 lists.
const UNKNOWN_MAX: usize = 8;

pub const BINDING_REQUEST: u16 = 0x0001;
pub const BINDING_SUCCESS: u16 = 0x0101;
pub const BINDING_ERROR: u16 = 0x0111;

pub const USERNAME: u16 = 0x0006;
pub const MESSAGE_INTEGRITY: u16 = 0x0008;
pub const ERROR_CODE: u16 = 0x0009;
pub const UNKNOWN_ATTRIBUTES: u16 = 0x000a;
pub const MESSAGE_INTEGRITY_SHA256: u16 = 0x001c;
pub const XOR_MAPPED_ADDRESS: u16 = 0x0020;
pub const PRIORITY: u16 = 0x0024;
pub const USE_CANDIDATE: u16 = 0x0025;
pub const FINGERPRINT: u16 = 0x8028;
pub const ICE_CONTROLLED: u16 = 0x8029;
pub const ICE_CONTROLLING: u16 = 0x802a;

/// The CRC-32 in FINGERPRINT is XORed with this value, "STUN" in ASCII (§14.7).
const FINGERPRINT_XOR: u32 = 0x5354_554e;

/// Whether a datagram is STUN: it begins with two zero bits and has the magic cookie (RFC 7983 §7).
pub fn is_stun(data: &[u8]) -> bool {
    data.first().is_some_and(|first| *first < 4) && data.get(4..8) == Some(&COOKIE)
}

/// Whether the type of a STUN message says that it answers a binding request.
pub fn is_response(data: &[u8]) -> bool {
    let kind = data.first_chunk().map(|kind| u16::from_be_bytes(*kind));
    matches!(kind, Some(BINDING_SUCCESS | BINDING_ERROR))
}

/// A message with a well-formed header and attributes.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    data: &'a [u8],
    pub kind: u16,
    pub transaction: TransactionId,
    pub has_fingerprint: bool,
}

impl<'a> Message<'a> {
    /// `None` if the message is malformed, too long, or has a wrong FINGERPRINT.
    pub fn parse(data: &'a [u8]) -> Option<Message<'a>> {
        let head = data.first_chunk::<HEADER>()?;
        let kind = u16::from_be_bytes([head[0], head[1]]);
        let len = usize::from(u16::from_be_bytes([head[2], head[3]]));
        let fits = len % 4 == 0 && data.len() == HEADER + len && data.len() <= BYTES_MAX;
        if !is_stun(data) || !fits {
            return None;
        }
        let transaction = *head.last_chunk()?;
        let mut message = Message { data, kind, transaction, has_fingerprint: false };
        let mut at = HEADER;
        while at < data.len() {
            let (kind, value, end) = attribute(data, at)?;
            if kind == FINGERPRINT {
                // It must be the last attribute, and correct (§14.7).
                if end != data.len() || value != fingerprint(data.get(..at)?) {
                    return None;
                }
                message.has_fingerprint = true;
            }
            at = end;
        }
        Some(message)
    }

    /// The attributes up to and including MESSAGE-INTEGRITY. Those after it are not authenticated
    /// and must be ignored (§14.5).
    pub fn attributes(&self) -> impl Iterator<Item = (u16, &'a [u8])> {
        let (data, mut at) = (self.data, HEADER);
        std::iter::from_fn(move || {
            let (kind, value, end) = attribute(data, at)?;
            at = if kind == MESSAGE_INTEGRITY { data.len() } else { end };
            Some((kind, value))
        })
    }

    pub fn get(&self, kind: u16) -> Option<&'a [u8]> {
        self.attributes().find(|(k, _)| *k == kind).map(|(_, value)| value)
    }

    /// The error 420 for a request with attributes that must be understood (below 0x8000) and are
    /// not; `None` if it has none.
    pub fn refusal(&self, is_understood: impl Fn(u16) -> bool) -> Option<Writer> {
        let unknown = self.attributes().filter(|(kind, _)| *kind < 0x8000 && !is_understood(*kind));
        let list: Vec<u8> = unknown.take(UNKNOWN_MAX).flat_map(|(k, _)| k.to_be_bytes()).collect();
        let error = || Writer::error(self.transaction, 420, "Unknown Attribute");
        (!list.is_empty()).then(|| error().attribute(UNKNOWN_ATTRIBUTES, &list))
    }

    /// Whether the message has a MESSAGE-INTEGRITY made with this password.
    pub fn is_authentic(&self, password: &str) -> bool {
        let mut at = HEADER;
        while let Some((kind, value, end)) = attribute(self.data, at) {
            if kind == MESSAGE_INTEGRITY {
                let before = self.data.get(..at).unwrap_or_default();
                return integrity(before, password).verify_slice(value).is_ok();
            }
            at = end;
        }
        false
    }
}

/// Type and value of the attribute at offset `at`, and the offset of the next one.
fn attribute(data: &[u8], at: usize) -> Option<(u16, &[u8], usize)> {
    let head = data.get(at..)?.first_chunk::<4>()?;
    let len = usize::from(u16::from_be_bytes([head[2], head[3]]));
    let value = data.get(at + 4..at + 4 + len)?;
    let end = at + 4 + len.next_multiple_of(4);
    (end <= data.len()).then_some((u16::from_be_bytes([head[0], head[1]]), value, end))
}

/// The HMAC of MESSAGE-INTEGRITY over the bytes before it. The length in the header counts the
/// attribute itself (§14.5).
fn integrity(before: &[u8], password: &str) -> Hmac<Sha1> {
    let mut mac = <Hmac<Sha1> as KeyInit>::new_from_slice(password.as_bytes())
        .expect("HMAC takes keys of any length");
    let len = u16::try_from(before.len() + 24 - HEADER).unwrap_or(0);
    mac.update(before.get(..2).unwrap_or_default());
    mac.update(&len.to_be_bytes());
    mac.update(before.get(4..).unwrap_or_default());
    mac
}

fn fingerprint(before: &[u8]) -> [u8; 4] {
    let step = |sum: u32| if sum & 1 == 1 { sum >> 1 ^ 0xedb8_8320 } else { sum >> 1 };
    let byte = |sum: u32, b: &u8| (0..8).fold(sum ^ u32::from(*b), |sum, _| step(sum));
    let crc = !before.iter().fold(u32::MAX, byte);
    (crc ^ FINGERPRINT_XOR).to_be_bytes()
}

/// Writes a message attribute by attribute.
#[derive(Clone, Debug)]
pub struct Writer {
    data: Vec<u8>,
}

impl Writer {
    pub fn new(kind: u16, transaction: TransactionId) -> Writer {
        let mut data = Vec::with_capacity(128);
        data.extend(kind.to_be_bytes());
        data.extend([0, 0]);
        data.extend(COOKIE);
        data.extend(transaction);
        Writer { data }
    }

    /// An error response with ERROR-CODE (§14.8).
    pub fn error(transaction: TransactionId, code: u16, reason: &str) -> Writer {
        let [class, number] = [code / 100, code % 100].map(|part| u8::try_from(part).unwrap_or(0));
        let value = [&[0, 0, class, number], reason.as_bytes()].concat();
        Writer::new(BINDING_ERROR, transaction).attribute(ERROR_CODE, &value)
    }

    pub fn attribute(mut self, kind: u16, value: &[u8]) -> Writer {
        self.data.extend(kind.to_be_bytes());
        self.data.extend(u16::try_from(value.len()).unwrap_or(0).to_be_bytes());
        self.data.extend(value);
        self.data.resize(self.data.len().next_multiple_of(4), 0);
        self
    }

    /// Adds XOR-MAPPED-ADDRESS (§14.2).
    pub fn mapped(self, address: SocketAddr) -> Writer {
        let mask: Vec<u8> = self.data.get(4..HEADER).unwrap_or_default().to_vec();
        let (family, octets) = match address.ip().to_canonical() {
            IpAddr::V4(ip) => (1, ip.octets().to_vec()),
            IpAddr::V6(ip) => (2, ip.octets().to_vec()),
        };
        let mut value = vec![0, family];
        value.extend((address.port() ^ 0x2112).to_be_bytes());
        value.extend(octets.iter().zip(mask).map(|(octet, mask)| octet ^ mask));
        self.attribute(XOR_MAPPED_ADDRESS, &value)
    }

    /// Ends the message with MESSAGE-INTEGRITY, if there is a password, and FINGERPRINT.
    pub fn finish(mut self, password: Option<&str>) -> Vec<u8> {
        if let Some(password) = password {
            let tag = integrity(&self.data, password).finalize().into_bytes();
            self = self.attribute(MESSAGE_INTEGRITY, &tag);
        }
        // The checksum covers the length, and the length counts FINGERPRINT.
        self.set_length(8);
        let sum = fingerprint(&self.data);
        self.attribute(FINGERPRINT, &sum).data
    }

    /// Ends the message without MESSAGE-INTEGRITY and FINGERPRINT.
    pub fn finish_bare(mut self) -> Vec<u8> {
        self.set_length(0);
        self.data
    }

    /// Writes the length into the header, with as many bytes as are still to come.
    fn set_length(&mut self, coming: usize) {
        let len = u16::try_from(self.data.len() + coming - HEADER).unwrap_or(0);
        if let Some(slot) = self.data.get_mut(2..4) {
            slot.copy_from_slice(&len.to_be_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The sample request of RFC 5769 §2.1, and the password that the RFC gives for it.
    const SAMPLE: &[u8] = b"\x00\x01\x00\x58\x21\x12\xa4\x42\xb7\xe7\xa7\x01\xbc\x34\xd6\x86\xfa\x87\xdf\xae\
        \x80\x22\x00\x10STUN test client\x00\x24\x00\x04\x6e\x00\x01\xff\
        \x80\x29\x00\x08\x93\x2f\xf9\xb1\x51\x26\x3b\x36\x00\x06\x00\x09evtj:h6vY   \
        \x00\x08\x00\x14\x9a\xea\xa7\x0c\xbf\xd8\xcb\x56\x78\x1e\xf2\xb5\xb2\xd3\xf2\x49\xc1\xb5\x71\xa2\
        \x80\x28\x00\x04\xe5\x7a\x3b\xcf";
    const PASSWORD: &str = "VOkJxbRl1RmTxUk/WvJxBt";

    #[test]
    fn rfc5769_2_1_the_sample_request() {
        let message = Message::parse(SAMPLE).unwrap();
        assert_eq!(message.get(USERNAME), Some(&b"evtj:h6vY"[..]));
        assert_eq!(message.get(PRIORITY), Some(&[0x6e, 0, 1, 0xff][..]));
        assert!(message.is_authentic(PASSWORD) && !message.is_authentic("another"));
        let mut wrong = SAMPLE.to_vec();
        *wrong.last_mut().unwrap() ^= 1;
        assert!(Message::parse(&wrong).is_none());
    }

    #[test]
    fn rfc5769_2_2_an_address_as_its_receiver_reads_it() {
        let id = *Message::parse(SAMPLE).unwrap().transaction.first_chunk().unwrap();
        let written = Writer::new(BINDING_SUCCESS, id).mapped("192.0.2.1:32853".parse().unwrap());
        let written = written.finish(Some(PASSWORD));
        let read = Message::parse(&written).unwrap();
        assert!(read.is_authentic(PASSWORD));
        let address = [0, 1, 0xa1, 0x47, 0xe1, 0x12, 0xa6, 0x43];
        assert_eq!(read.get(XOR_MAPPED_ADDRESS), Some(&address[..]));
    }

    proptest! {
        #[test]
        fn any_datagram_is_read_or_refused(
            body in proptest::collection::vec(any::<u8>(), 0..80),
            raw in any::<bool>(),
        ) {
            let mut data = body.clone();
            if !raw {
                let len = u16::try_from(body.len()).unwrap().to_be_bytes();
                data = [&[0, 1][..], &len, &COOKIE, &[7; 12], &body].concat();
            }
            if let Some(message) = Message::parse(&data) {
                let _ = message.attributes().count();
                prop_assert!(!message.is_authentic("x"));
            }
        }
    }
}
