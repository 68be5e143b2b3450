//! The scalar values of the file: durations, listeners, peers, port ranges, sources.
//!
//! Each parses from text by itself, and its errors name the expected form.

use std::cell::RefCell;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_contract::net::{Host, Transport};
use sbc_contract::routing::Source;
use serde::Deserialize;
use serde::de::{self, Deserializer, Visitor};

/// The default of switches that are on.
pub(super) fn yes() -> bool {
    true
}

/// A text that parses; the error is the whole message.
pub(super) trait FromText: Sized {
    const WANTED: &'static str;
    fn from_text(text: &str) -> Result<Self, String>;
}

/// Makes serde read a `FromText`.
macro_rules! from_text {
    ($($name:ty),+ $(,)?) => {$(
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                d.deserialize_str(TextVisitor(std::marker::PhantomData))
            }
        }
    )+};
}

/// Serde's `expecting` text for a key that takes `"none"` or a table. The schema recognises such
/// keys by it.
pub(super) const NONE_OR_TABLE: &str = "\"none\" or a table";

struct TextVisitor<T>(std::marker::PhantomData<T>);

impl<T: FromText> Visitor<'_> for TextVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::WANTED)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        T::from_text(text).map_err(E::custom)
    }
}

/// `200ms`, `5s`, `30m`, `1h`, `7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span(pub(super) Duration);

impl FromText for Span {
    const WANTED: &'static str = "a duration such as \"200ms\", \"5s\", \"30m\", \"1h\"";

    fn from_text(text: &str) -> Result<Span, String> {
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at(digits);
        let bad = || format!("\"{text}\" is not {}", Self::WANTED);
        let number: u64 = number.parse().map_err(|_| bad())?;
        let ms_per_unit = match unit {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return Err(bad()),
        };
        let ms = number.checked_mul(ms_per_unit).ok_or_else(bad)?;
        Ok(Span(Duration::from_millis(ms)))
    }
}

/// A duration, or `"off"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpanOrOff(pub(super) Option<Duration>);

impl FromText for SpanOrOff {
    const WANTED: &'static str = "a duration such as \"5s\", or \"off\"";

    fn from_text(text: &str) -> Result<SpanOrOff, String> {
        match text {
            "off" => Ok(SpanOrOff(None)),
            _ => Span::from_text(text)
                .map(|s| SpanOrOff(Some(s.0)))
                .map_err(|_| format!("\"{text}\" is not {}", Self::WANTED)),
        }
    }
}

/// `udp://192.0.2.1:5060`, `tcp://[2001:db8::1]`; the port defaults to the transport's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listen {
    pub(super) transport: Transport,
    pub(super) local: SocketAddr,
}

impl Listen {
    /// Whether it takes datagrams at an address.
    pub(super) fn is_udp_at(&self, address: SocketAddr) -> bool {
        self.transport == Transport::Udp
            && self.local.port() == address.port()
            && (self.local.ip() == address.ip() || self.local.ip().is_unspecified())
    }
}

impl FromText for Listen {
    const WANTED: &'static str = "a listener such as \"udp://192.0.2.1:5060\"";

    fn from_text(text: &str) -> Result<Listen, String> {
        let bad = || format!("\"{text}\" is not {}{}", Self::WANTED, unbracketed(text));
        let (scheme, rest) = text.split_once("://").ok_or_else(bad)?;
        let transport = transport(scheme).ok_or_else(bad)?;
        let (host, port) = host_port(rest).ok_or_else(bad)?;
        let ip: IpAddr = host.parse().map_err(|_| bad())?;
        let port = port.unwrap_or(transport.default_port());
        if port == 0 {
            return Err(format!("\"{text}\": a listener needs a port"));
        }
        Ok(Listen { transport, local: SocketAddr::new(ip, port) })
    }
}

/// `203.0.113.5`, `203.0.113.5:5080`, `[2001:db8::5]:5060`, `sbc.example.net`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Advertise {
    pub(super) host: Host,
    pub(super) port: Option<u16>,
}

impl FromText for Advertise {
    const WANTED: &'static str = "an address or name with optional port";

    fn from_text(text: &str) -> Result<Advertise, String> {
        let bad = || format!("\"{text}\" is not {}{}", Self::WANTED, unbracketed(text));
        let (host, port) = host_port(text).ok_or_else(bad)?;
        let host = match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
                return Err(format!("\"{text}\" cannot be advertised: nobody can send to it"));
            }
            Ok(ip) => Host::Ip(ip),
            Err(_) if is_name(host) => Host::Name(host.into()),
            Err(_) => return Err(bad()),
        };
        Ok(Advertise { host, port })
    }
}

