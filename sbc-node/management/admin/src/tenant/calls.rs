//! The calls of a tenant, and the part of each that it sees.
//!
//! A call also names carriers, the operator's routes and prices, and perhaps a user of another tenant. So
//! every answer is built from a list of what may be shown, and a new field stays hidden until it is listed.

use std::net::SocketAddr;

use sbc_contract::sip::{self, Limits, UriRef};
use sbc_contract::user_id::UserId;
use sbc_contract::{CallSummary, LegSummary};
use sbc_files::names;
use sbc_proto::admin::v1 as pb;
use sbc_record::CallRecord;
use sbc_record::peers::WAITING_ROOM_TRUNK;
use serde_json::{Map, Value, json};

use super::Tenant;

/// The fields of a CDR that a tenant sees as they are.
const FIELDS: &[&str] = &[
    "call",
    "node",
    "started",
    "ringing",
    "answered",
    "ended",
    "setup_ms",
    "duration_ms",
    "billable_s",
    "status",
    "reason",
    "ended_by",
    "cause",
    "refusal",
    "codecs",
    "protected",
    "takeovers",
];
const MEDIA_FIELDS: &[&str] = &[
    "packets",
    "bytes",
    "dropped",
    "lost",
    "jitter_us",
    "mos",
    "mos_worst",
    "encryption",
    "receive_only",
];
const QUEUE_FIELDS: &[&str] = &["name", "wait_ms", "agent", "outcome"];
const SMS_FIELDS: &[&str] = &["fate", "parts", "receipt_of"];
const RECORDING_FIELDS: &[&str] = &["file", "from", "to", "gaps", "digest", "cause", "failure"];

/// RFC 3323 §4.1.1.3
const ANONYMOUS: &str = "sip:anonymous@anonymous.invalid";
/// A tenant sees these two in place of the names of trunks.
const INSIDE: &str = "inside";
const OUTSIDE: &str = "outside";

/// A side of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Party {
    /// A user or a queue of the tenant.
    Own,
    /// The peer of a trunk, or nobody.
    Outside,
    /// A phone that is not known to be the tenant's.
    Foreign,
}

impl Party {
    fn trunk(self) -> &'static str {
        if self == Party::Own { INSIDE } else { OUTSIDE }
    }
}

/// The facts of a CDR or an event that decide whose call it is.
#[derive(Default)]
pub(super) struct Parties<'a> {
    /// The user who has called, or else has forwarded or transferred the call.
    pub(super) user: Option<&'a str>,
    /// The first user that was called.
    pub(super) called_user: Option<&'a str>,
    pub(super) from: &'a str,
    pub(super) dialled: &'a str,
    pub(super) trunk_a: &'a str,
    pub(super) trunk_b: &'a str,
    pub(super) called_number: &'a str,
    pub(super) is_transfer: bool,
    pub(super) is_withheld: bool,
    pub(super) has_left_tenant: bool,
}

/// The part that a tenant has in a call.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    pub(crate) caller: Party,
    pub(crate) callee: Party,
    /// Another tenant has a part in the call too.
    pub(crate) is_shared: bool,
    /// The URIs of the caller and the called party, as the tenant sees them.
    pub(super) from: String,
    pub(super) dialled: String,
}

impl Share {
    pub(super) fn trunks(&self) -> [&'static str; 2] {
        [self.caller.trunk(), self.callee.trunk()]
    }

    fn caller_name(&self, name: &str) -> String {
        if self.from == ANONYMOUS { String::new() } else { name.to_owned() }
    }

    /// The row of a live call.
    pub(crate) fn row(&self, row: pb::CallSummary) -> pb::CallSummary {
        let trunk_b = if row.trunk_b.is_empty() { "" } else { self.callee.trunk() };
        pb::CallSummary {
            from: self.from.clone(),
            from_name: self.caller_name(&row.from_name),
            to: self.dialled.clone(),
            dialled: self.dialled.clone(),
            trunk_a: self.caller.trunk().to_owned(),
            trunk_b: trunk_b.to_owned(),
            id: row.id,
            state: row.state,
            started_ms: row.started_ms,
            answered_ms: row.answered_ms,
            duration_ms: row.duration_ms,
            unheard_sides: row.unheard_sides,
            // The queue that has called a user may be another tenant's.
            queue: row.queue.filter(|it| it.wait_ms.is_some() && self.callee == Party::Own),
            third_party: row.third_party.filter(|it| !it.is_of_operator && !self.is_shared),
            ..Default::default()
        }
    }

