//! Removes secrets from values, and replaces their personal data.
//!
//! ```text
//! secrets.rs      finds secrets by their value or by their form
//! pseudonyms.rs   the pseudonym of one number or name, and the names that were seen
//! sentences.rs    finds numbers and names in running text
//! sip.rs          SIP messages and their SDP
//! ```
//!
//! A value whose meaning is known, such as the field `user`, is replaced whatever it looks like. The
//! scrubber remembers it, and from then on also replaces it in sentences. Text that peers or scripts
//! choose freely cannot be searched reliably, and is left out.

pub(crate) mod pseudonyms;
pub(crate) mod secrets;
mod sentences;
mod sip;
#[cfg(test)]
pub(crate) mod tests;

use sbc_base::redact::SECRET;
use sbc_sip::redact::is_secret_header;
use serde_json::Value;

use self::pseudonyms::Pseudonyms;
use self::secrets::Secrets;

/// Stands for text that may be personal.
pub(crate) const HIDDEN: &str = "<hidden>";

/// The meaning of a field of a reply, a CDR or a log event, or of a label of a metric.
enum Meaning {
    /// The SBC's own word, which must stay although a user may have the same name.
    Technical,
    /// The id of a call, or that of an alarm, which contains the alarm's subject.
    OwnId,
    /// A number, a user or a URI.
    Party,
    DisplayName,
    /// A peer chooses it, and may build it from a number.
    Identifier,
    Secret,
    Sentence,
}

impl Meaning {
    fn of(key: &str) -> Meaning {
        match key {
            "id" | "call" | "transfer_of" | "receipt_of" => Meaning::OwnId,
            "node" | "first_node" | "version" | "software" | "state" | "severity" | "method"
            | "transport" | "outcome" | "refusal" | "ended_by" | "digest" | "fingerprint"
            | "le" | "shard" | "status" | "place" | "thread" | "codecs" | "config_path" => {
                Meaning::Technical
            }
            "from" | "to" | "user" | "aor" | "caller" | "called" | "dialled" | "dialled_number"
            | "called_number" | "called_user" | "agent" | "member" | "asserted" | "uri"
            | "contact" | "account" | "author" | "number" | "queue" => Meaning::Party,
            "from_name" | "caller_name" => Meaning::DisplayName,
            "call_id" | "local_tag" | "remote_tag" | "icid" | "origid" => Meaning::Identifier,
            _ if is_secret_header(key.as_bytes()) => Meaning::Secret,
            _ => Meaning::Sentence,
        }
    }
}

pub(crate) struct Scrubber {
    secrets: Secrets,
    /// `None` if personal data stays.
    pseudonyms: Option<Pseudonyms>,
}

impl Scrubber {
    pub(crate) fn new(secrets: Secrets, pseudonyms: Option<Pseudonyms>) -> Scrubber {
        Scrubber { secrets, pseudonyms }
    }

    pub(crate) fn is_personal(&self) -> bool {
        self.pseudonyms.is_none()
    }

    fn scrub(&mut self, value: &str, replace: fn(&mut Pseudonyms, &str) -> String) -> String {
        let value = self.secrets.remove_from(value);
        match &mut self.pseudonyms {
            Some(pseudonyms) => replace(pseudonyms, &value),
            None => value,
        }
    }

    /// Running text, or a value of unknown meaning.
    pub(crate) fn text(&mut self, text: &str) -> String {
        self.scrub(text, sentences::text)
    }

    /// A number, a user's name, an address of record or a URI.
    pub(crate) fn party(&mut self, party: &str) -> String {
        self.scrub(party, sentences::party)
    }

    pub(crate) fn sip(&mut self, message: &bytes::Bytes) -> String {
        let message = sbc_sip::redact::message(message);
        self.scrub(&String::from_utf8_lossy(&message), sip::message)
    }

    /// Notes the name of a trunk or another object, which `name=` in an audit entry may also refer to.
    pub(crate) fn learn_object(&mut self, name: &str) {
        self.pseudonyms.iter_mut().for_each(|pseudonyms| pseudonyms.learn_object(name));
    }

    /// Notes the name of a node, which fields such as `to` and `account` may hold, and which stays.
    pub(crate) fn learn_node(&mut self, name: &str) {
        self.pseudonyms.iter_mut().for_each(|pseudonyms| pseudonyms.learn_node(name));
    }

    /// Notes an emergency number, which identifies nobody and stays.
    pub(crate) fn learn_emergency(&mut self, number: &str) {
        self.pseudonyms.iter_mut().for_each(|pseudonyms| pseudonyms.learn_emergency(number));
    }

    pub(crate) fn field(&mut self, key: &str, value: &str) -> String {
        match Meaning::of(key) {
            _ if value.is_empty() => String::new(),
            Meaning::OwnId if value.len() == 16 && u64::from_str_radix(value, 16).is_ok() => {
                value.to_owned()
            }
            // Any log event may use a name such as `status` for a sentence or an address.
            Meaning::Technical if value.contains([' ', '@']) => self.text(value),
            Meaning::Technical => value.to_owned(),
            Meaning::Party => self.party(value),
            Meaning::DisplayName => self.scrub(value, Pseudonyms::display_name),
            Meaning::Identifier => self.scrub(value, |pseudonyms, id| pseudonyms.identifier(id)),
            Meaning::Secret => SECRET.to_owned(),
            Meaning::OwnId | Meaning::Sentence => self.text(value),
        }
    }

    /// The value of `key`. JSON numbers are counters and times, and stay.
    pub(crate) fn json(&mut self, key: &str, value: &Value) -> Value {
        match value {
            Value::String(text) => self.field(key, text).into(),
            Value::Array(items) => items.iter().map(|item| self.json(key, item)).collect(),
            // A script chooses the fields of a CDR.
            Value::Object(fields) if key == "fields" && !self.is_personal() => {
                fields.keys().map(|name| (self.text(name), HIDDEN)).collect()
            }
            Value::Object(fields) => {
                fields.iter().map(|(name, value)| (name.clone(), self.json(name, value))).collect()
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        }
    }
}
