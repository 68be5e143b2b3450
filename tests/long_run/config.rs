//! The configuration of the nodes. Retention is short, so that all files reach their final size early.

use std::path::Path;

use sbc_sip::digest::Algorithm;
use sbc_tests::authority;
use sbc_tests::node::PATIENT;

pub(crate) const OUTSIDE: &str = "10.1.0.100";
pub(crate) const INSIDE: &str = "10.2.0.100";
/// The domain of the users, and the name in the certificate from Pebble. It resolves to the first
/// node's own address, because the floating addresses move just when a renewal is due.
pub(crate) const DOMAIN: &str = "node.example.test";
pub(crate) const PASSWORD: &str = "the-password-of-this-test";
/// The user who never registers, and whose messages therefore expire.
pub(crate) const ABSENT_USER: &str = "absent";

pub(crate) const CDR_FILES_KEPT: usize = 4;
pub(crate) const HISTORY_DAYS: u64 = 7;
pub(crate) const RECORDING_DAYS: u64 = 5;
/// Bans and stored messages with this lifetime outlast one jump of the clock, but not two.
pub(crate) const ROW_LIFETIME: &str = "36h";

/// The growth of the Raft log after which a node takes a snapshot.
///
/// The leader logs its clock every second, so even an idle cluster takes several snapshots a day. The
/// jumps skip those entries, and with the shipped limit the log would grow throughout the run.
pub(crate) const SNAPSHOT_LOG_BYTES: u64 = 256 << 10;

/// The line in a node's file at which the shared part begins.
const SHARED_PART: &str = "# The shared part\n";

/// Replaces all of the standard configuration of three nodes, except for its `[cluster]`.
pub(crate) fn of_node(_: &Path, standard: String) -> String {
    let (_, rest) = standard.split_once("name = \"").expect("the node's name");
    let name = &rest[..2];
    let (_, cluster) = standard.split_once("[cluster]\n").expect("the cluster's settings");
    let relay = match name {
        "n1" => "auto",
        "n2" => "nftables",
        _ => "off",
    };
    let is_editor = name == "n1";
    let acme = authority::section();
    let shared = shared_part(0, 0, 0);
    format!(
        r#"
[node]
name = "{name}"
configuration = "cluster"
apply-edits = {is_editor}
drain-time = "2s"

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"
rotate-every = "20h"
keep = {CDR_FILES_KEPT}

[history]
days = {HISTORY_DAYS}

[console]
listen = "0.0.0.0:8443"
certificate-name = "public"

{acme}listen = "0.0.0.0:80"

[[certificate]]
name = "public"
domains = "{DOMAIN}"
key-type = "ecdsa"

[media]
kernel = "{relay}"

[[interface]]
name = "access"
listen = ["udp://{OUTSIDE}:5060", "tcp://{OUTSIDE}:5060"]
media = {{ ports = "20000-20999" }}

[[interface]]
name = "secure"
listen = "tls://{OUTSIDE}:5061"
tls = {{ certificates = {{ name = "public" }} }}
media = {{ ports = "21000-21999" }}

[[interface]]
name = "core"
listen = "udp://{INSIDE}:5060"
media = {{ ports = "30000-31999" }}

# Slow timers save processor time, and a busy machine causes no takeover.
[cluster]
heartbeat = "500ms"
election = "1500ms"
lease = "6s"
{cluster}
{SHARED_PART}{shared}"#
    )
}

/// A node's file with another shared part.
pub(crate) fn with_shared_part(file: &str, shared: &str) -> String {
    format!("{}{SHARED_PART}{shared}", file.split_once(SHARED_PART).expect("the shared part").0)
}

/// The beginning of the names of a day's users. No name returns on a later day.
pub(crate) fn user_prefix(day: u64) -> String {
    format!("u{day:04}x")
}

pub(crate) fn user(day: u64, phone: u64) -> String {
    format!("{}{phone:04}", user_prefix(day))
}

/// The users and the carrier of one day. Each `revision` differs in one limit.
pub(crate) fn shared_part(day: u64, phones: u64, revision: u64) -> String {
    let names = (0..phones).map(|phone| user(day, phone)).chain([ABSENT_USER.to_owned()]);
    let users = String::from_iter(names.map(|name| {
        let ha1 = Algorithm::Md5.ha1(&name, DOMAIN, PASSWORD);
        format!("[[user]]\nname = \"{name}\"\nha1-md5 = \"{ha1}\"\n")
    }));
    let carrier = format!("carrier-{day:04}");
    let hours = revision + 1;
    format!(
        r#"{PATIENT}
[recording]
directory = "recordings"
days = {RECORDING_DAYS}
alarm-free-percent = 0

[guard]
density = 60000

[registrar]
trunk = ["phones", "secure-phones"]
domains = "{DOMAIN}"

[presence]
messages-age = "{ROW_LIFETIME}"

[[trunk]]
name = "phones"
interface = "access"
media-security = "plain"

[[trunk]]
name = "secure-phones"
interface = "secure"
media-security = "sdes"

[[trunk]]
name = "{carrier}"
interface = "core"
peers = "10.2.0.10"
media-security = "plain"
max-duration = "{hours}h"

[[route]]
source = ["phones", "secure-phones"]
ruri = "+49"
target = "{carrier}"
record = "always"

[[route]]
source = ["phones", "secure-phones"]
ruri = "{ABSENT_USER}"
target = "phones"

[[route]]
source = "{carrier}"
target = "phones"

{users}"#
    )
}
