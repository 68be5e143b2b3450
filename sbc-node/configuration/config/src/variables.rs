//! Values for `${…}`, so that one file serves every node of a cluster, wherever it runs.
//!
//! ```text
//! ${NAME}             the environment variable NAME
//! ${NAME[ordinal]}    one entry of the comma-separated list in NAME: node sbc-2 gets entry 2,
//!                     counted from 0. The node's name is the variable POD_NAME, or the host name
//! ${file:PATH}        the first line of a file, as an init step or a mounted volume leaves it
//! ${device:NAME}      the IPv4 address of a network device
//! ${device6:NAME}     its IPv6 address, but not the link-local one
//! ```
//!
//! A variable that is unset or empty, a missing file or device, and a list that is too short are
//! errors. Any other `${…}` stays as it is, because translations use `${1}` and `${name}`.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;

use hashbrown::HashSet;
use sbc_files::tables::Text;
use toml::de::DeTable;

use super::conceal::conceal;
use super::documents::join::{Joined, Texts};
use super::parse::{self, Lines};
use super::schema::form::Form;
use super::{Problem, Surroundings, class, diff, platform, raw};

/// The result of [`read`].
pub(super) struct Reading<'a> {
    /// The raw form without the wrong entries; `None` when there are too many of them, or the value
    /// of a `${…}` is missing.
    pub(super) raw: Option<raw::File>,
    /// The whole document with variables filled in. Classes are not expanded in it.
    pub(super) written: diff::Written,
    /// The same without secrets.
    pub(super) shown: DeTable<'a>,
    /// The offsets of the paths whose files are in the version.
    pub(super) travelling: HashSet<usize>,
    pub(super) problems: Vec<Problem>,
}

/// Reads the texts of a configuration with the values of its surroundings.
pub(super) fn read<'a>(
    texts: &'a Texts,
    lines: &Lines,
    around: &Surroundings<'_>,
) -> Result<Reading<'a>, Vec<Problem>> {
    let from_files = RefCell::new(Vec::new());
    let lacks_value = Cell::new(false);
    let fill = |name: &str| {
        let value = value(name, around);
        if let Some(Err(_)) = &value {
            lacks_value.set(true);
        }
        if let Some(Ok(content)) = &value
            && name.starts_with("file:")
        {
            from_files.borrow_mut().push(content.clone());
        }
        value
    };
    let Joined { mut document, unfit, travelling } = texts.join(lines, &fill)?;
    let mut shown = document.clone();
    platform::complete(&mut shown);
    let written = diff::Written::new(&shown);
    conceal(&mut shown, from_files.take());
    let mut problems = parse::remove_unfit(&mut document, unfit, lines);
    class::complete(&mut document);
    platform::complete(&mut document);
    Form::file().make_lists(&mut document);
    let raw = parse::typed(document, &shown, lines, &mut problems);
    // Without that value, every rule that needs its key would report an error that the file does not have.
    let raw = raw.filter(|_| !lacks_value.get());
    Ok(Reading { raw, written, shown, travelling, problems })
}

/// Whether the text between braces has one of the forms above.
fn is_source(name: &str) -> bool {
    ["file:", "device:", "device6:"].iter().any(|kind| name.starts_with(kind))
        || is_variable(name.strip_suffix("[ordinal]").unwrap_or(name))
}

/// Whether a text has a `${…}` that is filled in.
pub(super) fn has_reference(text: &str) -> bool {
    let refuse = |name: &str| is_source(name).then(|| Err(String::new()));
    text.contains("${") && parse::expand(text, &refuse).is_err()
}

/// Whether a text is one such `${…}` and nothing else.
pub(super) fn is_reference(text: &str) -> bool {
    let name = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    name.is_some_and(|name| !name.contains('}') && is_source(name))
}

