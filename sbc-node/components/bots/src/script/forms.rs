//! Reads the forms by which the Calls resource creates and updates a call.

use sbc_bot_types::{CallsError, Form, Parameters};
use sbc_http::Url;
use sbc_sip::sip::{Scheme as UriScheme, UriRef};

use super::hosts::{Hosts, Scheme};
use super::row::{CallRow, Detection, StatusCallback, Update};
use super::twiml;
use super::verb::{Target, Verb};

/// Twilio's numbers of errors.
const NO_TO: u32 = 21_201;
const NO_FROM: u32 = 21_213;
pub(crate) const BAD_NUMBER: u32 = 21_211;
const BAD_URL: u32 = 21_205;
const BAD_TWIML: u32 = 12_100;
const BAD_FIELD: u32 = 20_001;

const EVENTS: [&str; 4] = ["initiated", "ringing", "answered", "completed"];
/// Twilio's default for `TimeLimit`, and its greatest value.
const LIMIT_S: u32 = 4 * 3_600;
const LIMIT_S_MAX: u32 = 24 * 3_600;
const KEYS_MAX: usize = 64;

/// A form, with the surroundings in which its URLs are judged.
pub(crate) struct Fields<'a> {
    pub(crate) form: &'a Form,
    pub(crate) hosts: &'a Hosts,
    /// The trunk's webhook, against which the relative URLs of `Twiml` are resolved.
    pub(crate) base: Option<Url>,
}

impl Fields<'_> {
    /// The call, and the headers of its INVITE. Without `Url` and `Twiml` it runs `default`.
    pub(crate) fn create(&self, default: Verb) -> Result<(CallRow, Parameters), CallsError> {
        let party = |name, code| {
            let Some(text) = self.get(name) else {
                return Err(CallsError::bad_request(code, format_args!("{name} is missing")));
            };
            twiml::party(text).ok_or_else(|| CallsError { code: BAD_NUMBER, ..bad(name) })
        };
        let (to, headers) = party("To", NO_TO)?;
        let (from, _) = party("From", NO_FROM)?;
        let keys = self.get("SendDigits");
        if keys.is_some_and(|keys| keys.len() > KEYS_MAX) {
            return Err(bad("SendDigits"));
        }
        // Twilio ignores MachineDetection beside SendDigits, because a menu would time out before the verdict.
        let detection = if keys.is_some() { None } else { self.detection()? };
        let keys = keys.map(|keys| Verb::Keys(keys.to_owned()));
        let verbs = self.verbs()?.unwrap_or_else(|| vec![default]);
        let row = CallRow {
            from: user_of(&from),
            to,
            is_outgoing: true,
            verbs: keys.into_iter().chain(verbs).collect(),
            fallback: self.target("FallbackUrl", "FallbackMethod")?,
            callback: self.status_callback()?,
            detection,
            ring_s: Some(self.seconds("Timeout", 600)?.unwrap_or(60)),
            limit_s: Some(self.seconds("TimeLimit", LIMIT_S_MAX)?.unwrap_or(LIMIT_S)),
            ..CallRow::default()
        };
        Ok((row, headers))
    }

    pub(crate) fn update(&self, id: u64) -> Result<Update, CallsError> {
        let (verbs, cancels) = match self.get("Status") {
            None => (self.verbs()?, false),
            Some("canceled") => (None, true),
            Some("completed") => (Some(vec![Verb::Hangup]), true),
            Some(_) => return Err(bad("Status")),
        };
        Ok(Update {
            id,
            verbs,
            cancels,
            fallback: self.target("FallbackUrl", "FallbackMethod")?,
            callback: self.target("StatusCallback", "StatusCallbackMethod")?,
            limit_s: self.seconds("TimeLimit", LIMIT_S_MAX)?,
        })
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self.form.iter().filter(move |(key, value)| key == name && !value.is_empty());
        named.map(|(_, value)| value.as_str())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.form.iter().find(|(key, value)| key == name && !value.is_empty()).map(|it| &*it.1)
    }

    fn seconds(&self, name: &str, max: u32) -> Result<Option<u32>, CallsError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        match text.parse::<u32>() {
            Ok(seconds @ 1..) => Ok(Some(seconds.min(max))),
            Ok(0) | Err(_) => Err(bad(name)),
        }
    }

    fn target(&self, name: &str, method: &str) -> Result<Option<Target>, CallsError> {
        let Some(url) = self.get(name) else { return Ok(None) };
        let url = self.hosts.admit(None, url, Scheme::Http).map_err(|fault| {
            CallsError::bad_request(BAD_URL, format_args!("{name}: {}", fault.in_full()))
        })?;
        Ok(Some(Target { url: url.into(), method: twiml::method(self.get(method)) }))
    }

    /// Twilio ignores `Twiml` beside `Url`.
    fn verbs(&self) -> Result<Option<Vec<Verb>>, CallsError> {
        if let Some(target) = self.target("Url", "Method")? {
            return Ok(Some(vec![Verb::redirect(target)]));
        }
        let Some(text) = self.get("Twiml") else { return Ok(None) };
        let verbs = twiml::read(text.as_bytes(), self.base.as_ref(), self.hosts);
        verbs.map(Some).map_err(|fault| CallsError::bad_request(BAD_TWIML, fault.in_full()))
    }

    fn status_callback(&self) -> Result<Option<StatusCallback>, CallsError> {
        let Some(target) = self.target("StatusCallback", "StatusCallbackMethod")? else {
            return Ok(None);
        };
        // Libraries repeat the field, and people write its words into one.
        let words = self.all("StatusCallbackEvent").flat_map(|words| words.split([' ', ',']));
        let words: Vec<&str> = words.collect();
        let events = EVENTS.into_iter().filter(|event| words.contains(event));
        let events: Vec<String> = events.map(str::to_owned).collect();
        if events.is_empty() {
            return Ok(Some(StatusCallback::at_the_end(target)));
        }
        Ok(Some(StatusCallback { target, events }))
    }

    fn detection(&self) -> Result<Option<Detection>, CallsError> {
        let awaits_beep = match self.get("MachineDetection") {
            None => return Ok(None),
            Some("Enable") => false,
            Some("DetectMessageEnd") => true,
            Some(_) => return Err(bad("MachineDetection")),
        };
        Ok(Some(Detection {
            awaits_beep,
            timeout_s: self.seconds("MachineDetectionTimeout", 60)?.unwrap_or(30),
            is_async: self.get("AsyncAmd").is_some_and(|it| it.eq_ignore_ascii_case("true")),
            callback: self.target("AsyncAmdStatusCallback", "AsyncAmdStatusCallbackMethod")?,
        }))
    }
}

