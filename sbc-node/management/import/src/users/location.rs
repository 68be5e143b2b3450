//! Converts `location` into the file that `sbcctl registrations import` reads.

use std::io::{BufWriter, Write as _};
use std::net::{Ipv4Addr, SocketAddr};

use sbc_contract::net::Transport;
use sbc_contract::registrar::RegistrarPolicy;
use sbc_contract::sip::UriRef;
use sbc_files::time::{Utc, unix_ms};
use serde_json::{Value, json};

use super::Users;
use crate::import::Import;
use crate::output::INTERFACE;
use crate::plan::create_private;
use crate::row::{Row, Skip};
use crate::uri::{self, Uri};

const FILE: &str = "registrations.json";
/// No time zone is further from UTC.
const ZONE_MAX_S: u64 = 14 * 3_600;
/// No phone asks for a longer registration.
const PERMANENT_S: u64 = 7 * 86_400;
/// The Julian day of the beginning of 1970.
const JULIAN_1970: f64 = 2_440_587.5;
/// The columns that only the old server's own bookkeeping needs.
const OF_OLD_SERVER: [&str; 17] = [
    "attr",
    "callid",
    "cflags",
    "connection_id",
    "contact_id",
    "cseq",
    "flags",
    "keepalive",
    "kv_store",
    "last_modified",
    "methods",
    "partition",
    "ruid",
    "server_id",
    "sip_instance",
    "socket",
    "user_agent",
];

/// The present time in seconds, for each kind of time in the table.
#[derive(Clone, Copy)]
struct Now {
    unix_s: u64,
    /// By the old server's clock and in its time zone, which the table does not name.
    local_s: u64,
}

pub(crate) fn convert(import: &mut Import<'_>, users: &Users) -> anyhow::Result<()> {
    let now = now(import)?;
    let mut file = BufWriter::new(create_private(&import.plan.path(FILE))?);
    let mut written = Ok(());
    import.read("location", &["username", "contact", "expires"], |row, _| {
        row.ignore(&OF_OLD_SERVER);
        let registration = json!({ "aor": aor(row, users)?, "contacts": [contact(row, now)?] });
        if written.is_ok() {
            written = writeln!(file, "{registration}");
        }
        Ok(())
    })?;
    Ok(written.and_then(|()| file.flush())?)
}

/// Phones register all the time, so the latest change of a row stands for the old server's clock.
fn now(import: &mut Import<'_>) -> anyhow::Result<Now> {
    let unix_s = unix_ms() / 1_000;
    let mut latest = None;
    import.look_at("location", |row| {
        let changed = local_time(row.text("last_modified"));
        latest = latest.max(changed.filter(|time| time.abs_diff(unix_s) <= ZONE_MAX_S));
    })?;
    Ok(Now { unix_s, local_s: latest.unwrap_or(unix_s) })
}

fn aor(row: &Row<'_>, users: &Users) -> Result<String, Skip> {
    let host = row.text("domain");
    if users.has_tenants() && users.served(host).is_none() {
        return Err(Skip::new("domain", "not a domain of subscribers"));
    }
    let user = users.find(row.text("username"), host);
    let user = user.ok_or(Skip::new("username", "no subscriber has this name"))?;
    Ok(format!("{}@{}", users.rows[user].name, users.domain_of(user)))
}

/// No finding names the column `contact`, whose value may hold a push token.
fn contact(row: &Row<'_>, now: Now) -> Result<Value, Skip> {
    const ON_CONNECTION: &str = "its connection cannot move: the phone has to register again";
    let uri = row.text("contact");
    let parsed = UriRef::parse(uri).ok().filter(UriRef::is_sip);
    let parsed = parsed.ok_or(Skip::new("", "its contact is not a SIP URI"))?;
    let (received, path) = (row.text("received"), row.text("path"));
    let is_natted = !received.is_empty() && path.is_empty();
    let next = Uri::parse(if is_natted { received } else { uri });
    let next = next.map_err(|reason| Skip::new("", reason))?.peer;
    let of_socket = row.text("socket").split(':').next().and_then(|name| uri::transport(name).ok());
    let transport = next.transport.or(of_socket).unwrap_or(Transport::Udp);
    // With Path, the first hop has the connection.
    let transport = if path.is_empty() { transport } else { Transport::Udp };
    if transport != Transport::Udp && (is_natted || transport != Transport::Tcp) {
        return Err(Skip::new("", ON_CONNECTION));
    }
    let ip = next.ip().or(parsed.ip()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let instance =
        if row.has("instance") { row.text("instance") } else { row.text("sip_instance") };
    Ok(json!({
        "uri": uri,
        "interface": INTERFACE,
        "transport": transport.as_str(),
        "remote": SocketAddr::new(ip, next.port.unwrap_or(transport.default_port())).to_string(),
        "natted": is_natted,
        "path": path,
        "instance": instance.trim_matches(['"', '<', '>']),
        "reg_id": row.number::<u32>("reg_id")?.unwrap_or(0),
        "q": thousandths(row.text("q")),
        "expires_s": seconds_left(row, now)?,
    }))
}

/// A contact without a q has -1 in the table, and counts as 1.
fn thousandths(q: &str) -> u32 {
    let Some(digits) = q.strip_prefix('0') else { return 1_000 };
    let digits = format!("{:0<3.3}", digits.trim_start_matches('.'));
    digits.parse().unwrap_or(1_000)
}

fn seconds_left(row: &Row<'_>, now: Now) -> Result<u64, Skip> {
    let text = row.text("expires");
    let left = match (unix_time(text), local_time(text)) {
        // Both programs mark a contact that an operator has added with 0.
        (Some(0), _) | (_, Some(0..=ZONE_MAX_S)) => u64::MAX,
        (Some(time), _) => time.saturating_sub(now.unix_s),
        (None, Some(time)) => time.saturating_sub(now.local_s),
        (None, None) => return Err(Skip::new("expires", "not a time")),
    };
    if left == 0 {
        return Err(Skip::new("expires", "it has expired"));
    }
    if left > PERMANENT_S {
        row.note("expires", "a permanent contact expires like others: make its device a trunk");
    }
    Ok(left.min(RegistrarPolicy::default().expires_max.into()))
}

/// Seconds since 1970 or, from SQLite, a Julian day.
fn unix_time(text: &str) -> Option<u64> {
    if !text.contains('.') {
        return text.parse().ok();
    }
    let seconds = ((text.parse::<f64>().ok()? - JULIAN_1970) * 86_400.0).max(0.0);
    std::time::Duration::try_from_secs_f64(seconds).ok().map(|time| time.as_secs())
}

/// `2026-01-31 23:59:59` as seconds since the beginning of 1970 in the same time zone.
fn local_time(text: &str) -> Option<u64> {
    Some(Utc::parse(&format!("{}.000", text.get(..19)?))?.0 / 1_000)
}
