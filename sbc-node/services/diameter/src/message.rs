//! Diameter messages and their AVPs (RFC 6733 §3, §4).

use std::net::IpAddr;

pub(crate) const HEADER_BYTES: usize = 20;
const MESSAGE_BYTES_MAX: usize = 64 * 1024;

pub(crate) const REQUEST: u8 = 0x80;
pub(crate) const PROXIABLE: u8 = 0x40;
pub(crate) const ERROR: u8 = 0x20;
pub(crate) const REPEATED: u8 = 0x10;

const HAS_VENDOR: u8 = 0x80;
const MANDATORY: u8 = 0x40;
/// The seconds from 1900, where a Time begins, to 1970.
const UNIX_EPOCH_S: u64 = 2_208_988_800;

/// The vendor and the code of an AVP. Those of the IETF have the vendor 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Code(pub(crate) u32, pub(crate) u32);

pub(crate) const VENDOR_3GPP: u32 = 10_415;

pub(crate) const SESSION_ID: Code = Code(0, 263);
pub(crate) const ORIGIN_HOST: Code = Code(0, 264);
pub(crate) const ORIGIN_REALM: Code = Code(0, 296);
pub(crate) const RESULT_CODE: Code = Code(0, 268);
pub(crate) const AUTH_APPLICATION_ID: Code = Code(0, 258);
pub(crate) const ACCT_APPLICATION_ID: Code = Code(0, 259);
pub(crate) const PRODUCT_NAME: Code = Code(0, 269);
pub(crate) const ACCT_SESSION_TIME: Code = Code(0, 46);
pub(crate) const TRANSIT_IOI_LIST: Code = Code(VENDOR_3GPP, 2701);
const EXPERIMENTAL_RESULT: Code = Code(0, 297);
const EXPERIMENTAL_RESULT_CODE: Code = Code(0, 298);

/// The AVPs without the M bit. Product-Name must not have it (RFC 6733 §4.5). A strict server would refuse a
/// request for the others: the ACR of TS 32.299 lacks the second, and its earlier releases the third.
const MAY_BE_IGNORED: [Code; 3] = [PRODUCT_NAME, ACCT_SESSION_TIME, TRANSIT_IOI_LIST];

/// A sequence of AVPs in their encoding: the body of a message, or the value of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Avps(Vec<u8>);