    /// A live call. Only the legs of the tenant's phones have their addresses.
    pub(crate) fn live(&self, mut call: pb::ShowCallReply) -> pb::ShowCallReply {
        let legs = call.legs.into_iter().zip([self.caller, self.callee]).map(|(leg, party)| {
            let trunk = party.trunk().to_owned();
            let pb::LegInfo { side, codecs, call_id, peer, .. } = leg;
            match party {
                Party::Own => {
                    pb::LegInfo { side, codecs, trunk, call_id, peer, ..Default::default() }
                }
                Party::Outside | Party::Foreign => {
                    pb::LegInfo { side, codecs, trunk, ..Default::default() }
                }
            }
        });
        let counts = |side: pb::StreamSide| {
            let pb::StreamSide {
                packets, bytes, dropped, lost, jitter_us, encryption, mos, ..
            } = side;
            pb::StreamSide {
                packets,
                bytes,
                dropped,
                lost,
                jitter_us,
                encryption,
                mos,
                ..Default::default()
            }
        };
        for stream in &mut call.streams {
            stream.a = stream.a.take().map(counts);
            stream.b = stream.b.take().map(counts);
        }
        pb::ShowCallReply {
            summary: call.summary.map(|row| self.row(row)),
            legs: legs.collect(),
            streams: call.streams,
            protected: call.protected,
            recording: call.recording,
        }
    }
}

impl Tenant {
    fn is_own_uri(&self, uri: &str) -> bool {
        let aliases = &self.registrar.policy.domain_aliases;
        UriRef::parse(uri)
            .is_ok_and(|uri| aliases.domain(uri.host()).eq_ignore_ascii_case(&self.domain))
    }

    fn is_served_uri(&self, uri: &str) -> bool {
        UriRef::parse(uri).is_ok_and(|uri| self.registrar.policy.is_own_host(uri.host()))
    }

    /// Whether users or queues are behind a trunk; `None` if the configuration no longer has it.
    fn has_users(&self, trunk: &str) -> Option<bool> {
        let config = &self.routing.trunk_of_leg(trunk)?.config;
        Some(config.users || config.is_waiting_room())
    }

    /// A CDR does not name the user of the caller's leg, so the caller is the tenant's only by proof.
    fn caller(&self, call: &Parties<'_>) -> Party {
        if !self.has_users(call.trunk_a).unwrap_or_else(|| self.is_served_uri(call.from)) {
            return Party::Outside;
        }
        if call.user.is_some_and(|user| !self.has(user)) {
            return Party::Foreign;
        }
        // Without a domain in From, `user` is the caller only if no user can have diverted the call.
        let has_dialled = call.user.is_some() && call.called_user.is_none() && !call.is_transfer;
        match self.is_own_uri(call.from) || (has_dialled && !self.is_served_uri(call.from)) {
            true => Party::Own,
            false => Party::Foreign,
        }
    }

    fn callee(&self, call: &Parties<'_>, caller: Party) -> Party {
        let Some(called) = call.called_user else { return Party::Outside };
        if self.has_users(call.trunk_b) == Some(false) {
            return Party::Outside;
        }
        if call.has_left_tenant {
            return Party::Foreign;
        }
        let is_caller = |user: &str| {
            let is_named = UserId::new(user).name() == names::user_part(call.from);
            caller == Party::Own && is_named && user != called && !call.is_transfer
        };
        // Events and the CDRs of earlier releases do not say that a user has sent the call to another tenant.
        let last = format!("{}@{}", call.called_number, self.domain);
        let has_stayed = call.user.is_none_or(is_caller) || self.registrar.users.knows(&last);
        let holder = self.registrar.users.domain_of(call.called_number);
        let has_left = sbc_contract::registrar::is_public_number(call.called_number)
            && holder.is_some_and(|domain| domain != self.domain());
        if self.has(called) && has_stayed && !has_left { Party::Own } else { Party::Foreign }
    }

    /// `None` if the tenant has no part in the call.
    pub(super) fn share(&self, call: &Parties<'_>) -> Option<Share> {
        let own =
            [call.called_user, call.user].into_iter().flatten().find(|user| self.has(user))?;
        let caller = self.caller(call);
        Some(self.share_of(call, own, [caller, self.callee(call, caller)]))
    }

