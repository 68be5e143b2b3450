//! Alarms: current problems that need an operator. `sbcctl status` shows their texts, and the
//! metric `sbc_alarms` counts them for the alerts in `helm/sbc/files/alerts.yaml`.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// Declares the kinds of alarms: the name in the metric, and the alert that fires for it.
macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $name:literal, $alert:literal;)+) => {
        /// The component or cause of an alarm.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum AlarmKind {
            $($(#[doc = $doc])+ #[serde(rename = $name)] $kind,)+
        }

        impl AlarmKind {
            pub const ALL: &[AlarmKind] = &[$(AlarmKind::$kind),+];

            pub fn name(self) -> &'static str {
                match self {
                    $(AlarmKind::$kind => $name,)+
                }
            }

            /// The name of its alert, under which the runbook lists it.
            pub fn alert(self) -> &'static str {
                match self {
                    $(AlarmKind::$kind => $alert,)+
                }
            }
        }
    };
}

// Kinds without an alert of their own have `SbcAlarm`, which fires for all others.
// `make docs` writes each `- TEXTS: MEANING` as a row of docs/reference/metrics.md.
kinds! {
    /// The file of CDRs.
    ///
    /// - `cdr-backlog`: many CDRs wait for the disk
    /// - `cdr-write-failing`: the CDR file cannot be written
    Records = "records", "SbcCdrsFailing";
    /// CDRs are on one disk only, or wait for the cluster.
    ///
    /// - `cdrs-not-copied` …, `cdr-copies-failing` …, `cdrs-unsettled` …: CDRs have waited 5 min to
    ///   be copied or replicated to another node, or this node cannot store copies
    /// - `cdrs-damaged FILE:` …: a CDR file or a copy is [damaged](call-records.md#damaged-files),
    ///   and is not repaired
    CdrCopies = "cdr-copies", "SbcAlarm";
    /// A billing system that gets CDRs.
    ///
    /// - `cdr sink NAME:` …: a billing system does not accept CDRs, or files were deleted before
    ///   delivery
    /// - `prepaid:` …: a peer of the [charging system](charging.md#peers) is down or refuses the
    ///   node, or a request for credit got no answer
    Billing = "billing", "SbcAlarm";
    /// No majority confirms the node.
    ///
    /// - `no quorum` …: this node has no contact with a majority; after a start, it appears in the
    ///   log and in `sbcctl alarms` only if it lasts 45 s
    /// - `log diverged:` …: the other members have continued from
    ///   [an earlier state](membership.md#clones-and-snapshots-of-machines)
    /// - `no commits:` …: the node reaches the leader, but the Raft log has
    ///   [not advanced](failover.md#large-packets-are-lost) for 5 s
    /// - `disk of DIRECTORY:` …: the [disk](failover.md#a-disk-fails) of the cluster's log is full,
    ///   fails or hangs
    Quorum = "quorum", "SbcNoQuorum";
    /// A device of floating addresses.
    ///
    /// - `a device of floating addresses has no carrier:` …,
    ///   `a device of floating addresses is missing:` …: a virtual IP's network device is down or
    ///   missing; other nodes take over
    /// - `gateway` … `does not answer on` …: a node that can reach the gateway takes over. Check
    ///   the VLAN of the switch port, or the gateway if all nodes have the alarm
    Link = "link", "SbcAlarm";
    /// A floating address that the node cannot serve.
    ///
    /// - `floating address` …: the virtual IP cannot be added to its device, is configured
    ///   differently on this node, or is in use by another machine
    Address = "address", "SbcAlarm";
    /// The cloud does not deliver a floating address to its holder, or would not.
    ///
    /// - `address group N in the cloud:` …, `the cloud refuses this node, so it drains:` …,
    ///   `this node could not take over in the cloud:` …: requests to the
    ///   [cloud](cloud.md#when-something-fails) fail or have no effect, or somebody else has
    ///   moved an address
    Cloud = "cloud", "SbcCloudFailing";
    /// Lookups and applications.
    ///
    /// - `lookup NAME:` …, `application NAME:` …, `user directory:` …: the service, or the database
    ///   or RADIUS server of the users, does not answer or returns errors
    /// - `signing service TRUNK:` …: the [service](stir-shaken.md#signing-services) has not signed
    ///   the last three calls
    /// - `bot TRUNK:` …: the last attempt to connect to the [bot](bots.md) has failed
    /// - `message centre NAME:` …: the node cannot bind to the [SMSC](sms.md#in-a-cluster) of this
    ///   trunk; messages wait
    /// - `file of SMS:` …: a node without a cluster cannot use [its file](sms.md#storage),
    ///   and rejects SMS
    /// - `CPL scripts:` …: a node without a cluster cannot use [its file](cpl.md#storage), or the node
    ///   cannot compile a stored script; calls go on without it
    /// - `file of XCAP:` …: a node without a cluster cannot use [its file](xcap.md#storage), and
    ///   rejects requests
    /// - `XMPP server TRUNK:` …: the [XMPP server](xmpp.md#faults) is down, refuses the component,
    ///   or does not answer; no message and no presence passes
    /// - `file of XMPP:` …: a node without a cluster cannot use [its file](xmpp.md#in-a-cluster)
    /// - `file of chat rooms:` …: a node without a cluster cannot use [its file](chat.md#rules), and rejects all
    ///   messages for rooms
    /// - `msrp:` …: the node cannot listen for an [MSRP](mobile.md#msrp) stream, or cannot connect
    ///   to its peer
    /// - `receiver NAME:` …: a [webhook or syslog server](notifications.md#when-a-receiver-fails)
    ///   cannot be reached, or refuses messages
    Service = "service", "SbcAlarm";
    /// A rate deck that could not be loaded.
    ///
    /// - `rates:` …: a new rate deck cannot be loaded, or a node's copy of a
    ///   [version's deck](versions.md#rate-decks) has changed; the previous deck stays active
    Rates = "rates", "SbcAlarm";
    /// A list of a screening rule that could not be loaded, or is stale.
    ///
    /// - `screening list FILE:` …: the [list](screening.md#lists) is missing, has wrong rows or is older than
    ///   `max-age`; the previous list stays active
    Screening = "screening", "SbcAlarm";
    /// A registration with a trunk.
    ///
    /// - `trunk NAME: AOR not registered`: no registrar of the trunk accepts the registration
    Registration = "registration", "SbcRegistrationLost";
    /// The host name of a peer.
    ///
    /// - `trunk NAME: the name HOST` …: a peer's name does not resolve
    Name = "name", "SbcAlarm";
    /// All peers of a trunk are down.
    ///
    /// - `trunk NAME: all peers are down`: no peer answers OPTIONS pings; calls fail or use the
    ///   next trunk
    Trunk = "trunk", "SbcTrunkDown";
    /// Most calls to a trunk fail, or the node refuses most calls from it.
    ///
    /// - `trunk NAME: calls to it fail:` …, `calls from it fail:` …: most of the
    ///   [latest calls](#alarms-about-calls) have failed
    Calls = "calls", "SbcCallsFailing";
    /// The ASR of a trunk is far below its usual value.
    ///
    /// - `trunk NAME: its ASR has fallen:` …: the ASR is below half of the trunk's usual one
    Asr = "asr", "SbcAsrFallen";
    /// Most calls have bad audio from a trunk.
    ///
    /// - `trunk NAME: calls have bad audio from it:` …: most of the latest calls had a MOS below
    ///   `min-mos`
    Mos = "mos", "SbcBadAudio";
    /// Most calls of a trunk have one-way audio or none.
    ///
    /// - `trunk NAME: calls have no audio from it:` …: most of the latest calls had one-way audio
    ///   or none, because no RTP came from this trunk
    NoAudio = "no-audio", "SbcNoAudio";
    /// Another node of the cluster is down.
    ///
    /// - `node NAME: is down`, `cannot be reached`: another node of the cluster is lost
    /// - `node NAME: its log has diverged` …: its Raft log
    ///   [differs](membership.md#clones-and-snapshots-of-machines) from the majority's
    /// - `node NAME: heartbeats pass` …: its link to this node
    ///   [loses large packets](failover.md#large-packets-are-lost)
    /// - `node NAME: has started again after a crash`: listed only as a past alarm, so no alert
    ///   fires; its start time is up to 10 s before the crash
    Node = "node", "SbcNodeDown";
    /// The node has refused a new configuration, and runs an earlier one.
    ///
    /// - `reload-refused:` …: the last reload failed, so the active configuration differs from the
    ///   file; clears when a reload succeeds or the node restarts
    /// - `version-refused:` …, `no-version:` …, `version-unsaved:` …: the node cannot
    ///   [run the active version](versions.md#when-something-fails), the cluster cannot create
    ///   its first version, or the node's copy on disk is outdated
    Configuration = "configuration", "SbcConfigurationRefused";
    /// Another node runs other trunks, routes or rules than this one.
    ///
    /// - `configuration of node NAME: differs` …: another node's trunks, routes or rules have
    ///   differed from this node's for 3 s
    Drift = "drift", "SbcConfigurationsDiffer";
    /// A certificate that expires.
    ///
    /// - `certificate of the cluster: is due and cannot be renewed:` …: the node cannot replace its
    ///   own certificate; the text has the reason
    /// - `certificate FILE: expires in` …: less than a quarter of its lifetime and less than 30
    ///   days remain
    /// - `certificate FILE: expired`: peers that verify certificates refuse connections
    Certificate = "certificate", "SbcCertificateExpires";
    /// A renewed certificate that is not in use yet.
    ///
    /// - `certificate FILE: changed, but not in use:` …: the files do not match or are not valid
    ///   now, so the node presents the [old certificate](certificates.md#files)
    /// - `certificate NAME: not issued` …, `certificate NAME: not renewed:` …: an
    ///   [order](certificates.md#when-something-fails) is under way, overdue or has failed; the
    ///   text quotes the CA
    /// - `acme: nothing is ordered:` …, `acme.listen:` …: the state of orders cannot be stored, or
    ///   the port for challenges cannot be opened
    Renewal = "renewal", "SbcAlarm";
    /// A revocation list, or the OCSP response for a certificate of the node.
    ///
    /// - `revocation list FILE:` …, `revocation list of ISSUER:` …: a list has expired, or a
    ///   changed file cannot be read ([tls.md](tls.md#revoked-certificates))
    /// - `OCSP response FILE:` …: the response for a certificate of the node is not stapled:
    ///   expired, unreadable, or for another certificate
    Revocation = "revocation", "SbcAlarm";
    /// History cannot be written or copied, or is behind.
    ///
    /// - `history:` …: history cannot be written or copied, or is more than a minute behind the
    ///   CDRs; calls and CDRs go on
    History = "history", "SbcAlarm";
    /// The files of recordings.
    ///
    /// - `recording-failing:` …: recordings cannot be written: the disk is full or too slow, or the
    ///   directory is not writable
    /// - `recording-retention-failing:` …: recordings cannot be listed or deleted
    /// - `recording-upload-failing:` …: a recording cannot be moved to its
    ///   [storage](recording.md#s3-compatible-storage), and stays in the directory
    Recording = "recording", "SbcAlarm";
    /// The disk of the recordings will soon be full.
    ///
    /// - `recording-disk-filling:` …: less than `alarm-free-percent` of the disk of the recordings
    ///   is free
    RecordingDisk = "recording-disk", "SbcRecordingDiskFilling";
    /// The subagent has no session with `snmpd`.
    ///
    /// - `snmpd at ADDRESS:` …: the node has no session with [`snmpd`](snmp.md#when-snmpd-fails);
    ///   traps wait
    Snmp = "snmp", "SbcAlarm";
    /// A shard that does not answer.
    ///
    /// - `shard-not-answering`: a shard did not answer in time
    Shard = "shard", "SbcAlarm";
    /// A task of the node that has ended.
    ///
    /// - `task NAME: has ended`: an internal task has stopped, usually because of a bug
    Task = "task", "SbcAlarm";
    /// The machine's wall clock differs from those of most nodes.
    ///
    /// - `the clock is` …: the machine's [clock](cluster.md#clocks) differs from the clocks of most
    ///   nodes by more than 1 s
    /// - `certificate of the cluster:` … `compare the clocks` …: the node has no majority, and it
    ///   or a peer refuses a [certificate](membership.md#certificates) as expired or not yet valid
    Clock = "clock", "SbcAlarm";
    /// The disk of the cluster's log has lost data, which the node writes again.
    ///
    /// - `disk of DIRECTORY:` …: that disk has lost data within the last hour, which the node
    ///   [writes again](membership.md#disks)
    Disk = "disk", "SbcAlarm";
    /// The kernel relay that the configuration asks for does not work.
    ///
    /// - `kernel relay:` …: `media.kernel` names [a method](kernel-relay.md#methods) that does not
    ///   work on this host, so userspace relays all media
    /// - `kernel bypass:` …: `media.kernel` is `"ebpf"`, but the eBPF program for `media.bypass`
    ///   does not load
    KernelRelay = "kernel-relay", "SbcAlarm";
    /// No other node is ready to take over from this one.
    ///
    /// - `no standby:` …: all other nodes are down, drained or still joining, or so many members
    ///   are down that the rest would have no majority without this node
    Standby = "standby", "SbcAlarm";
}