/// `192.0.2.7`, `192.0.2.7:5070`, `sip.example.net`, `tcp://sip.example.net:5060`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerText {
    pub(super) host: Box<str>,
    pub(super) port: Option<u16>,
    pub(super) transport: Option<Transport>,
}

impl FromText for PeerText {
    const WANTED: &'static str =
        "a peer such as \"192.0.2.7\", \"sip.example.net:5060\" or \"tcp://192.0.2.7\"";

    fn from_text(text: &str) -> Result<PeerText, String> {
        let bad = || format!("\"{text}\" is not {}{}", Self::WANTED, unbracketed(text));
        let (transport, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (Some(transport(scheme).ok_or_else(bad)?), rest),
            None => (None, text),
        };
        let (host, port) = host_port(rest).ok_or_else(bad)?;
        if port == Some(0) || (host.parse::<IpAddr>().is_err() && !is_name(host)) {
            return Err(bad());
        }
        Ok(PeerText { host: host.into(), port, transport })
    }
}

/// `192.0.2.0/24`, `192.0.2.7:5070` and `192.0.2.0/24:5070` (source port), `tcp://192.0.2.0/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SourceText(pub(super) Source);

impl FromText for SourceText {
    const WANTED: &'static str = "a source such as \"192.0.2.0/24\" or \"192.0.2.7:5070\"";

    fn from_text(text: &str) -> Result<SourceText, String> {
        let bad = || format!("\"{text}\" is not {}", Self::WANTED);
        let (transport, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (Some(transport(scheme).ok_or_else(bad)?), rest),
            None => (None, text),
        };
        if let Ok(addr) = rest.parse::<SocketAddr>() {
            let net = Cidr::host(addr.ip());
            return Ok(SourceText(Source { net, transport, port: Some(addr.port()) }));
        }
        // Only behind the length is a colon not a part of an IPv6 address.
        let (net, port) = match rest.rsplit_once(':').filter(|(net, _)| net.contains('/')) {
            Some((net, port)) => (net, Some(port.parse().map_err(|_| bad())?)),
            None => (rest, None),
        };
        let net = net.parse().map_err(|e| format!("\"{text}\": {e}"))?;
        Ok(SourceText(Source { net, transport, port }))
    }
}

/// A network in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Net(pub(super) Cidr);

impl FromText for Net {
    const WANTED: &'static str = "a network such as \"192.0.2.0/24\"";

    fn from_text(text: &str) -> Result<Net, String> {
        text.parse().map(Net).map_err(|e| format!("\"{text}\": {e}"))
    }
}

/// `20000-29999`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ports(pub(super) RangeInclusive<u16>);

impl FromText for Ports {
    const WANTED: &'static str = "a port range such as \"20000-29999\"";

    fn from_text(text: &str) -> Result<Ports, String> {
        let bad = || format!("\"{text}\" is not {}", Self::WANTED);
        let (first, last) = text.split_once('-').ok_or_else(bad)?;
        let first: u16 = first.trim().parse().map_err(|_| bad())?;
        let last: u16 = last.trim().parse().map_err(|_| bad())?;
        // One pair at least: an even port and the odd one after it (RFC 3550 §11).
        if first == 0 || last <= first || (first % 2 == 1 && last - first < 2) {
            return Err(format!("\"{text}\" holds no even port with its odd neighbour"));
        }
        Ok(Ports(first..=last))
    }
}

/// A regular expression.
#[derive(Clone, Debug)]
pub(super) struct Pattern(pub(super) regex::Regex);

impl Pattern {
    /// The expression for user parts, which are compared without escapes: `%23` matches `#`.
    pub(super) fn of_users(&self) -> regex::Regex {
        if !self.0.as_str().contains('%') {
            return self.0.clone();
        }
        let escapes = compiled("%[0-9A-Fa-f]{2}");
        let plain = |found: &regex::Captures<'_>| {
            let escape = found.get(0).map_or("", |escape| escape.as_str());
            match sbc_contract::sip::unescaped(escape) {
                same if same == escape => same.into_owned(),
                plain => regex::escape(&plain),
            }
        };
        let text = escapes.map(|escapes| escapes.replace_all(self.0.as_str(), plain).into_owned());
        text.and_then(|text| compiled(&text)).unwrap_or_else(|_| self.0.clone())
    }
}

/// Compiles an expression once, although a class or a portal gives it to thousands of trunks.
fn compiled(text: &str) -> Result<regex::Regex, regex::Error> {
    const KEPT_MAX: usize = 64;
    thread_local! {
        static KEPT: RefCell<HashMap<Box<str>, regex::Regex>> = RefCell::default();
    }
    KEPT.with_borrow_mut(|kept| {
        if let Some(regex) = kept.get(text) {
            return Ok(regex.clone());
        }
        if kept.len() >= KEPT_MAX {
            kept.clear();
        }
        let regex = regex::Regex::new(text)?;
        kept.insert(text.into(), regex.clone());
        Ok(regex)
    })
}

