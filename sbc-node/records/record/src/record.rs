//! A CDR as it is read: a struct for each object in `fields.rs`.
//!
//! A record may come from an earlier release, so every field has a default. It may come from a later
//! one, so every object keeps the fields that this release does not know.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use sbc_cdr_words::read::*;
use sbc_files::names;
use sbc_files::time::Utc;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::story::legacy;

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

macro_rules! readers {
    ($($(#[$about:meta])+ $name:ident $source:tt {
        $($(#[$meaning:meta])+ $([$section:ident])? $key:ident: $read:ty = $value:expr,)+
    })+) => {$(
        $(#[$about])+
        #[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$meaning])+ pub $key: $read,)+
            #[serde(flatten)]
            pub unknown: Unknown,
        }
    )+};
}

crate::cdr_fields!(readers);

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

    pub fn is_answered(&self) -> bool {
        self.answered.is_some()
    }

    /// The caller's number or user name, as its URI spells it.
    pub fn caller(&self) -> &str {
        names::user_part(&self.from)
    }

    /// The URI that a trusted trunk has asserted for the caller, if `from` has another number or none.
    pub fn asserted_caller(&self) -> Option<&String> {
        self.identity.as_ref()?.asserted.as_ref()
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

impl Stream {
    pub fn sent_by(&self, side: Side) -> &Media {
        match side {
            Side::Caller => &self.a,
            Side::Callee => &self.b,
        }
    }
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
        assert_eq!(record.cause, Some(EndCause::Later("eclipse".to_owned())));
        assert_eq!((&record.unknown["price"], record.a.trunk.as_str()), (&json!(7), "pbx"));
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
