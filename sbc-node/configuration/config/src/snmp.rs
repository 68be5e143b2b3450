//! `[snmp]`: the AgentX subagent.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;

const DEFAULT_SOCKET: &str = "/var/agentx/master";
/// RFC 2741 §8.1.1.
const DEFAULT_PORT: u16 = 705;
/// The room in `sockaddr_un`.
const SOCKET_BYTES_MAX: usize = 107;
/// An OID has at most 128 numbers, and the objects need the rest.
const ROOT_LENGTH_MAX: usize = 32;

/// `[snmp]`
///
/// With this section, even an empty one, the node is an [AgentX subagent](snmp.md) of the machine's
/// `snmpd`. Changes need a restart.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Snmp {
    /// The `agentXSocket` of `snmpd`: the path of a Unix socket, or `"tcp:HOST:PORT"`.
    /// Default: `"/var/agentx/master"`.
    agentx: Option<Spanned<String>>,
    /// Numeric base OID of all objects and traps. Default: `"1.3.6.1.4.1.8072.9999.9999.5060"`.
    root: Option<Spanned<String>>,
}

/// `[snmp]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnmpConfig {
    pub agentx: AgentxAddress,
    /// `None` for the root of the shipped MIB.
    pub root: Option<RootOid>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentxAddress {
    Unix(PathBuf),
    /// `HOST:PORT`.
    Tcp(String),
}

/// An OID that can be the root of the MIB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootOid(Vec<u32>);

impl RootOid {
    pub fn numbers(&self) -> &[u32] {
        &self.0
    }
}

impl std::str::FromStr for RootOid {
    type Err = String;

    fn from_str(text: &str) -> Result<RootOid, String> {
        let numbers = text.strip_prefix('.').unwrap_or(text).split('.').map(str::parse);
        let Ok(numbers) = numbers.collect::<Result<Vec<u32>, _>>() else {
            return Err(format!("{text:?} is not an OID of numbers with dots between them"));
        };
        // X.690 §8.19.4 limits the first two numbers.
        if !matches!(numbers[..], [0..=2, 0..=39, ..]) {
            return Err(format!("{text:?} does not begin like an OID, such as 1.3.6.1.4.1"));
        }
        if !(3..=ROOT_LENGTH_MAX).contains(&numbers.len()) {
            return Err(format!("the root {text:?} does not have 3 to {ROOT_LENGTH_MAX} numbers"));
        }
        // RFC 2578 §7.10.
        if numbers.last() == Some(&0) {
            return Err(format!("the root {text:?} ends with 0, which is kept for instances"));
        }
        Ok(RootOid(numbers))
    }
}

pub(super) fn convert(cx: &mut Context<'_>, section: &Spanned<Snmp>) -> SnmpConfig {
    cx.needs_full_build(section.span(), "SNMP");
    let raw = section.get_ref();
    let mut config = SnmpConfig { agentx: AgentxAddress::Unix(DEFAULT_SOCKET.into()), root: None };
    if let Some(text) = &raw.agentx {
        match address(text.get_ref(), cx.surroundings.base) {
            Ok(address) => config.agentx = address,
            Err(message) => cx.problem(text.span(), message),
        }
    }
    if let Some(text) = &raw.root {
        match text.get_ref().parse() {
            Ok(root) => config.root = Some(root),
            Err(message) => cx.problem(text.span(), message),
        }
    }
    config
}

/// Reads the forms of `snmpd.conf`, and `tcp://` as elsewhere in the file.
fn address(text: &str, base: &Path) -> Result<AgentxAddress, String> {
    let wrong = || format!("{text:?} is neither the path of a socket nor \"tcp:HOST:PORT\"");
    let path = match text.split_once(':') {
        Some(("tcp" | "tcp6", rest)) => {
            let rest = rest.strip_prefix("//").unwrap_or(rest);
            return host_and_port(rest).map(AgentxAddress::Tcp).ok_or_else(wrong);
        }
        Some(("unix", path)) => path,
        Some(_) if !text.starts_with('/') => return Err(wrong()),
        _ => text,
    };
    if path.is_empty() || path.contains(char::is_control) {
        return Err(wrong());
    }
    let path = base.join(path);
    if path.as_os_str().len() > SOCKET_BYTES_MAX {
        return Err(format!("the path of a socket has at most {SOCKET_BYTES_MAX} bytes"));
    }
    Ok(AgentxAddress::Unix(path))
}

fn host_and_port(text: &str) -> Option<String> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()?),
        // `tcp:705` is a port of this machine.
        _ => text.parse().map_or((text, DEFAULT_PORT), |port| ("localhost", port)),
    };
    let is_host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().is_ok(),
        None => host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)),
    };
    (is_host && !host.is_empty() && port != 0).then(|| format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_master_is_written_as_in_snmpd_conf() {
        let read = |text: &str| address(text, Path::new("/etc/sbc"));
        for (text, expected) in [
            ("tcp:127.0.0.1:7050", "127.0.0.1:7050"),
            ("tcp://snmp.example", "snmp.example:705"),
            ("tcp6:[::1]:7050", "[::1]:7050"),
            ("tcp:[::1]", "[::1]:705"),
            ("tcp:7050", "localhost:7050"),
        ] {
            assert_eq!(read(text), Ok(AgentxAddress::Tcp(expected.to_owned())));
        }
        for (text, expected) in [("/a:b", "/a:b"), ("unix:/a", "/a"), ("a", "/etc/sbc/a")] {
            assert_eq!(read(text), Ok(AgentxAddress::Unix(expected.into())));
        }
        let long = "a".repeat(SOCKET_BYTES_MAX);
        for text in
            ["", "unix:", "tcp:", "tcp:a:0", "tcp:a:b", "tcp:::1", "udp:a:1", "a:705", &long]
        {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_root_is_an_oid_with_room_for_the_objects() {
        assert_eq!(".1.3.6.1.3.7".parse(), Ok(RootOid(vec![1, 3, 6, 1, 3, 7])));
        let long = "1.".repeat(ROOT_LENGTH_MAX) + "1";
        for text in
            ["", "1.3", "1..3", "3.1.1", "1.40.1", "1.3.0", "iso.3.6", "1.3.4294967296", &long]
        {
            assert!(text.parse::<RootOid>().is_err(), "{text}");
        }
    }
}
