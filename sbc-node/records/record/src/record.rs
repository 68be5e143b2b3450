//! A CDR as it is read. The fields have the names of `docs/reference/call-records.md`.
//!
//! A record may come from an earlier release, so every field has a default. It may come from a later
//! one, so every object keeps the fields that this release does not know.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use sbc_files::names;
use sbc_files::time::Utc;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::story::legacy;
use crate::words::{AttemptCause, Barred, EndCause, EndedBy, Refusal, TlsFault, Unusable};

/// Fields of a later release, as they were written.
pub type Unknown = Map<String, Value>;

/// One of the two sides of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Caller,
    Callee,
}

impl Side {
    pub const BOTH: [Side; 2] = [Side::Caller, Side::Callee];

    /// The side in the admin API.
    pub fn letter(self) -> &'static str {
        match self {
            Side::Caller => "A",
            Side::Callee => "B",
        }
    }

    pub fn from_letter(letter: &str) -> Option<Side> {
        Side::BOTH.into_iter().find(|side| side.letter() == letter)
    }

    #[must_use]
    pub fn other(self) -> Side {
        match self {
            Side::Caller => Side::Callee,
            Side::Callee => Side::Caller,
        }
    }

    /// The side inside a sentence.
    pub fn words(self) -> &'static str {
        match self {
            Side::Caller => "the caller",
            Side::Callee => "the called side",
        }
    }
}

/// One call attempt, from its INVITE to its end.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct CallRecord {
    pub call: String,
    pub node: String,
    pub started: Option<Utc>,
    pub ringing: Option<Utc>,
    pub answered: Option<Utc>,
    pub ended: Option<Utc>,
    pub setup_ms: Option<u64>,
    pub duration_ms: u64,
    pub billable_s: Option<u64>,
    pub dialled: String,
    pub from: String,
    pub from_name: Option<String>,
    pub to: String,
    pub dialled_number: Option<String>,
    pub called_number: Option<String>,
    pub route: Option<String>,
    pub trunk: Option<String>,
    pub user: Option<String>,
    pub called_user: Option<String>,
    pub source: Option<SocketAddr>,
    pub transport: Option<String>,
    pub a: Leg,
    pub b: Option<Leg>,
    pub attempts: Vec<Attempt>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub contacts: Vec<Contact>,
    pub status: u16,
    pub reason: String,
    pub ended_by: Option<EndedBy>,
    pub cause: Option<EndCause>,
    pub refusal: Option<Refusal>,
    pub refusal_detail: Option<String>,
    pub limit: Option<Limit>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unusable_trunks: Vec<UnusableTrunk>,
    pub barred: Option<Barred>,
    pub hangup: Option<String>,
    pub end_reason: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent_after_outage: bool,
    pub codecs: Vec<String>,
    pub media: Vec<Stream>,
    pub recordings: Vec<Recording>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bot: Option<Bot>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<Queue>,
    pub protected: bool,
    pub transfer_of: Option<String>,
    pub takeovers: Vec<Utc>,
    pub nas: Option<IpAddr>,
    pub fields: BTreeMap<String, String>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl CallRecord {
    /// Reads one line of a CDR file; `None` if it is not a JSON object.
    ///
    /// A field with a value of the wrong form counts as unknown, so that the call is still billed
    /// and found.
    pub fn parse(json: &str) -> Option<CallRecord> {
        if let Ok(record) = serde_json::from_str(json) {
            return Some(record);
        }
        let fields: Unknown = serde_json::from_str(json).ok()?;
        let (readable, unreadable): (Unknown, Unknown) = fields.into_iter().partition(|field| {
            CallRecord::deserialize(Unknown::from_iter([field.clone()])).is_ok()
        });
        let mut record = CallRecord::deserialize(readable).ok()?;
        record.unknown.extend(unreadable);
        Some(record)
    }

    /// Whether this release knows every field and every word of the record.
    pub fn is_understood(&self) -> bool {
        let sent = || self.media.iter().flat_map(|stream| [&stream.a, &stream.b]);
        let limits = self.attempts.iter().flat_map(|attempt| &attempt.limit).chain(&self.limit);
        let gaps = self.recordings.iter().flat_map(|part| &part.gaps);
        let mut unknown = [&self.unknown]
            .into_iter()
            .chain(self.legs().map(|leg| &leg.unknown))
            .chain(self.attempts.iter().map(|attempt| &attempt.unknown))
            .chain(self.contacts.iter().map(|contact| &contact.unknown))
            .chain(self.unusable_trunks.iter().map(|trunk| &trunk.unknown))
            .chain(limits.map(|limit| &limit.unknown))
            .chain(self.media.iter().map(|stream| &stream.unknown))
            .chain(sent().map(|sent| &sent.unknown))
            .chain(sent().flat_map(|sent| &sent.fax).map(|fax| &fax.unknown))
            .chain(self.recordings.iter().map(|part| &part.unknown))
            .chain(self.bot.iter().map(|bot| &bot.unknown))
            .chain(self.queue.iter().map(|queue| &queue.unknown))
            .chain(gaps.map(|gap| &gap.unknown));
        unknown.all(Unknown::is_empty)
            && self.ended_by.iter().all(EndedBy::is_known)
            && self.cause.iter().all(EndCause::is_known)
            && self.refusal.iter().all(Refusal::is_known)
            && self.barred.iter().all(Barred::is_known)
            && self.unusable_trunks.iter().flat_map(|trunk| &trunk.state).all(Unusable::is_known)
            && self.attempts.iter().all(|attempt| {
                attempt.cause.iter().all(AttemptCause::is_known)
                    && attempt.tls_fault.iter().all(TlsFault::is_known)
            })
    }

    pub fn is_answered(&self) -> bool {
        self.answered.is_some()
    }

    /// The caller's number or user name, as its URI spells it.
    pub fn caller(&self) -> &str {
        names::user_part(&self.from)
    }

    /// The number that the caller dialled, as its URI spells it.
    pub fn dialled_number(&self) -> &str {
        match self.dialled_number.as_deref() {
            None | Some("") => names::user_part(&self.dialled),
            Some(number) => number,
        }
    }

    /// `None` for the called side of a call that tried no target.
    pub fn leg(&self, side: Side) -> Option<&Leg> {
        match side {
            Side::Caller => Some(&self.a),
            Side::Callee => self.b.as_ref(),
        }
    }

    pub fn legs(&self) -> impl Iterator<Item = &Leg> {
        Side::BOTH.into_iter().filter_map(|side| self.leg(side))
    }

    /// The trunk and the peer of both legs and of all attempts.
    pub fn ends(&self) -> impl Iterator<Item = (&str, Option<SocketAddr>)> {
        let legs = self.legs().map(|leg| (leg.trunk.as_str(), leg.peer));
        legs.chain(self.attempts.iter().map(|attempt| (attempt.trunk.as_str(), attempt.peer)))
    }

    /// The trunks for which the call was meant, if it was refused because none could take it.
    pub fn refused_targets(&self) -> Vec<(&str, Unusable)> {
        if self.unusable_trunks.is_empty() {
            return Vec::from_iter(legacy::full_target(self).map(|trunk| (trunk, Unusable::Full)));
        }
        let trunks = self.unusable_trunks.iter();
        trunks.filter_map(|own| Some((own.trunk.as_str(), own.state.clone()?))).collect()
    }

    /// The id of the call, and the Call-IDs of its legs.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        let call_ids = self.legs().map(|leg| leg.call_id.as_str());
        [self.call.as_str()].into_iter().chain(call_ids).filter(|id| !id.is_empty())
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.ids().any(|own| own == id)
    }

    /// The codec of the stream with this index.
    pub fn codec(&self, stream: usize) -> Option<&str> {
        self.codecs.get(stream).map(String::as_str)
    }
}