    /// `own` is a user of the tenant that takes part.
    fn share_of(&self, call: &Parties<'_>, own: &str, [caller, callee]: [Party; 2]) -> Share {
        let is_foreign = |user: Option<&str>| user.is_some_and(|user| !self.has(user));
        let from = match (caller, names::number(call.from)) {
            (Party::Own, Some(number)) => format!("sip:{number}@{}", self.domain),
            (Party::Outside, Some(number)) if !call.is_withheld => {
                format!("sip:{number}@outside.invalid")
            }
            (Party::Outside | Party::Foreign, _) | (_, None) => ANONYMOUS.to_owned(),
        };
        // The caller may have dialled another tenant's user, who has sent the call on.
        let is_own_number = caller == Party::Own
            || (!is_foreign(call.user) && (call.is_transfer || !is_foreign(call.called_user)));
        let dialled = match is_own_number {
            true => format!("sip:{}@{}", names::user_part(call.dialled), self.domain),
            false => format!("sip:{own}"),
        };
        let is_shared = [caller, callee].contains(&Party::Foreign)
            || is_foreign(call.user)
            || is_foreign(call.called_user);
        Share { caller, callee, is_shared, from, dialled }
    }

    /// The legs of a live call know their users.
    pub(crate) fn share_of_live(&self, call: &CallSummary) -> Option<Share> {
        let legs = [Some(&call.a), call.b.as_ref()];
        let (user, called_user) = (call.user.as_deref(), call.called_user.as_deref());
        let at_legs = legs.iter().flatten().filter_map(|leg| leg.user.as_ref()).map(UserId::aor);
        let own = at_legs.chain(called_user).chain(user).find(|user| self.has(user))?;
        let party = |leg: Option<&LegSummary>| match leg.map(|leg| (&leg.user, &leg.leg.trunk)) {
            Some((Some(user), _)) if self.has(user.aor()) => Party::Own,
            Some((Some(_), _)) => Party::Foreign,
            Some((None, trunk)) if self.has_users(trunk) == Some(true) => Party::Foreign,
            Some((None, _)) | None => Party::Outside,
        };
        let (from, dialled) = (call.from.as_str(), call.dialled.as_str());
        // An attended transfer to a party that had called has that party's From in place of a dialled number.
        let is_dialled = user.is_some() || called_user.is_some();
        let dialled = if is_dialled || !call.is_callee_withheld { dialled } else { ANONYMOUS };
        let is_withheld = call.is_withheld;
        let parties =
            Parties { user, called_user, from, dialled, is_withheld, ..Parties::default() };
        Some(self.share_of(&parties, own, legs.map(party)))
    }

    pub(crate) fn share_of_record(&self, record: &CallRecord) -> Option<Share> {
        self.share(&Parties {
            user: record.user.as_deref(),
            called_user: record.called_user.as_deref(),
            from: &record.from,
            dialled: &record.dialled,
            trunk_a: &record.a.trunk,
            trunk_b: record.b.as_ref().map_or("", |leg| &leg.trunk),
            called_number: record.called_number.as_deref().unwrap_or_default(),
            is_transfer: record.transfer_of.is_some(),
            is_withheld: record.withheld,
            has_left_tenant: record.left_tenant,
        })
    }