impl Avps {
    #[must_use]
    pub(crate) fn bytes(mut self, Code(vendor, code): Code, value: &[u8]) -> Avps {
        let (flag, header) = if vendor == 0 { (0, 8) } else { (HAS_VENDOR, 12) };
        let is_mandatory = !MAY_BE_IGNORED.contains(&Code(vendor, code));
        self.0.extend(code.to_be_bytes());
        self.0.extend(with_length(
            flag | if is_mandatory { MANDATORY } else { 0 },
            header + value.len(),
        ));
        if vendor != 0 {
            self.0.extend(vendor.to_be_bytes());
        }
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Adds nothing for an empty text.
    #[must_use]
    pub(crate) fn text(self, code: Code, value: &str) -> Avps {
        if value.is_empty() { self } else { self.bytes(code, value.as_bytes()) }
    }

    /// Adds nothing for `None`.
    #[must_use]
    pub(crate) fn number(self, code: Code, value: impl Into<Option<u32>>) -> Avps {
        match value.into() {
            Some(value) => self.bytes(code, &value.to_be_bytes()),
            None => self,
        }
    }

    /// A Time wraps in 2036 (RFC 6733 §4.3.1).
    #[must_use]
    pub(crate) fn time(self, code: Code, unix_s: Option<u64>) -> Avps {
        let wrapped = |at: u64| u32::try_from(at.wrapping_add(UNIX_EPOCH_S) % (1 << 32)).ok();
        self.number(code, unix_s.and_then(wrapped))
    }

    #[must_use]
    pub(crate) fn address(self, code: Code, address: IpAddr) -> Avps {
        match address {
            IpAddr::V4(ip) => self.bytes(code, &[&[0, 1][..], &ip.octets()].concat()),
            IpAddr::V6(ip) => self.bytes(code, &[&[0, 2][..], &ip.octets()].concat()),
        }
    }

    /// Adds nothing for a group without members.
    #[must_use]
    pub(crate) fn group(self, code: Code, members: &Avps) -> Avps {
        if members.0.is_empty() { self } else { self.bytes(code, &members.0) }
    }

    /// The value of the first AVP with this code. The search ends at a malformed AVP.
    pub(crate) fn find(&self, wanted: Code) -> Option<&[u8]> {
        let mut rest = &self.0[..];
        loop {
            let code = word(rest, 0)?;
            let has_vendor = rest.get(4)? & HAS_VENDOR != 0;
            let length = length_in(word(rest, 4)?);
            let (vendor, header) = if has_vendor { (word(rest, 8)?, 12) } else { (0, 8) };
            let value = rest.get(header..length)?;
            if Code(vendor, code) == wanted {
                return Some(value);
            }
            rest = rest.get(length.next_multiple_of(4)..)?;
        }
    }

    pub(crate) fn find_number(&self, code: Code) -> Option<u32> {
        self.find(code)?.try_into().ok().map(u32::from_be_bytes)
    }

    pub(crate) fn find_text(&self, code: Code) -> Option<&str> {
        str::from_utf8(self.find(code)?).ok()
    }

    pub(crate) fn find_group(&self, code: Code) -> Option<Avps> {
        self.find(code).map(|value| Avps(value.to_vec()))
    }

    /// `None` also for a text that is too long for a name.
    pub(crate) fn origin_host(&self) -> Option<&str> {
        self.find_text(ORIGIN_HOST).filter(|host| host.len() <= 255)
    }

    /// The Result-Code, or the code of a vendor's result.
    pub(crate) fn result(&self) -> Option<u32> {
        let of_vendor =
            || self.find_group(EXPERIMENTAL_RESULT)?.find_number(EXPERIMENTAL_RESULT_CODE);
        self.find_number(RESULT_CODE).or_else(of_vendor)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) flags: u8,
    pub(crate) command: u32,
    pub(crate) application: u32,
    pub(crate) hop_by_hop: u32,
    pub(crate) end_to_end: u32,
    pub(crate) avps: Avps,
}

impl Message {
    /// The length of the message that begins with `header`; `None` if that is not Diameter, or too long.
    pub(crate) fn length(header: &[u8]) -> Option<usize> {
        let length = length_in(word(header, 0)?);
        let is_valid = (HEADER_BYTES..=MESSAGE_BYTES_MAX).contains(&length);
        (header.first() == Some(&1) && is_valid).then_some(length)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Message> {
        Some(Message {
            avps: Avps(bytes.get(HEADER_BYTES..Message::length(bytes)?)?.to_vec()),
            flags: *bytes.get(4)?,
            command: word(bytes, 4)? & 0x00ff_ffff,
            application: word(bytes, 8)?,
            hop_by_hop: word(bytes, 12)?,
            end_to_end: word(bytes, 16)?,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = with_length(1, HEADER_BYTES + self.avps.0.len()).to_vec();
        let command = u32::from(self.flags) << 24 | self.command;
        for word in [command, self.application, self.hop_by_hop, self.end_to_end] {
            bytes.extend(word.to_be_bytes());
        }
        bytes.extend(&self.avps.0);
        bytes
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_be_bytes)
}

/// The lower three bytes of a word.
fn length_in(word: u32) -> usize {
    (word & 0x00ff_ffff) as usize
}

/// A byte, and a length in three bytes.
fn with_length(first: u8, length: usize) -> [u8; 4] {
    let [.., high, middle, low] = length.to_be_bytes();
    [first, high, middle, low]
}