/// The value for the text between the braces; `None` when it has none of the forms above.
pub(super) fn value(name: &str, around: &Surroundings<'_>) -> Option<Result<String, String>> {
    if !is_source(name) {
        return None;
    }
    if let Some(path) = name.strip_prefix("file:") {
        return Some(first_line(path, around));
    }
    if let Some(address) = of_device(name) {
        return Some(address);
    }
    if let Some(list) = name.strip_suffix("[ordinal]") {
        return Some(entry(list, around));
    }
    Some(variable(name, around))
}

/// The value for `device:NAME` or `device6:NAME`.
fn of_device(name: &str) -> Option<Result<String, String>> {
    match name.split_once(':')? {
        ("device", device) => Some(device_address(device, false)),
        ("device6", device) => Some(device_address(device, true)),
        (_, _) => None,
    }
}

/// See [`crate::awaits_device`].
pub(super) fn awaits_device(text: &str) -> bool {
    if !text.contains("${device") {
        return false;
    }
    let mut document = DeTable::parse_recoverable(text).0.into_inner();
    !parse::fill_in(&mut document, &of_device).is_empty()
}

fn variable(name: &str, around: &Surroundings<'_>) -> Result<String, String> {
    let value = (around.env)(name);
    let value = value.ok_or_else(|| format!("the environment variable {name} is not set"))?;
    match value.is_empty() {
        true => Err(format!("the environment variable {name} is empty")),
        false => Ok(value),
    }
}

fn entry(name: &str, around: &Surroundings<'_>) -> Result<String, String> {
    let list = variable(name, around)?;
    // POD_NAME comes first, because a pod with host networking has the host name of its machine.
    let pod = (around.env)("POD_NAME").filter(|name| !name.is_empty());
    let (what, host) = match &pod {
        Some(pod) => ("POD_NAME", pod.as_str()),
        None => ("the host name", around.hostname),
    };
    let ordinal: usize = host
        .rsplit_once('-')
        .and_then(|(_, digits)| digits.parse().ok())
        .ok_or_else(|| format!("{what} {host} ends in no ordinal (as sbc-0 does)"))?;
    let entries = list.split(',').count();
    let found = list.split(',').nth(ordinal).map(str::trim).filter(|entry| !entry.is_empty());
    let missing = || format!("{name} has {entries} entries, none for ordinal {ordinal} of {host}");
    found.map(str::to_owned).ok_or_else(missing)
}

fn first_line(path: &str, around: &Surroundings<'_>) -> Result<String, String> {
    let full = around.base.join(path);
    let text = std::fs::read(&full).map_err(|e| e.to_string()).and_then(Text::certain);
    let text = text.map_err(|e| format!("cannot read {}: {e}", full.display()))?;
    let line = text.lines().next().unwrap_or_default().trim();
    match line.is_empty() {
        true => Err(format!("the first line of {} is empty", full.display())),
        false => Ok(line.to_owned()),
    }
}

fn device_address(device: &str, v6: bool) -> Result<String, String> {
    let all = nix::ifaddrs::getifaddrs().map_err(|e| format!("network devices: {e}"))?;
    let mut known = false;
    for entry in all.filter(|entry| entry.interface_name == device) {
        known = true;
        let Some(address) = entry.address else { continue };
        let found = match v6 {
            false => address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip())),
            true => address
                .as_sockaddr_in6()
                .map(|a| a.ip())
                .filter(|ip| !ip.is_unicast_link_local())
                .map(IpAddr::V6),
        };
        if let Some(found) = found {
            return Ok(found.to_string());
        }
    }
    let family = if v6 { "IPv6" } else { "IPv4" };
    match known {
        true => Err(format!("the network device {device} has no {family} address")),
        false => Err(format!("there is no network device {device}")),
    }
}

/// The addresses at which other machines may reach this one.
pub(super) fn own_addresses() -> Vec<IpAddr> {
    let addresses = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|device| {
        let address = device.address?;
        match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => Some(IpAddr::V4(v4.ip())),
            (None, Some(v6)) if !v6.ip().is_unicast_link_local() => Some(IpAddr::V6(v6.ip())),
            (None, _) => None,
        }
    });
    addresses.filter(|address| !address.is_loopback()).collect()
}