impl AlarmKind {
    /// `critical` if calls fail or go unbilled now, or a node is lost; otherwise `warning`.
    pub fn severity(self) -> &'static str {
        if self.is_critical() { "critical" } else { "warning" }
    }

    pub fn is_critical(self) -> bool {
        use AlarmKind::{
            Calls, Cloud, Link, NoAudio, Node, Quorum, Records, Registration, Shard, Trunk,
        };
        matches!(
            self,
            Records | Quorum | Link | Cloud | Registration | Trunk | Calls | NoAudio | Node | Shard
        )
    }
}

/// Something that an operator should know about. Kind, subject and part identify it; its text may
/// change while it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredAlarm")]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The thing that fails, such as `lookup cnam`.
    pub subject: String,
    /// The line of `sbcctl status`.
    pub text: String,
    /// The name of the trunk or node that it is about.
    pub about: Option<String>,
    /// Distinguishes the alarms of one kind about one trunk: an AOR, a host or a direction.
    pub part: Option<String>,
}

impl Alarm {
    /// An alarm with the text `SUBJECT: PROBLEM`.
    pub fn new(kind: AlarmKind, subject: impl Display, problem: impl Display) -> Alarm {
        let text = format!("{subject}: {problem}");
        Alarm { kind, subject: subject.to_string(), text, about: None, part: None }
    }

