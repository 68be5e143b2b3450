//! Finds the rules of iptables-legacy and ip6tables-legacy that packets in the bypass would skip.
//!
//! A question about a table creates that table, and loads its module. So only tables that are known to
//! exist are read.

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use socket2::{Domain, Socket, Type};

use super::super::netlink::ne32;
use super::BypassObstacle;

/// `IPT_SO_GET_INFO` and `IPT_SO_GET_ENTRIES`. IPv6 has the same numbers.
const GET_INFO: libc::c_int = 64;
const GET_ENTRIES: libc::c_int = 65;

/// The offsets in `struct ipt_getinfo`, which begins with the table's name. For each hook it has the
/// position of the first rule and that of the policy.
const VALID_HOOKS: usize = 32;
const FIRST_RULES: usize = 36;
const POLICIES: usize = 56;
const ENTRIES_LEN: usize = 80;
const INFO_LEN: usize = 84;
/// The offsets in `struct ipt_get_entries`, which begins with the name too.
const ASKED_LEN: usize = 32;
const ENTRIES: usize = 40;
const ENTRIES_MAX: usize = 16 << 20;
/// The offset of the verdict in `struct xt_standard_target`, and its value for ACCEPT.
const VERDICT: usize = 32;
const ACCEPT: i32 = -libc::NF_ACCEPT - 1;

/// PREROUTING, INPUT, OUTPUT and POSTROUTING.
const SKIPPED_HOOKS: [usize; 4] = [0, 1, 3, 4];

struct Family {
    program: &'static str,
    module: &'static str,
    /// The beginning of the names of the modules that have one table each.
    table_modules: &'static str,
    domain: Domain,
    level: libc::c_int,
    /// The size of `struct ipt_entry`. In a policy, the target follows it.
    entry_len: usize,
}

const FAMILIES: [Family; 2] = [
    Family {
        program: "iptables-legacy",
        module: "ip_tables",
        table_modules: "iptable_",
        domain: Domain::IPV4,
        level: libc::IPPROTO_IP,
        entry_len: 112,
    },
    Family {
        program: "ip6tables-legacy",
        module: "ip6_tables",
        table_modules: "ip6table_",
        domain: Domain::IPV6,
        level: libc::IPPROTO_IPV6,
        entry_len: 168,
    },
];

/// Reads the tables of the calling thread's network namespace.
pub(super) fn check() -> Result<(), BypassObstacle> {
    for family in &FAMILIES {
        let unknown = |error| BypassObstacle::unknown(family.program, &error);
        for table in family.tables().map_err(unknown)?.lines() {
            if family.has_rules(table).map_err(unknown)? {
                return Err(BypassObstacle::Legacy {
                    program: family.program,
                    table: table.to_owned(),
                });
            }
        }
    }
    Ok(())
}

impl Family {
    /// The names of the tables, one in each line.
    fn tables(&self) -> io::Result<String> {
        let net = Path::new("/proc/thread-self/net");
        std::fs::read_to_string(net.join(format!("{}_names", self.module))).or_else(|error| {
            let has_none = match error.kind() {
                // The module is not loaded.
                io::ErrorKind::NotFound => net.exists(),
                // Only root may read the names, and systemd loads `ip_tables` on every machine.
                _ => self.lacks_table_modules(Path::new("/sys/module")),
            };
            if has_none { Ok(String::new()) } else { Err(error) }
        })
    }

    /// Whether the machine has certainly loaded no table. A module that is built in has no holders.
    fn lacks_table_modules(&self, modules: &Path) -> bool {
        let is_other = |holder: std::fs::DirEntry| {
            !holder.file_name().to_string_lossy().starts_with(self.table_modules)
        };
        std::fs::read_dir(modules.join(self.module).join("holders"))
            .is_ok_and(|mut holders| holders.all(|holder| holder.is_ok_and(is_other)))
    }

    /// Whether a chain on a skipped hook has a rule or drops.
    fn has_rules(&self, table: &str) -> io::Result<bool> {
        let socket = Socket::new(self.domain, Type::DGRAM, None)?;
        let info = self.get(&socket, GET_INFO, request(table, INFO_LEN))?;
        let mut policies = Vec::new();
        for hook in SKIPPED_HOOKS {
            if word(&info, VALID_HOOKS)? & 1 << hook == 0 {
                continue;
            }
            let policy = word(&info, POLICIES + 4 * hook)?;
            if word(&info, FIRST_RULES + 4 * hook)? != policy {
                return Ok(true);
            }
            policies.push(policy as usize);
        }
        let len = word(&info, ENTRIES_LEN)?;
        if len as usize > ENTRIES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut entries = request(table, ENTRIES + len as usize);
        entries[ASKED_LEN..][..4].copy_from_slice(&len.to_ne_bytes());
        let entries = self.get(&socket, GET_ENTRIES, entries)?;
        for policy in policies {
            if word(&entries, ENTRIES + policy + self.entry_len + VERDICT)?.cast_signed() != ACCEPT
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The kernel reads its question from the value of the option, and writes the answer over it.
    fn get(&self, socket: &Socket, option: libc::c_int, mut value: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut len = libc::socklen_t::try_from(value.len()).map_err(io::Error::other)?;
        let (fd, start) = (socket.as_raw_fd(), value.as_mut_ptr().cast());
        // SAFETY: `value` lives across the call, and `len` is its size.
        match unsafe { libc::getsockopt(fd, self.level, option, start, &raw mut len) } {
            0 => Ok(value),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// A structure of `len` bytes that begins with the name of a table.
fn request(table: &str, len: usize) -> Vec<u8> {
    let mut request = table.as_bytes().to_vec();
    request.resize(len, 0);
    request
}

fn word(bytes: &[u8], at: usize) -> io::Result<u32> {
    bytes.get(at..).and_then(ne32).ok_or(io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loadable_module_without_tables_proves_that_there_are_none() {
        let modules = tempfile::tempdir().unwrap();
        for (folder, has_none) in [
            ("ip_tables", false),
            ("ip_tables/holders", true),
            ("ip_tables/holders/ipt_SYNPROXY", true),
            ("ip_tables/holders/iptable_filter", false),
        ] {
            std::fs::create_dir(modules.path().join(folder)).unwrap();
            assert_eq!(FAMILIES[0].lacks_table_modules(modules.path()), has_none, "{folder}");
        }
    }
}
