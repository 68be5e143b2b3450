//! A CDR in an operator's words: the fault, if any, then the story of the call.

mod circumstances;
mod finding;

use serde_json::Value;

use crate::time::Utc;
use crate::{names, printable};

pub use circumstances::{RegistrationEnd, banned, offline};
pub use finding::{Finding, finding};

/// Width of the column with the times.
const TIME_WIDTH: usize = 14;
/// Packet loss is mentioned from this percentage on.
const LOSS_PERCENT: u64 = 1;

/// The cause of a failure, if there was one, and the story of the call, line by line.
pub fn describe(record: &Value) -> String {
    let text = |key: &str| record[key].as_str();
    let started = text("started").unwrap_or_default();
    let mut lines = format!(
        "Call {}, {} (UTC), node {}\n\n",
        text("call").unwrap_or("?"),
        started.split('T').next().unwrap_or_default(),
        text("node").unwrap_or("?")
    );
    if let Some(finding) = finding(record) {
        let what = printable::line(&finding.what);
        lines.push_str(&format!("Cause: {what}\nTo do: {}\n\n", printable::line(&finding.advice)));
    }
    for step in steps(record) {
        let time = step.at_ms.map(|ms| Utc(ms).to_string()).unwrap_or_default();
        let time = time.split_once('T').map_or("", |(_, time)| time.trim_end_matches('Z'));
        lines.push_str(&format!("{time:TIME_WIDTH$}{}\n", printable::line(&step.text)));
    }
    lines
}

/// One line of the story of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Unix time; `None` if the line belongs to the one before.
    pub at_ms: Option<u64>,
    pub text: String,
}

/// The story of a call, from the number that was dialled to its end.
pub fn steps(record: &Value) -> Vec<Step> {
    let mut story = Story(Vec::new());
    let text = |key: &str| record[key].as_str();
    let started = text("started").unwrap_or_default();
    let dialled = text("dialled_number").filter(|number| !number.is_empty());
    let dialled = dialled.or(text("dialled")).unwrap_or("?");
    let caller = caller(record);
    let called = names::readable(dialled);
    story.at(started, &format!("{caller} called {called}, from {}.", leg(&record["a"])));
    if let Some(user) = text("user") {
        story.more(&format!("The caller was the registered user {user}."));
    }
    if let Some(route) = text("route") {
        story.more(&match text("called_number").filter(|number| *number != dialled) {
            Some(number) => format!("Route {route} took the call and sent it on as {number}."),
            None => format!("Route {route} took the call."),
        });
    }
    for attempt in record["attempts"].as_array().into_iter().flatten() {
        let status = attempt["status"].as_u64().unwrap_or(0);
        let outcome = match attempt["failure"].as_str() {
            Some(failure) => failure.to_owned(),
            None if status >= 300 => format!("it refused the call with {status}"),
            None => "it took the call".to_owned(),
        };
        story.more(&format!("Tried {}: {outcome}.", leg(attempt)));
    }
    if let Some(ringing) = text("ringing") {
        story.at(ringing, "It rang.");
    }
    if let Some(answered) = text("answered") {
        let after =
            record["setup_ms"].as_u64().map_or(String::new(), |ms| format!(" after {}", span(ms)));
        story.at(answered, &format!("It was answered{after}."));
    }
    story.at(text("ended").unwrap_or_default(), &end(record));
    if text("answered").is_some() {
        media(record, &mut story);
    }
    story.0
}

struct Story(Vec<Step>);

impl Story {
    /// A line with a time such as `2026-12-21T10:00:00.120Z`.
    fn at(&mut self, time: &str, text: &str) {
        self.0.push(Step { at_ms: Utc::parse(time).map(|at| at.0), text: text.to_owned() });
    }

    /// A line that belongs to the one before.
    fn more(&mut self, text: &str) {
        self.at("", text);
    }
}

/// `trunk carrier (192.0.2.1:5060)`.
fn leg(leg: &Value) -> String {
    let name = match leg["trunk"].as_str() {
        Some("") => "an unknown source".to_owned(),
        trunk => format!("trunk {}", trunk.unwrap_or("?")),
    };
    leg["peer"].as_str().map_or(name.clone(), |peer| format!("{name} ({peer})"))
}

/// The caller's number or user name.
fn user(uri: &str) -> String {
    let user = names::user(uri);
    if user.is_empty() { "Somebody".to_owned() } else { user }
}

/// The caller, with its display name if that says more.
fn caller(record: &Value) -> String {
    let user = user(record["from"].as_str().unwrap_or_default());
    match record["from_name"].as_str() {
        Some(name) if name != user => format!("{user} ({name})"),
        Some(_) | None => user,
    }
}

fn end(record: &Value) -> String {
    let hangup = record["hangup"].as_str().map(str::to_owned).unwrap_or_else(|| {
        // Records of earlier releases.
        format!("ended by {}", record["ended_by"].as_str().unwrap_or("nobody known"))
    });
    let mut letters = hangup.chars();
    let first = letters.next().map(|c| c.to_uppercase().to_string()).unwrap_or_default();
    let mut text = format!("{first}{}.", letters.as_str());
    if let (Some(_), Some(ms)) = (record["answered"].as_str(), record["duration_ms"].as_u64()) {
        text.push_str(&format!(" The call had lasted {}.", span(ms)));
    } else if let Some(status) = record["status"].as_u64() {
        let reason = record["reason"].as_str().unwrap_or_default();
        text.push_str(&format!(" The caller got {status} {reason}."));
    }
    if let Some(reason) = record["end_reason"].as_str() {
        text.push_str(&format!(" Reason given: {reason}."));
    }
    text
}

