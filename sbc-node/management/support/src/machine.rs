//! Describes the machine of a node. All but the firewall comes from `/proc` and `/sys`, because the
//! container image has no shell and no tools.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::socket::SockaddrStorage;
use nix::sys::statvfs::statvfs;
use sbc_config::Config;
use sbc_files::time::{Utc, unix_ms};
use sbc_proto::admin::v1 as pb;

/// The most that is kept of one file or of one program's output.
const TEXT_BYTES_MAX: u64 = 256 * 1024;
/// The most entries that are listed of one directory, and the most network devices.
const ENTRIES_MAX: usize = 200;

const SYSTEM_FILES: &[&str] = &[
    "/proc/version",
    "/etc/os-release",
    "/sys/class/dmi/id/sys_vendor",
    "/sys/class/dmi/id/product_name",
    "/sys/devices/system/cpu/online",
    "/sys/devices/system/clocksource/clocksource0/current_clocksource",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/pressure/cpu",
    "/proc/pressure/memory",
    "/proc/pressure/io",
    "/proc/meminfo",
    "/sys/fs/cgroup/cpu.max",
    "/sys/fs/cgroup/cpu.stat",
    "/sys/fs/cgroup/memory.max",
    "/proc/self/status",
    "/proc/self/limits",
];
const NETWORK_FILES: &[&str] = &[
    "/proc/net/dev",
    "/proc/net/route",
    "/proc/net/ipv6_route",
    "/proc/net/snmp",
    "/proc/net/sockstat",
    "/proc/net/softnet_stat",
    "/proc/sys/net/core/rmem_max",
    "/proc/sys/net/core/wmem_max",
    "/proc/sys/net/ipv4/ip_forward",
    "/proc/sys/net/ipv4/ip_nonlocal_bind",
    "/proc/sys/net/ipv4/ip_local_port_range",
    "/proc/sys/net/ipv4/conf/all/rp_filter",
    "/proc/sys/net/netfilter/nf_conntrack_count",
    "/proc/sys/net/netfilter/nf_conntrack_max",
];
const DEVICE_FILES: [&str; 4] = ["operstate", "mtu", "speed", "duplex"];
/// Debian's location, which is not in the `PATH` of ordinary users.
const NFT: &str = "/usr/sbin/nft";

/// The system, the network and the firewall. Blocks.
pub fn describe() -> pb::NodeEvidence {
    let version = env!("CARGO_PKG_VERSION");
    let head = format!("sbc-node {version} on {}, at {}", std::env::consts::ARCH, Utc(unix_ms()));
    let mut evidence = pb::NodeEvidence::default();
    evidence.facts.push(file("system.txt", format!("{head}\n{}", contents(SYSTEM_FILES))));
    evidence.facts.push(file("network.txt", devices() + &contents(NETWORK_FILES)));
    match firewall() {
        Ok(rules) => evidence.facts.push(file("firewall.txt", rules)),
        Err(error) => evidence.missing.push(format!("the firewall rules: {NFT}: {error}")),
    }
    evidence
}

/// Lists the files of the cluster and of the history, without their contents. Blocks.
pub fn data_directories(config: &Config) -> pb::EvidenceFile {
    let cluster = config.cluster.as_ref().map(|cluster| &cluster.data);
    let history = config.history.as_ref().map(|history| &history.directory);
    let mut lines = Vec::new();
    for directory in cluster.into_iter().chain(history) {
        if let Ok(disk) = statvfs(directory) {
            let free = disk.blocks_available().saturating_mul(disk.fragment_size());
            lines.push(format!("# {}: {free} bytes free", directory.display()));
        }
        list(directory, 1, &mut lines);
    }
    file("data.txt", lines.join("\n") + "\n")
}

fn file(name: &str, text: String) -> pb::EvidenceFile {
    pb::EvidenceFile { name: name.to_owned(), text }
}

fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
}