    /// A CDR as the tenant sees it; `None` if the call is not the tenant's.
    pub(crate) fn record(&self, line: &str) -> Option<String> {
        let record = CallRecord::parse(line)?;
        let share = self.share_of_record(&record)?;
        let mut whole: Value = serde_json::from_str(line).ok()?;
        // The rules that have refused a forwarding may be another tenant's.
        if share.is_shared && !record.attempts.is_empty() {
            whole.as_object_mut()?.remove("refusal");
        }
        let is_own = |user: &Value| user.as_str().is_some_and(|user| self.has(user));
        let mut shown = only(&whole, FIELDS);
        shown["from"] = json!(share.from);
        shown["from_name"] = json!(record.from_name.as_ref().filter(|_| share.from != ANONYMOUS));
        shown["to"] = json!(share.dialled);
        shown["dialled"] = json!(share.dialled);
        shown["a"] = json!({ "trunk": share.caller.trunk() });
        // A wait has no trunk.
        let waits = is_own(&whole["queue"]["name"]) && whole["b"]["trunk"] == WAITING_ROOM_TRUNK;
        let trunk_b = if waits { "" } else { share.callee.trunk() };
        shown["b"] = json!(record.b.as_ref().map(|_| json!({ "trunk": trunk_b })));
        shown["hangup"] = json!(hangup(&whole));
        shown["attempts"] = last_attempt(&whole, trunk_b).into_iter().collect();
        let media = |stream: &Value| {
            let [a, b] = ["a", "b"].map(|side| only(&stream[side], MEDIA_FIELDS));
            json!({ "a": a, "b": b })
        };
        shown["media"] = items(&whole["media"]).map(media).collect();
        for field in ["user", "called_user"].into_iter().filter(|field| is_own(&whole[field])) {
            shown[field] = whole[field].clone();
        }
        if is_own(&whole["user"]) {
            shown["transfer_of"] = whole["transfer_of"].clone();
        }
        if is_own(&whole["queue"]["name"]) {
            shown["queue"] = only(&whole["queue"], QUEUE_FIELDS);
            let earlier = items(&whole["queue"]["turned_away"]).filter(|it| is_own(&it["name"]));
            let earlier: Vec<Value> = earlier.cloned().collect();
            if !earlier.is_empty() {
                shown["queue"]["turned_away"] = earlier.into();
            }
        }
        if record.sms.is_some() {
            shown["sms"] = only(&whole["sms"], SMS_FIELDS);
            shown["hangup"] = whole["hangup"].clone();
        }
        if !share.is_shared {
            let parts = items(&whole["recordings"]).map(|part| only(part, RECORDING_FIELDS));
            shown["recordings"] = parts.collect();
        }
        Some(shown.to_string())
    }

    /// The messages that the tenant's phones have sent or received. `ends` are the trunks and peers of the
    /// call's targets.
    pub(crate) fn ladder(
        &self,
        share: &Share,
        ends: &[(&str, Option<SocketAddr>)],
        ladder: Vec<pb::TraceEvent>,
    ) -> Vec<pb::TraceEvent> {
        let is_shown = |event: &pb::TraceEvent| match event.side.as_str() {
            _ if !event.note.is_empty() => false,
            "A" => share.caller == Party::Own,
            "B" => self.is_phone(ends, &event.remote) && self.names_own_callee(event),
            _ => false,
        };
        let shown = ladder.into_iter().filter(is_shown);
        shown.map(|event| pb::TraceEvent { rules: Vec::new(), ..event }).collect()
    }

    fn is_phone(&self, ends: &[(&str, Option<SocketAddr>)], remote: &str) -> bool {
        let Ok(remote) = remote.parse() else { return false };
        ends.iter()
            .any(|(trunk, peer)| *peer == Some(remote) && self.has_users(trunk) == Some(true))
    }

    /// One call may ring the phones of several tenants, and all of them are side B.
    fn names_own_callee(&self, event: &pb::TraceEvent) -> bool {
        let Ok(message) = sip::parse(event.message.clone(), &Limits::default()) else {
            return false;
        };
        let is_callees_request = message.is_request() == event.inbound;
        let callee = if is_callees_request { message.from() } else { message.to() };
        callee.is_ok_and(|callee| self.is_own_uri(callee.uri_str))
    }
}

fn items(list: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// An object with only these of its fields.
fn only(object: &Value, fields: &[&str]) -> Value {
    let present =
        fields.iter().filter_map(|&field| Some((field.to_owned(), object.get(field)?.clone())));
    present.collect::<Map<_, _>>().into()
}

/// The CDR's own sentence may name a route, a trunk or a limit.
fn hangup(record: &Value) -> String {
    let word = |field: &str| record[field].as_str();
    match (word("ended_by"), word("answered"), word("refusal").or(word("cause"))) {
        (Some("caller"), Some(_), _) => "the caller hung up".to_owned(),
        (Some("caller"), None, _) => "the caller gave up before an answer".to_owned(),
        (Some("callee"), Some(_), _) => "the called side hung up".to_owned(),
        (Some("callee"), None, _) => "the called side did not take the call".to_owned(),
        (_, _, Some(cause)) => format!("ended here: {cause}"),
        (_, _, None) => "the call ended".to_owned(),
    }
}

/// The attempt that decides the outcome. The others show the operator's carriers at work.
fn last_attempt(record: &Value, trunk: &str) -> Option<Value> {
    let last = items(&record["attempts"]).rfind(|attempt| attempt["cause"] != "cancelled")?;
    let mut shown = only(last, &["status", "cause"]);
    shown["trunk"] = json!(trunk);
    shown["failure"] = json!(last["failure"].as_str().map(|_| "it did not take the call"));
    Some(shown)
}