fn is_variable(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_uppercase() || c == '_')
        && name.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_device_without_its_address_is_awaited() {
        assert!(awaits_device("a = [\"${NO_SUCH}\", \"udp://${device:nosuch0}\"]"));
        assert!(awaits_device("[a]\nb = \"${device6:nosuch0}\""));
        assert!(!awaits_device("a = \"${device:lo} ${NO_SUCH}\" # ${device:nosuch0}"));
    }

    #[test]
    fn values_come_from_their_named_source_or_are_errors() {
        let dir = tempfile::tempdir().expect("tempdir");
        std::fs::write(dir.path().join("address"), "203.0.113.9\nmore\n").expect("write");
        std::fs::write(dir.path().join("marked"), "\u{feff}203.0.113.9\r\n").expect("write");
        std::fs::write(dir.path().join("empty"), "\n").expect("write");
        let env = |name: &str| match name {
            "POD_IP" => Some("10.0.0.1".to_owned()),
            "LIST" => Some("192.0.2.1, 192.0.2.2,,192.0.2.4".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        let at = |hostname: &str, name: &str| {
            let around =
                Surroundings { base: dir.path(), env: &env, hostname, cores: 1, interfaces: &[] };
            value(name, &around)
        };
        let ok = |text: &str| Some(Ok(text.to_owned()));
        assert_eq!(at("sbc-1", "POD_IP"), ok("10.0.0.1"));
        assert_eq!(at("sbc-1", "LIST[ordinal]"), ok("192.0.2.2"));
        assert_eq!(at("a-b-3", "LIST[ordinal]"), ok("192.0.2.4"));
        assert_eq!(at("sbc-1", "file:address"), ok("203.0.113.9"));
        assert_eq!(at("sbc-1", "file:marked"), ok("203.0.113.9"), "as other systems save it");
        for (host, name, message) in [
            ("sbc-1", "NO_SUCH", "the environment variable NO_SUCH is not set"),
            ("sbc-1", "EMPTY", "the environment variable EMPTY is empty"),
            ("sbc-2", "LIST[ordinal]", "LIST has 4 entries, none for ordinal 2 of sbc-2"),
            ("sbc-9", "LIST[ordinal]", "LIST has 4 entries, none for ordinal 9 of sbc-9"),
            ("host", "LIST[ordinal]", "the host name host ends in no ordinal (as sbc-0 does)"),
        ] {
            assert_eq!(at(host, name), Some(Err(message.to_owned())));
        }
        for (pod, found) in [
            ("sbc-3", ok("192.0.2.4")),
            ("", ok("192.0.2.2")),
            ("web", Some(Err("POD_NAME web ends in no ordinal (as sbc-0 does)".to_owned()))),
        ] {
            let env = |name: &str| match name {
                "POD_NAME" => Some(pod.to_owned()),
                _ => env(name),
            };
            let around = Surroundings {
                base: dir.path(),
                env: &env,
                hostname: "worker-1",
                cores: 1,
                interfaces: &[],
            };
            assert_eq!(value("LIST[ordinal]", &around), found, "in the network of its node");
        }
        let missing = at("sbc-1", "file:nowhere").expect("ours").expect_err("not there");
        assert!(missing.starts_with("cannot read "), "{missing}");
        let empty = at("sbc-1", "file:empty").expect("ours").expect_err("empty");
        assert!(empty.ends_with("/empty is empty"), "{empty}");
        assert_eq!(at("sbc-1", "device:lo"), ok("127.0.0.1"));
        let missing = Some(Err("there is no network device nosuch0".to_owned()));
        assert_eq!(at("sbc-1", "device:nosuch0"), missing);
        for other in ["1", "name", "name[ordinal]", ""] {
            assert_eq!(at("sbc-1", other), None);
        }
    }
}