    /// An alarm whose kind is its subject.
    pub fn of_kind(kind: AlarmKind, text: impl Display) -> Alarm {
        Alarm { text: text.to_string(), ..Alarm::new(kind, kind.name(), "") }
    }

    pub fn of_trunk(kind: AlarmKind, trunk: &str, problem: &str) -> Alarm {
        Alarm::new(kind, format_args!("trunk {trunk}"), problem).about(trunk)
    }

    pub fn of_node(node: &str, problem: &str) -> Alarm {
        Alarm::new(AlarmKind::Node, format_args!("node {node}"), problem).about(node)
    }

    pub fn about(self, name: &str) -> Alarm {
        Alarm { about: Some(name.to_owned()), ..self }
    }

    pub fn part(self, part: &str) -> Alarm {
        Alarm { part: Some(part.to_owned()), ..self }
    }
}

/// Sorts alarms by their texts, and keeps one of those that several sources have reported.
pub fn distinct(alarms: impl IntoIterator<Item = Alarm>) -> Vec<Alarm> {
    let mut alarms: Vec<Alarm> = alarms.into_iter().collect();
    alarms.sort_by(|a, b| a.text.cmp(&b.text));
    alarms.dedup();
    alarms
}

/// An alarm in `alarms.json`.
#[derive(Deserialize)]
struct StoredAlarm {
    kind: AlarmKind,
    /// Releases before 0.2.0 did not store it. They took the text before the first colon.
    subject: Option<String>,
    text: String,
    about: Option<String>,
    part: Option<String>,
}

