//! Reads the tables of iptables-legacy and ip6tables-legacy into a [`Ruleset`].
//!
//! A question about a table creates that table, and loads its module. So only tables that exist are
//! read, or, where the node may not list them, those whose modules are loaded.

use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use socket2::{Domain, Socket, Type};

use super::super::netlink::ne32;
use super::legacy_table::{IPV4, IPV6, Layout, Table};
use super::ruleset::{Ruleset, Unseen};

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
const HOOKS: u32 = 5;

struct Family {
    layout: Layout,
    module: &'static str,
    /// The beginning of the names of the modules that have one table each.
    table_modules: &'static str,
    domain: Domain,
    level: libc::c_int,
}

const FAMILIES: [Family; 2] = [
    Family {
        layout: IPV4,
        module: "ip_tables",
        table_modules: "iptable_",
        domain: Domain::IPV4,
        level: libc::IPPROTO_IP,
    },
    Family {
        layout: IPV6,
        module: "ip6_tables",
        table_modules: "ip6table_",
        domain: Domain::IPV6,
        level: libc::IPPROTO_IPV6,
    },
];

/// Adds the tables of the calling thread's network namespace.
pub(super) fn read(ruleset: &mut Ruleset) -> Result<(), Unseen> {
    for family in &FAMILIES {
        let unreadable = |error| Unseen::unreadable(family.layout.program, &error);
        for table in family.tables().map_err(unreadable)? {
            family.read_table(&table, ruleset).map_err(unreadable)?;
        }
    }
    Ok(())
}

impl Family {
    /// The names of the tables.
    fn tables(&self) -> io::Result<Vec<String>> {
        let net = Path::new("/proc/thread-self/net");
        match std::fs::read_to_string(net.join(format!("{}_names", self.module))) {
            Ok(names) => Ok(names.lines().map(str::to_owned).collect()),
            // The module is not loaded.
            Err(error) if error.kind() == io::ErrorKind::NotFound && net.exists() => Ok(Vec::new()),
            // Only root may read the names.
            Err(error) => self.loaded_tables(Path::new("/sys/module")).ok_or(error),
        }
    }

    /// The tables whose modules are loaded. `None` if the main module is built in, and so has no holders.
    fn loaded_tables(&self, modules: &Path) -> Option<Vec<String>> {
        let mut tables = Vec::new();
        for holder in std::fs::read_dir(modules.join(self.module).join("holders")).ok()? {
            let module = holder.ok()?.file_name();
            tables.extend(module.to_str()?.strip_prefix(self.table_modules).map(str::to_owned));
        }
        tables.sort();
        Some(tables)
    }

    fn read_table(&self, name: &str, ruleset: &mut Ruleset) -> io::Result<()> {
        let socket = Socket::new(self.domain, Type::DGRAM, None)?;
        let info = self.get(&socket, GET_INFO, request(name, INFO_LEN))?;
        let mut hooks = Vec::new();
        for hook in 0..HOOKS {
            if word(&info, VALID_HOOKS)? & 1 << hook != 0 {
                let first = word(&info, FIRST_RULES + 4 * hook as usize)?;
                let policy = word(&info, POLICIES + 4 * hook as usize)?;
                hooks.push((hook, first as usize, policy as usize));
            }
        }
        let len = word(&info, ENTRIES_LEN)?;
        if len as usize > ENTRIES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut entries = request(name, ENTRIES + len as usize);
        entries[ASKED_LEN..][..4].copy_from_slice(&len.to_ne_bytes());
        let entries = self.get(&socket, GET_ENTRIES, entries)?;
        let table = Table { name, hooks, entries: &entries[ENTRIES..] };
        self.layout.decode(&table, ruleset).ok_or(io::ErrorKind::InvalidData.into())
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
    fn the_holders_of_a_loadable_module_name_the_tables() {
        let modules = tempfile::tempdir().unwrap();
        for (folder, tables) in [
            ("ip_tables", None),
            ("ip_tables/holders", Some("")),
            ("ip_tables/holders/ipt_SYNPROXY", Some("")),
            ("ip_tables/holders/iptable_filter", Some("filter")),
        ] {
            std::fs::create_dir(modules.path().join(folder)).unwrap();
            let found = FAMILIES[0].loaded_tables(modules.path()).map(|names| names.join(" "));
            assert_eq!(found.as_deref(), tables, "{folder}");
        }
    }
}
