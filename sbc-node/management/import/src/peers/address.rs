//! Converts `address` of the module `permissions` into the sources of trunks.

use std::net::IpAddr;

use hashbrown::HashSet;
use sbc_base::cidr::Cidr;
use sbc_contract::net::Transport;
use sbc_contract::routing::Source;

use crate::import::{Import, Server};
use crate::options::Options;
use crate::plan::{Admission, Origin, Party};
use crate::row::{Row, Skip};
use crate::uri;

/// The default of the column `mask`, also in rows for IPv6.
const DEFAULT_MASK: u8 = 32;

pub(super) fn convert(import: &mut Import<'_>, options: &Options) -> anyhow::Result<()> {
    let column = if import.has_column("address", "ip") { "ip" } else { "ip_addr" };
    let mut seen = HashSet::new();
    let mut of_group_0 = Vec::new();
    import.read("address", &[column], |row, plan| {
        let group = row.number::<i64>("grp")?.unwrap_or(0);
        if options.skip_address_group.contains(&group) {
            return Err(Skip::new(
                "grp",
                "its group is skipped: the SBC does not block the address",
            ));
        }
        // Without its pattern, the row would let in more than it did.
        if !matches!(row.text("pattern"), "" | "*" | ".*" | "^.*$") {
            return Err(Skip::new("pattern", "a source has no pattern: add it to a trunk by hand"));
        }
        let role = format!("address-{group}");
        let tag = row.text(if row.has("tag") { "tag" } else { "context_info" }).to_owned();
        let port = row.number::<u16>("port")?.filter(|port| *port != 0);
        let transport = transport(row)?;
        let text = row.text(column).trim_start_matches('[').trim_end_matches(']');
        let Ok(ip) = text.parse::<IpAddr>() else {
            return Err(Skip::new(column, "not an address; the old server resolves no name here"));
        };
        let net = network(row, ip.to_canonical())?;
        // Rows that differ in an added column are not the same: one may be switched off.
        if !seen.insert((group, net, port, transport, row.added())) {
            return Err(Skip::new(column, "an earlier row of its group is the same"));
        }
        if group == 0 {
            of_group_0.push(row.location());
        }
        let origin = Origin::Network(Source { net, transport, port });
        plan.admissions.push(Admission::new(row, Some(origin), role, Party::Listed { tag }));
        Ok(())
    })?;
    // The table has the same version before and after this change, so the narrower reading wins.
    if import.server == Server::OpenSips && seen.len() > of_group_0.len() {
        for location in of_group_0 {
            let reason = "OpenSIPS before 3.6 counts the row for every group, the SBC only as \
                          address-0: give that a --route";
            import.report.note(&location, "grp", "0", reason);
        }
    }
    Ok(())
}

fn transport(row: &Row<'_>) -> Result<Option<Transport>, Skip> {
    match row.text("proto") {
        any if any.is_empty() || any.eq_ignore_ascii_case("any") => Ok(None),
        name => uri::transport(name).map(Some).map_err(|reason| Skip::new("proto", reason)),
    }
}

/// The network of a row. Where the mask is in doubt, the narrower reading wins.
fn network(row: &Row<'_>, ip: IpAddr) -> Result<Cidr, Skip> {
    let host = Cidr::host(ip);
    let Some(mask) = row.number::<u8>("mask")? else {
        return Ok(host);
    };
    if mask > host.prefix_len() {
        return Err(Skip::new("mask", "longer than the address"));
    }
    if ip.is_unspecified() {
        return Err(Skip::new("mask", "the row would let in calls from the whole Internet"));
    }
    let net = Cidr::new(ip, mask);
    if mask == 0 || (ip.is_ipv6() && mask == DEFAULT_MASK && net.addr() != ip) {
        row.note("mask", "it looks like a default, so only the address itself counts");
        return Ok(host);
    }
    if is_vast(net) {
        return Err(Skip::new("mask", "the row would let in calls from much of the Internet"));
    }
    Ok(net)
}

/// Whether a network is larger than any that one organization has, such as `128.0.0.0/1`.
fn is_vast(net: Cidr) -> bool {
    match net.addr() {
        IpAddr::V4(_) => net.prefix_len() < 8,
        IpAddr::V6(ip) => net.prefix_len() < 16 && !ip.is_unique_local(),
    }
}