impl FromText for Pattern {
    const WANTED: &'static str = "a regular expression";

    fn from_text(text: &str) -> Result<Pattern, String> {
        compiled(text).map(Pattern).map_err(|e| {
            let reason = e.to_string();
            let reason = reason.lines().last().unwrap_or("").trim_start_matches("error: ");
            format!("bad regular expression \"{text}\": {reason}")
        })
    }
}

impl FromText for Transport_ {
    const WANTED: &'static str = "a transport: udp, tcp, tls, ws, wss or sctp";

    fn from_text(text: &str) -> Result<Transport_, String> {
        let parsed = transport(text).map(Transport_);
        parsed.ok_or_else(|| format!("\"{text}\" is not {}", Self::WANTED))
    }
}

/// A transport by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transport_(pub(super) Transport);

from_text!(
    Span, SpanOrOff, Listen, Advertise, PeerText, SourceText, Net, Ports, Pattern, Transport_,
);

fn transport(name: &str) -> Option<Transport> {
    Transport::ALL.into_iter().find(|known| known.as_str() == name)
}

/// Splits `host[:port]`; IPv6 literals with a port are in brackets, without one may be bare.
fn host_port(text: &str) -> Option<(&str, Option<u16>)> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, tail) = rest.split_once(']')?;
        host.parse::<std::net::Ipv6Addr>().ok()?;
        return match tail.strip_prefix(':') {
            Some(port) => Some((host, Some(port.parse().ok()?))),
            None if tail.is_empty() => Some((host, None)),
            None => None,
        };
    }
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Some((text, None));
    }
    match text.split_once(':') {
        Some((host, port)) => Some((host, Some(port.parse().ok()?))),
        None => Some((text, None)),
    }
}

/// The text with the brackets that its IPv6 address needs before a port.
fn with_brackets(text: &str) -> Option<(String, u16)> {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + 3));
    let (host, port) = rest.rsplit_once(':')?;
    host.parse::<Ipv6Addr>().ok()?;
    let port = Some(port).filter(|p| p.bytes().all(|b| b.is_ascii_digit()))?.parse().ok()?;
    Some((format!("{scheme}[{host}]:{port}"), port))
}

/// The end of a message about an IPv6 address with a port but without brackets: what to write.
fn unbracketed(text: &str) -> String {
    with_brackets(text).map_or(String::new(), |(fix, _)| format!(": write \"{fix}\""))
}

/// The correction for `2001:db8::1:5070`, which is a whole address although port 5070 was meant.
/// `None` when the last group is not a usual port.
pub(super) fn swallowed_port(text: &str) -> Option<String> {
    let (_, rest) = text.split_at(text.find("://").map_or(0, |at| at + 3));
    rest.parse::<Ipv6Addr>().ok()?;
    let (fix, port) = with_brackets(text)?;
    (port >= 1_000 || matches!(port, 80 | 443)).then_some(fix)
}

/// The message for a text that is not `ADDR:PORT`.
pub(super) fn no_socket_address(text: &str) -> String {
    let fix = match with_brackets(text) {
        Some((fix, _)) => format!(": write \"{fix}\""),
        None if text.parse::<Ipv6Addr>().is_ok() => format!(": write \"[{text}]:PORT\""),
        None if text.parse::<IpAddr>().is_ok() => format!(": write \"{text}:PORT\""),
        None if text.starts_with(':') => format!(": write \"0.0.0.0{text}\""),
        None => ", an address with its port such as \"192.0.2.1:9090\"".to_owned(),
    };
    format!("\"{text}\" is not ADDR:PORT{fix}")
}