/// Kernels and containers differ in the files that they have, so an absent file is not reported as missing.
fn contents(paths: &[&str]) -> String {
    let sections =
        paths.iter().filter_map(|path| Some(format!("\n# {path}\n{}\n", read(path).ok()?)));
    sections.collect()
}

fn devices() -> String {
    let mut devices: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in nix::ifaddrs::getifaddrs().into_iter().flatten() {
        let address = entry.address.as_ref().and_then(ip);
        let mask = entry.netmask.as_ref().and_then(ip).unwrap_or_default();
        let addresses = devices.entry(entry.interface_name).or_default();
        addresses.extend(address.map(|address| format!("  {address} mask {mask}\n")));
    }
    let describe = |(name, addresses): (String, Vec<String>)| {
        let folder = Path::new("/sys/class/net").join(&name);
        let properties = DEVICE_FILES
            .iter()
            .filter_map(|key| Some(format!(" {key}={}", read(folder.join(key)).ok()?)));
        let driver = fs::read_link(folder.join("device/driver")).ok();
        let driver =
            driver.and_then(|link| Some(format!(" driver={}", link.file_name()?.display())));
        format!("{name}:{}\n{}", properties.chain(driver).collect::<String>(), addresses.concat())
    };
    devices.into_iter().take(ENTRIES_MAX).map(describe).collect()
}

fn ip(address: &SockaddrStorage) -> Option<String> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().to_string());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().to_string()))
}

/// The rules of nftables and iptables-nft. `--terse` leaves out the elements of sets, such as the bans.
fn firewall() -> io::Result<String> {
    let mut nft = Command::new(NFT);
    nft.args(["--terse", "list", "ruleset"]).stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = nft.stdout(Stdio::piped()).spawn()?;
    let mut bytes = Vec::new();
    // The pipe closes after this, which ends a program that has more to write.
    let read = child.stdout.take().map(|out| out.take(TEXT_BYTES_MAX).read_to_end(&mut bytes));
    let status = child.wait()?;
    read.transpose()?;
    let mut rules = without_comments(&String::from_utf8_lossy(&bytes));
    if bytes.len() as u64 == TEXT_BYTES_MAX {
        rules.push_str("# The ruleset is too long, and is cut off here.\n");
    } else if !status.success() {
        return Err(io::Error::other("it has failed; it needs the capability CAP_NET_ADMIN"));
    }
    Ok(rules)
}

/// Operators name customers and people in comments and log prefixes.
fn without_comments(rules: &str) -> String {
    let line = |line: &str| {
        let mut shown = String::new();
        for (index, piece) in line.split('"').enumerate() {
            if index % 2 == 0 {
                shown.push_str(piece);
            } else if shown.ends_with("comment ") || shown.ends_with("prefix ") {
                shown.push_str("\"\"");
            } else {
                shown.push_str(&format!("\"{piece}\""));
            }
        }
        shown + "\n"
    };
    rules.lines().map(line).collect()
}

/// Lists a directory, and its subdirectories down to `depth`.
fn list(directory: &Path, depth: u8, lines: &mut Vec<String>) {
    let mut entries: Vec<_> = match fs::read_dir(directory) {
        Ok(entries) => entries.flatten().take(ENTRIES_MAX).collect(),
        Err(error) => return lines.push(format!("{}: {error}", directory.display())),
    };
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let Ok(about) = entry.metadata() else { continue };
        let changed = Utc(u64::try_from(about.mtime()).unwrap_or(0).saturating_mul(1_000));
        let (mode, owner, bytes) = (about.mode(), about.uid(), about.len());
        lines.push(format!(
            "{mode:06o} {owner:>5} {bytes:>12} {changed} {}",
            entry.path().display()
        ));
        if about.is_dir() && depth > 0 {
            list(&entry.path(), depth - 1, lines);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_keeps_its_device_and_loses_its_comment_and_its_log_prefix() {
        let rule = "iifname \"eth0\" log prefix \"Quirin\" accept comment \"+4930555100\"";
        assert_eq!(
            without_comments(rule),
            "iifname \"eth0\" log prefix \"\" accept comment \"\"\n"
        );
    }
}