/// One of the two dialogs of a call.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Leg {
    /// Empty for an unknown source.
    pub trunk: String,
    pub call_id: String,
    pub local_tag: String,
    pub remote_tag: String,
    pub peer: Option<SocketAddr>,
    pub media_address: Option<IpAddr>,
    pub our_media_address: Option<IpAddr>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// The course of a call with a voice bot.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Bot {
    /// `a` or `b`.
    pub side: String,
    pub connect_ms: Option<u64>,
    pub first_audio_ms: Option<u64>,
    pub reconnections: u64,
    pub dropped_ms: u64,
    pub close_code: Option<u16>,
    pub lost: bool,
    pub mistake: Option<String>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// The part of a queue or a park slot in a call.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Queue {
    pub name: String,
    pub wait_ms: u64,
    pub agent: Option<String>,
    pub outcome: String,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// One target that was tried.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Attempt {
    pub trunk: String,
    pub peer: Option<SocketAddr>,
    pub status: u16,
    pub cause: Option<AttemptCause>,
    /// `None` if the target took the call.
    pub failure: Option<String>,
    pub said: Option<String>,
    pub limit: Option<Limit>,
    pub tls_fault: Option<TlsFault>,
    pub certificate_time: Option<Utc>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A trunk of the route that could not take a refused call.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct UnusableTrunk {
    pub trunk: String,
    pub state: Option<Unusable>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A target in the 302 of a redirected call.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Contact {
    /// `None` for the call's own URI.
    pub trunk: Option<String>,
    pub uri: String,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A limit of the configuration that a call has met.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Limit {
    /// The key in the configuration, such as `max-calls`.
    pub setting: String,
    /// The value of the key, as the configuration spells it.
    pub value: String,
    /// The part of the value that the node could use, if the cluster had given it less than all.
    pub share: Option<String>,
    /// The owner of the key, such as `trunk carrier`.
    pub of: String,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// The media of one `m=` line.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Stream {
    pub a: Media,
    pub b: Media,
    pub kernel: bool,
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl Stream {
    pub fn sent_by(&self, side: Side) -> &Media {
        match side {
            Side::Caller => &self.a,
            Side::Callee => &self.b,
        }
    }
}

/// The media that one side sent in a stream.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Media {
    pub packets: u64,
    pub bytes: u64,
    pub dropped: u64,
    pub lost: u64,
    pub jitter_us: u64,
    pub ssrc: u32,
    pub latched: Option<SocketAddr>,
    pub encryption: Option<String>,
    pub mos: Option<f64>,
    pub mos_worst: Option<f64>,
    pub mos_worst_at: Option<Utc>,
    pub round_trip_ms: Option<u64>,
    pub converted: Option<String>,
    pub fax: Option<Fax>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

impl Media {
    /// Whether media came from the side, even if none was relayed. `packets` counts only relayed
    /// ones, but the SSRC is that of any packet that was accepted as the side's.
    pub fn has_arrived(&self) -> bool {
        self.packets > 0 || (self.dropped > 0 && self.ssrc != 0)
    }

    /// The packets that the side has sent, whether or not they arrived.
    pub fn expected(&self) -> u64 {
        self.packets.saturating_add(self.lost)
    }

    /// The lost share of the packets, rounded down.
    pub fn loss_percent(&self) -> u64 {
        self.lost.saturating_mul(100).checked_div(self.expected()).unwrap_or(0)
    }
}

/// The result of a fax through the T.38 gateway.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Fax {
    pub result: String,
    pub pages: u32,
    pub bit_rate: Option<u32>,
    pub ecm: bool,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// One part of the recording of a call: a file, or a dialog with a recorder.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Recording {
    pub file: Option<String>,
    pub recorder: Option<String>,
    pub trunk: Option<String>,
    pub call_id: Option<String>,
    pub node: Option<String>,
    pub from: Option<Utc>,
    pub to: Option<Utc>,
    pub gaps: Vec<Gap>,
    pub digest: Option<String>,
    pub cause: Option<String>,
    pub failure: Option<String>,
    pub status: Option<u16>,
    pub object: Option<String>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// An interval of a recording without audio.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Gap {
    pub at_ms: u64,
    pub duration_ms: u64,
    pub cause: String,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::story;

    pub(crate) fn read(json: &Value) -> CallRecord {
        serde_json::from_value(json.clone()).unwrap()
    }

    #[test]
    fn fields_and_words_of_a_later_release_are_kept() {
        let record = read(&json!({
            "call": "c1", "price": 7, "cause": "eclipse", "a": { "trunk": "pbx", "planet": "Mars" },
        }));
        assert_eq!(record.cause, Some(EndCause::Other("eclipse".to_owned())));
        assert_eq!((&record.unknown["price"], record.a.trunk.as_str()), (&json!(7), "pbx"));
        assert!(!record.is_understood());
        let written = serde_json::to_value(&record).unwrap();
        assert_eq!([&written["cause"], &written["a"]["planet"]], ["eclipse", "Mars"]);
    }

    #[test]
    fn a_field_of_the_wrong_form_does_not_hide_the_others() {
        let line = r#"{"call":"c1","attempts":5,"started":"noon","status":486}"#;
        let record = CallRecord::parse(line).unwrap();
        assert_eq!((record.call.as_str(), record.status), ("c1", 486));
        assert_eq!(Value::from(record.unknown), json!({ "attempts": 5, "started": "noon" }));
        for line in ["", "null", "[]", "{\"call\":\"c"] {
            assert_eq!(CallRecord::parse(line), None, "{line}");
        }
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let keys = "a|b|media|attempts|packets|lost|mos|status|cause|failure|refusal|hangup|peer|\
                    answered|started|ended|ended_by|duration_ms";
        let texts =
            "(?s).{0,8}|caller|tls|no-trunk|2026-12-21T10:00:00\\.000Z|192\\.0\\.2\\.1:5060";
        let leaf = prop_oneof![
            Just(Value::Null),
            prop_oneof![0..700_u64, Just(u64::MAX)].prop_map(Value::from),
            texts.prop_map(Value::from),
        ];
        let object = move |inner: BoxedStrategy<Value>| {
            prop::collection::vec((keys, inner), 0..8).prop_map(Value::from_iter)
        };
        let value = leaf.prop_recursive(3, 40, 8, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                object(inner)
            ]
        });
        object(value.boxed())
    }

    proptest! {
        #[test]
        fn any_object_is_a_record_with_a_story(json in any_json()) {
            let record = CallRecord::parse(&json.to_string()).unwrap().into();
            let story = story::describe(&record, story::finding(&record).as_ref());
            prop_assert!(story.starts_with("Call "));
        }
    }
}