/// Whether `text` is a domain name (RFC 1123 labels, underscores allowed) and not an address.
fn is_name(text: &str) -> bool {
    let label = |l: &str| {
        !l.is_empty()
            && l.len() <= 63
            && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
            && !l.starts_with('-')
            && !l.ends_with('-')
    };
    let text = text.strip_suffix('.').unwrap_or(text);
    text.len() <= 253
        && text.split('.').all(label)
        && text.rsplit('.').next().is_some_and(|l| !l.bytes().all(|b| b.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn err<T: FromText + fmt::Debug>(text: &str) -> String {
        T::from_text(text).unwrap_err()
    }

    #[test]
    fn durations() {
        let ms = |t| Span::from_text(t).unwrap().0.as_millis();
        assert_eq!((ms("200ms"), ms("5s"), ms("2m"), ms("1h")), (200, 5_000, 120_000, 3_600_000));
        assert_eq!(SpanOrOff::from_text("off"), Ok(SpanOrOff(None)));
        for bad in ["", "5", "s", "-5s", "5 s", "1.5s", "99999999999999999999s"] {
            assert!(err::<Span>(bad).contains("is not a duration"), "{bad}");
        }
    }

    #[test]
    fn listeners() {
        let l = Listen::from_text("tcp://[2001:db8::1]").unwrap();
        assert_eq!(
            (l.transport, l.local.to_string().as_str()),
            (Transport::Tcp, "[2001:db8::1]:5060")
        );
        assert_eq!(Listen::from_text("tls://192.0.2.1").unwrap().local.port(), 5061);
        for bad in ["192.0.2.1:5060", "dccp://192.0.2.1", "udp://sbc.example", "udp://192.0.2.1:x"]
        {
            assert!(err::<Listen>(bad).contains("is not a listener"), "{bad}");
        }
        assert!(err::<Listen>("udp://192.0.2.1:0").contains("needs a port"));
    }

    #[test]
    fn advertised_addresses_and_peers() {
        let a = Advertise::from_text("[2001:db8::5]:5070").unwrap();
        assert_eq!((a.host.to_string().as_str(), a.port), ("[2001:db8::5]", Some(5070)));
        assert!(err::<Advertise>("0.0.0.0").contains("nobody can send to it"));
        assert!(err::<Advertise>("192.0.2.300").contains("is not"));
        let p = PeerText::from_text("tcp://sip.example.net:5070").unwrap();
        assert_eq!(
            (&*p.host, p.port, p.transport),
            ("sip.example.net", Some(5070), Some(Transport::Tcp))
        );
        assert_eq!(&*PeerText::from_text("2001:db8::7").unwrap().host, "2001:db8::7");
        for bad in ["", "a b", "192.0.2.1:0", "-x.example", "sip:192.0.2.1"] {
            assert!(err::<PeerText>(bad).contains("is not a peer"), "{bad}");
        }
    }

    #[test]
    fn a_port_after_an_ipv6_address_needs_brackets() {
        let fix = |text| swallowed_port(text).unwrap_or_default();
        assert_eq!(fix("udp://2001:db8::1:5070"), "udp://[2001:db8::1]:5070");
        assert_eq!(fix("2001:db8::1:443"), "[2001:db8::1]:443");
        // Addresses that end in no port, and those that are whole without their last group.
        for good in ["2001:db8::1:20", "2001:db8::5070", "2001:db8:1:2:3:4:5:5070", "::1:ab00"] {
            assert_eq!(fix(good), "", "{good}");
        }
        assert!(
            err::<Listen>("udp://2001:db8::1:15060")
                .ends_with("write \"udp://[2001:db8::1]:15060\"")
        );
        assert!(err::<PeerText>("2001:db8::1:15060").ends_with("write \"[2001:db8::1]:15060\""));
        assert_eq!(
            no_socket_address("10.0.0.1"),
            "\"10.0.0.1\" is not ADDR:PORT: write \"10.0.0.1:PORT\""
        );
    }

    #[test]
    fn sources_and_ports() {
        let s = SourceText::from_text("192.0.2.7:5070").unwrap().0;
        assert_eq!((s.net.to_string().as_str(), s.port), ("192.0.2.7", Some(5070)));
        for net in ["192.0.2.0/24", "2001:db8::/32"] {
            let s = SourceText::from_text(&format!("{net}:5070")).unwrap().0;
            assert_eq!((s.net.to_string().as_str(), s.port), (net, Some(5070)));
            assert!(SourceText::from_text(&format!("{net}:x")).is_err());
        }
        let s = SourceText::from_text("tcp://2001:db8::/32").unwrap().0;
        assert_eq!(
            (s.net.to_string().as_str(), s.transport),
            ("2001:db8::/32", Some(Transport::Tcp))
        );
        assert_eq!(
            err::<SourceText>("10.0.0.1/8"),
            "\"10.0.0.1/8\": host bits are set: write 10.0.0.0/8"
        );
        assert_eq!(Ports::from_text("20000-29999").unwrap().0, 20000..=29999);
        assert!(err::<Ports>("5-6").contains("no even port"));
        assert!(err::<Ports>("9-1").contains("no even port"));
        assert!(err::<Ports>("1").contains("is not a port range"));
    }

    #[test]
    fn rfc3261_19_1_4_an_escape_in_a_pattern_for_users_matches_its_character() {
        let pattern = |text| Pattern::from_text(text).unwrap().of_users();
        assert!(pattern("^%2331%23").is_match("#31#030") && pattern("^%2a31").is_match("*31#"));
        assert!(pattern("^#31#").is_match("#31#030") && pattern("^a%20b%").is_match("a%20b%"));
    }

    #[test]
    fn a_bad_pattern_says_why() {
        assert_eq!(err::<Pattern>("^(x"), "bad regular expression \"^(x\": unclosed group");
    }
}