/// Problems of the media, or its codecs if there were none.
fn media(record: &Value, story: &mut Story) {
    let codecs = record["codecs"].as_array().into_iter().flatten();
    let codecs: Vec<&str> = codecs.filter_map(Value::as_str).collect();
    let mut troubles = Vec::new();
    for (index, stream) in record["media"].as_array().into_iter().flatten().enumerate() {
        let name = if index == 0 { String::new() } else { format!(" in stream {}", index + 1) };
        for (side, who) in [("a", "the caller"), ("b", "the called side")] {
            let count = |key: &str| stream[side][key].as_u64().unwrap_or(0);
            let (came, lost) = (count("packets"), count("lost"));
            if came == 0 {
                troubles.push(format!("No media came from {who}{name}."));
            } else if lost * 100 >= (came + lost) * LOSS_PERCENT {
                let percent = lost * 100 / (came + lost);
                troubles.push(format!("{percent} % of the media from {who} was lost{name}."));
            }
        }
    }
    if !codecs.is_empty() {
        story.more(&format!("Media: {}.", codecs.join(", ")));
    }
    for trouble in troubles {
        story.more(&trouble);
    }
}

/// `7.8 s`, `2 min 2 s`, `1 h 5 min`.
fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..60 => format!("{seconds}.{} s", ms % 1_000 / 100),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_story_of_an_answered_call_goes_from_the_number_to_the_end() {
        let record = json!({
            "call": "8a3f5c0e9b1d2746", "node": "sbc1", "started": "2026-12-21T10:00:00.120Z",
            "ringing": "2026-12-21T10:00:01.300Z", "answered": "2026-12-21T10:00:07.900Z",
            "ended": "2026-12-21T10:02:10.100Z", "setup_ms": 7780, "duration_ms": 122_200,
            "dialled": "sip:0049301234@sbc.example.net", "from": "sip:+4930111@pbx.example",
            "dialled_number": "0049301234", "called_number": "+49301234", "route": "outbound",
            "a": { "trunk": "pbx", "peer": "10.0.0.20:5060" },
            "attempts": [
                { "trunk": "alpha", "peer": null, "status": 503, "failure": "the name a.example does not resolve" },
                { "trunk": "beta", "peer": "198.51.100.2:5060", "status": 200, "failure": null },
            ],
            "status": 200, "reason": "OK", "hangup": "the caller hung up", "codecs": ["PCMA"],
            "media": [{ "a": { "packets": 0, "lost": 0 }, "b": { "packets": 5_700, "lost": 300 } }],
        });
        assert_eq!(
            describe(&record),
            "Call 8a3f5c0e9b1d2746, 2026-12-21 (UTC), node sbc1\n\n\
             Cause: No audio came from the caller, at trunk pbx (10.0.0.20:5060).\n\
             To do: A firewall stops it. It has to let in the `ports` of the interface by UDP.\n\n\
             10:00:00.120  +4930111 called 0049301234, from trunk pbx (10.0.0.20:5060).\n\
             \x20             Route outbound took the call and sent it on as +49301234.\n\
             \x20             Tried trunk alpha: the name a.example does not resolve.\n\
             \x20             Tried trunk beta (198.51.100.2:5060): it took the call.\n\
             10:00:01.300  It rang.\n\
             10:00:07.900  It was answered after 7.7 s.\n\
             10:02:10.100  The caller hung up. The call had lasted 2 min 2 s.\n\
             \x20             Media: PCMA.\n\
             \x20             No media came from the caller.\n\
             \x20             5 % of the media from the called side was lost.\n"
        );
    }

    #[test]
    fn the_story_of_a_refused_call_has_the_status_for_the_caller() {
        let record = json!({
            "call": "1", "node": "n", "started": "2026-12-21T10:00:00.120Z", "answered": null,
            "ended": "2026-12-21T10:00:00.130Z", "dialled": "sip:112@x", "from": "sip:x.example",
            "a": { "trunk": "pbx", "peer": null }, "attempts": [], "status": 404,
            "reason": "Not Found", "hangup": "refused here: no route fits the call", "media": [],
        });
        let story = describe(&record);
        assert!(story.contains("x.example called sip:112@x, from trunk pbx.\n"), "{story}");
        let end = "Refused here: no route fits the call. The caller got 404 Not Found.\n";
        assert!(story.ends_with(end), "{story}");
    }

    #[test]
    fn an_unknown_source_is_named_by_its_address() {
        let record = json!({
            "from": "sip:x@y", "dialled": "sip:1@z", "a": { "trunk": "", "peer": "192.0.2.9:5060" },
        });
        let line = "x called sip:1@z, from an unknown source (192.0.2.9:5060).\n";
        assert!(describe(&record).contains(line), "{}", describe(&record));
    }

    #[test]
    fn an_empty_record_does_not_panic() {
        assert!(describe(&Value::Null).starts_with("Call ?"));
    }
}
