//! Lists of bans: files with one network a line, as operators keep and feeds deliver them.
//!
//! ```text
//! # comments by #, ; or //
//! 192.0.2.0/24
//! 2001:db8::/32   ; text after the network is ignored
//! 203.0.113.1, 203.0.113.2
//! ```

use std::net::{IpAddr, Ipv4Addr};
use std::time::Instant;

use sbc_base::cidr::Cidr;
use sbc_files::tables::{Faults, Form, Row, Table, Text, trim};
use sbc_routing::guard::{Ban, BanReason, Guard};

/// Maximum number of networks in one list.
pub const LINES_MAX: usize = 1_000_000;

const FORM: Form = Form {
    columns: &[&[
        "network",
        "net",
        "cidr",
        "address",
        "ip",
        "ip address",
        "ip-address",
        "ip_address",
        "source",
        "host",
        "subnet",
        "range",
    ]],
    is_entry: |cell| {
        cell.starts_with(|c: char| c.is_ascii_hexdigit() || c == ':') && network(cell).is_ok()
    },
    needs: 1,
};

/// The result of applying a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BanListResult {
    pub added: u64,
    /// Networks that were not taken, and why.
    pub refused: Vec<(Cidr, String)>,
}

/// Reads a list. A single wrong line refuses the whole list.
///
/// # Errors
/// The wrong lines.
pub fn parse(text: &Text) -> Result<Vec<Cidr>, Faults> {
    let (mut nets, mut faults) = (Vec::new(), Faults::default());
    let mut table = Table::new(text, &FORM);
    while let Some(row) = table.next_row() {
        let (line, found) = match row {
            Ok(row) => (row.line, networks(&row)),
            Err(fault) => (fault.line, Err(fault.message)),
        };
        match found {
            Ok(found) if nets.len() + found.len() <= LINES_MAX => nets.extend(found),
            Ok(_) => {
                faults.add(line, format!("the list has more than {LINES_MAX} networks"));
                break;
            }
            Err(message) => faults.add(line, message),
        }
    }
    nets.sort();
    nets.dedup();
    faults.or(nets)
}

/// The networks of a row: one with a remark, or a list of them.
fn networks(row: &Row<'_>) -> Result<Vec<Cidr>, String> {
    let first = network(row.get(0))?;
    // With a header, only the column of the networks is read.
    let cells: Vec<&str> = match row.has_header() {
        true => vec![row.get(0)],
        false => row.all().collect(),
    };
    let end = |cell: &&str| cell.starts_with('#') || cell.starts_with("//");
    let cells = cells.into_iter().take_while(|cell| !end(cell)).flat_map(|cell| {
        let remark = cell.find('#').or(cell.find("//")).unwrap_or(cell.len());
        cell[..remark].split([',', ';']).flat_map(str::split_whitespace)
    });
    let words: Vec<Option<Cidr>> = cells.map(|word| word.parse().ok()).collect();
    let others = words.iter().skip(1).flatten().count();
    if others == 0 {
        return Ok(vec![first]);
    }
    let all: Vec<Cidr> = words.iter().copied().flatten().collect();
    if all.len() < words.len() {
        return Err(
            "the line has several addresses and other text: write each address on a line of \
                    its own"
                .to_owned(),
        );
    }
    match &*all {
        [from, to] if is_range(from, to) => {
            Err(format!("{from} and {to}: a range is written as a network, such as {from}/24"))
        }
        _ => Ok(all),
    }
}

/// Whether two addresses look like the ends of a range: `192.0.2.0`, `192.0.2.255`.
fn is_range(from: &Cidr, to: &Cidr) -> bool {
    match (from.addr(), to.addr()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => from.octets()[3] == 0 && to.octets()[3] == 255,
        _ => false,
    }
}

/// The network at the beginning of a cell; what follows it is a remark, or a list.
fn network(cell: &str) -> Result<Cidr, String> {
    let net = cell.split(['#', ';', ',']).next().unwrap_or("");
    let net = trim(net.split("//").next().unwrap_or(""));
    let mut words = net.split_whitespace();
    let (first, second) = (words.next().unwrap_or(cell), words.next().unwrap_or(""));
    if second.starts_with('/') {
        return Err(format!("\"{net}\": write {first}{second} without a space"));
    }
    if let Some(mask) = second.parse::<Ipv4Addr>().ok().filter(|mask| mask.octets()[0] == 255) {
        let length = u32::from(mask).leading_ones();
        return Err(format!("\"{net}\": write {first}/{length}"));
    }
    first.parse::<Cidr>().map_err(|error| format!("{first}: {error}"))
}

/// Bans the networks of a list. With `own`, the bans are not proposed to the cluster.
pub fn apply(
    guard: &Guard,
    nets: &[Cidr],
    by: &str,
    until: Option<Instant>,
    own: bool,
) -> BanListResult {
    let mut outcome = BanListResult::default();
    for net in nets {
        let ban = Ban { net: *net, reason: BanReason::Manual, by: by.into(), until, shared: own };
        match guard.ban(ban) {
            Ok(()) => outcome.added += 1,
            Err(error) => outcome.refused.push((*net, error.to_string())),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_whole_or_every_wrong_line_is_reported() {
        let read = |text: &str| parse(&Text::of(text.as_bytes().to_vec()).unwrap());
        let clean = "# feed\n192.0.2.0/24 ; SBL1\n\n2001:db8::/32,x\n192.0.2.0/24\n";
        for text in [
            clean,
            "\u{feff}192.0.2.0/24\r\n2001:db8::/32 // x\r\n",
            "\"id\";\"IP address\";\"why\"\n\"1\";\"192.0.2.0/24\";\"a, b\"\n\"2\";\"2001:db8::/32\";\"\"\n",
        ] {
            let texts: Vec<String> = read(text).unwrap().iter().map(ToString::to_string).collect();
            assert_eq!(texts, ["192.0.2.0/24", "2001:db8::/32"], "{text}");
        }
        for text in [
            "192.0.2.1, 192.0.2.2, 192.0.2.3\n",
            "192.0.2.1;192.0.2.2;192.0.2.3\n",
            "192.0.2.1 192.0.2.2\t192.0.2.3\n",
            "192.0.2.1,192.0.2.2\n192.0.2.3 # seen by 10.0.0.1\n",
            "ip;why\n\"192.0.2.1, 192.0.2.2\";x\n192.0.2.3;from 10.0.0.1\n",
        ] {
            let texts: Vec<String> = read(text).unwrap().iter().map(ToString::to_string).collect();
            assert_eq!(texts, ["192.0.2.1", "192.0.2.2", "192.0.2.3"], "{text}");
        }
        for text in [
            "192.0.2.0,192.0.2.255\n",
            "192.0.2.0 - 192.0.2.255\n",
            "192.0.2.0\t192.0.2.255\t24\tAS1\n",
        ] {
            assert!(read(text).is_err(), "{text}");
        }
        let text = "192.0.2.1/24\nhost.example\n10.0.0.1\n10.1.0.0 /16\n10.1.0.0 255.255.0.0\n";
        let errors: Vec<String> = read(text).unwrap_err().lines().collect();
        assert_eq!(
            errors,
            [
                "line 1: 192.0.2.1/24: host bits are set: write 192.0.2.0/24",
                "line 2: host.example: not an IP address",
                "line 4: \"10.1.0.0 /16\": write 10.1.0.0/16 without a space",
                "line 5: \"10.1.0.0 255.255.0.0\": write 10.1.0.0/16",
            ]
        );
    }
}