impl From<StoredAlarm> for Alarm {
    fn from(StoredAlarm { kind, subject, text, about, part }: StoredAlarm) -> Alarm {
        let former = text.split_once(": ").map_or(kind.name(), |(subject, _)| subject);
        Alarm { kind, subject: subject.unwrap_or_else(|| former.to_owned()), text, about, part }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_alarm_keeps_its_subject_also_from_an_earlier_release() {
        let odd = Alarm::new(AlarmKind::Certificate, "certificate a: b.pem", "expired");
        assert_eq!(serde_json::from_value::<Alarm>(serde_json::json!(odd)).unwrap(), odd);
        for (stored, alarm) in [
            (
                r#"{"kind":"node","text":"node n2: is down","about":"n2","part":null}"#,
                Alarm::of_node("n2", "is down"),
            ),
            (
                r#"{"kind":"records","text":"cdr-backlog","about":null,"part":null}"#,
                Alarm::of_kind(AlarmKind::Records, "cdr-backlog"),
            ),
        ] {
            assert_eq!(serde_json::from_str::<Alarm>(stored).unwrap(), alarm);
        }
    }

    /// An alarm that no alert fires for is seen only by those who look.
    #[test]
    fn each_alarm_has_an_alert() {
        let alerts = std::fs::read_to_string("../../helm/sbc/files/alerts.yaml").unwrap();
        let others = alerts.lines().find(|line| line.contains("expr: sbc_alarms{kind!~")).unwrap();
        let own: Vec<_> = others.split('"').nth(1).unwrap().split('|').collect();
        for kind in AlarmKind::ALL {
            let (name, alert) = (kind.name(), kind.alert());
            assert!(alerts.contains(&format!("- alert: {alert}\n")), "{name}: {alert}");
            assert_eq!(
                own.contains(&name),
                alert != "SbcAlarm",
                "{name}: SbcAlarm leaves out {own:?}"
            );
        }
        assert!(own.iter().all(|name| AlarmKind::ALL.iter().any(|kind| kind.name() == *name)));
    }
}
