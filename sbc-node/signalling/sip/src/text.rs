//! Converts addresses to text and back without `fmt`, which takes a tenth of the core's part of a call.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

/// Each octet followed by a dot, and the length of both.
static OCTETS: [([u8; 4], u8); 256] = {
    let mut octets = [([0; 4], 0); 256];
    let mut n = 0u8;
    loop {
        let digits = [b'0' + n / 100, b'0' + n / 10 % 10, b'0' + n % 10];
        octets[n as usize] = match n {
            0..10 => ([digits[2], b'.', 0, 0], 2),
            10..100 => ([digits[1], digits[2], b'.', 0], 3),
            _ => ([digits[0], digits[1], digits[2], b'.'], 4),
        };
        if n == u8::MAX {
            break octets;
        }
        n += 1;
    }
};

/// An IPv4 address in dotted form, stored inline.
pub struct Dotted {
    text: [u8; 16],
    len: usize,
}

impl Dotted {
    #[inline]
    pub fn new(ip: Ipv4Addr) -> Self {
        let mut text = [0; 16];
        let mut len = 0;
        for octet in ip.octets() {
            let Some((octet, more)) = OCTETS.get(usize::from(octet)) else { continue };
            if let Some(slot) = text.get_mut(len..len + 4) {
                slot.copy_from_slice(octet);
            }
            len += usize::from(*more);
        }
        // No dot after the last octet.
        Dotted { text, len: len - 1 }
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        self.text.get(..self.len).unwrap_or_default()
    }

    #[inline]
    pub fn as_str(&self) -> &str {
        // SAFETY: `new` writes only text from `OCTETS`, which is ASCII.
        unsafe { std::str::from_utf8_unchecked(self.as_bytes()) }
    }
}

/// Parses an address like the standard library does, IPv6 without brackets.
#[inline]
pub(crate) fn parse_ip(text: &str) -> Option<IpAddr> {
    parse_ipv4(text.as_bytes()).map(IpAddr::V4).or_else(|| text.parse().ok())
}

/// A fast path for IPv4 addresses; `None` for anything else.
#[inline]
pub(crate) fn parse_ipv4(bytes: &[u8]) -> Option<Ipv4Addr> {
    let digit = |at: usize| {
        let value = bytes.get(at)?.wrapping_sub(b'0');
        (value < 10).then_some(u32::from(value))
    };
    let mut ip = 0u32;
    let mut at = 0;
    for part in 0..4 {
        if part > 0 {
            bytes.get(at).filter(|b| **b == b'.')?;
            at += 1;
        }
        let mut octet = digit(at)?;
        at += 1;
        // Leading zeros are not allowed.
        while let Some(digit) = digit(at).filter(|_| octet != 0) {
            octet = octet * 10 + digit;
            at += 1;
            if octet > 255 {
                return None;
            }
        }
        ip = ip << 8 | octet;
    }
    (at == bytes.len()).then(|| Ipv4Addr::from(ip))
}

/// Appends a decimal number.
pub fn push_number(out: &mut String, n: impl Into<u64>) {
    out.push_str(itoa::Buffer::new().format(n.into()));
}

/// Appends an address, IPv6 without brackets.
pub fn push_ip(out: &mut String, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => out.push_str(Dotted::new(ip).as_str()),
        // Writing to a String cannot fail.
        IpAddr::V6(ip) => drop(write!(out, "{ip}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_read_as_fmt_writes_them() {
        for octets in [[0, 0, 0, 0], [1, 20, 100, 255], [255; 4], [10, 9, 99, 101]] {
            let ip = Ipv4Addr::from(octets);
            assert_eq!(Dotted::new(ip).as_str(), ip.to_string());
        }
        let mut text = String::new();
        push_ip(&mut text, "2001:db8::1".parse().expect("address"));
        push_number(&mut text, 7u16);
        assert_eq!(text, "2001:db8::17");
    }

    #[test]
    fn addresses_are_read_as_the_standard_library_reads_them() {
        for text in [
            "0.0.0.0",
            "255.255.255.255",
            "203.0.113.20",
            "1.2.3",
            "1.2.3.4.5",
            "1.2.3.256",
            "",
            "01.2.3.4",
            "1.2.3.04",
            "1.2.3.00",
            "1..3.4",
            ".1.2.3",
            "1.2.3.",
            "1.2.3.1000",
            "a.b.c.d",
            "1.2.3.4 ",
            "999.1.1.1",
            "2001:db8::1",
            "::",
            "::ffff:1.2.3.4",
            "4294967297.1.1.1",
        ] {
            assert_eq!(parse_ip(text), text.parse().ok(), "{text}");
        }
    }
}