/// The caller of a call is a number or a user, so of a URI only that part counts.
fn user_of(party: &str) -> String {
    match UriRef::parse(party) {
        Ok(uri) if uri.scheme() != UriScheme::Other => uri.user_decoded().into_owned(),
        Ok(_) | Err(_) => party.to_owned(),
    }
}

fn bad(name: &str) -> CallsError {
    CallsError::bad_request(BAD_FIELD, format_args!("{name} has a value that it cannot have"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::script::hosts::tests::hosts;

    fn with<T>(query: &str, read: impl FnOnce(Fields<'_>) -> T) -> T {
        let url = Url::parse(&format!("x:?{query}")).unwrap();
        read(Fields {
            form: &url.query_pairs().into_owned().collect(),
            hosts: &hosts(),
            base: None,
        })
    }

    pub(crate) fn created(query: &str) -> Result<CallRow, CallsError> {
        with(query, |fields| fields.create(Verb::Bot).map(|(row, _)| row))
    }

    pub(crate) fn update(id: u64, query: &str) -> Update {
        with(query, |fields| fields.update(id).unwrap())
    }

    #[test]
    fn a_bad_field_is_refused_with_twilios_number() {
        assert_eq!(created("From=1").unwrap_err().code, NO_TO);
        assert_eq!(created("To=1&From=").unwrap_err().code, NO_FROM);
        assert_eq!(created("To=sip:a@&From=2").unwrap_err().code, BAD_NUMBER);
        for (field, code) in [
            ("Url=https://other.example/", BAD_URL),
            ("Url=/relative", BAD_URL),
            ("FallbackUrl=https://other.example/", BAD_URL),
            ("StatusCallback=https://other.example/", BAD_URL),
            ("MachineDetection=Enable&AsyncAmdStatusCallback=https://other.example/", BAD_URL),
            ("Twiml=<Response><Play>https://other.example/</Play></Response>", BAD_TWIML),
            ("Twiml=hello", BAD_TWIML),
            ("Timeout=-1", BAD_FIELD),
            ("MachineDetection=yes", BAD_FIELD),
        ] {
            assert_eq!(created(&format!("To=1&From=2&{field}")).unwrap_err().code, code, "{field}");
        }
    }

    #[test]
    fn send_digits_turns_machine_detection_off() {
        let row = created("To=1&From=2&MachineDetection=Enable&SendDigits=1").unwrap();
        assert_eq!((row.detection, &row.verbs[0]), (None, &Verb::Keys("1".to_owned())));
    }

    #[test]
    fn a_uri_as_the_caller_stands_for_its_user() {
        for from in ["%2B1", "sip:%2B1@b.example:5080", "tel:%2B1"] {
            assert_eq!(created(&format!("To=2&From={from}")).unwrap().from, "+1");
        }
    }

    #[test]
    fn the_events_of_a_callback_may_be_repeated_or_joined() {
        for (fields, events) in [
            ("", &["completed"][..]),
            ("StatusCallbackEvent=answered&StatusCallbackEvent=ringing", &["ringing", "answered"]),
            ("StatusCallbackEvent=initiated+completed", &["initiated", "completed"]),
        ] {
            let row = created(&format!("To=1&From=2&StatusCallback=https://bot.example&{fields}"));
            assert_eq!(row.unwrap().callback.unwrap().events, events);
        }
    }
}
