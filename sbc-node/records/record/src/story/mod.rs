//! A CDR in an operator's words: the fault, if any, then the story of the call.

mod bot;
mod circumstances;
mod finding;
mod identity;
pub(crate) mod legacy;
mod queue;
mod text;

use sbc_base::printable;
use sbc_cdr_words::ONE_WAY_AFTER_MS;
use sbc_cdr_words::read::{AttemptCause, Unusable};
use sbc_files::names;
use sbc_files::time::Utc;

use crate::record::{Side, Stream, ThirdPartyStep};
use crate::shown::ShownCall;

pub use circumstances::{RegistrationEnd, banned, offline};
pub use finding::{Finding, has_bad_audio, was_dropped};
pub use sbc_cdr_words::{MISSING_AUDIO_MOS, NO_MEDIA_AFTER_MS};

/// Width of the column with the times.
const TIME_WIDTH: usize = 14;
/// Packet loss is mentioned from this percentage on.
const LOSS_PERCENT: u64 = 1;

/// The cause of a failure by its record; `None` if nothing went wrong, or no rule knows it.
pub fn finding(record: &ShownCall) -> Option<Finding> {
    match &record.sms {
        Some(sms) => text::finding(record, sms),
        None => finding::finding(record),
    }
}

/// The finding, if there is one, and the story of the call, line by line.
pub fn describe(record: &ShownCall, finding: Option<&Finding>) -> String {
    let (date, _) = date_and_time(record.started);
    let title = format!("Call {}, {date} (UTC), node {}", record.call, record.node);
    let mut lines = format!("{}\n\n", printable::line(&title));
    if let Some(finding) = finding {
        let what = printable::line(&finding.what);
        lines.push_str(&format!("Cause: {what}\nTo do: {}\n\n", printable::line(&finding.advice)));
    }
    for step in steps(record) {
        let (_, time) = date_and_time(step.at);
        lines.push_str(&format!("{time:TIME_WIDTH$}{}\n", printable::line(&step.text)));
    }
    lines
}

/// `2026-12-21` and `10:00:00.120`; both are empty without a time.
fn date_and_time(at: Option<Utc>) -> (String, String) {
    let text = at.map(|at| at.to_string()).unwrap_or_default();
    let (date, time) = text.trim_end_matches('Z').split_once('T').unwrap_or_default();
    (date.to_owned(), time.to_owned())
}

/// One line of the story of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// `None` if the line belongs to the one before.
    pub at: Option<Utc>,
    pub text: String,
}

/// The story of a call, from the number that was dialled to its end.
pub fn steps(record: &ShownCall) -> Vec<Step> {
    let mut story = Story(Vec::new());
    let source = side_endpoint(record, Side::Caller);
    if let Some(sms) = &record.sms {
        let parties = format!("{} sent an SMS to {}", caller(record), called(record));
        story.at(record.started, format!("{parties}, from {source}."));
        story.at(record.ended, text::end(record, sms));
        return story.0;
    }
    story.at(
        record.started,
        format!("{} called {}, from {source}.", caller(record), called(record)),
    );
    if let Some(offer) = queue::offer(record) {
        story.more(offer);
    } else if let Some(watched) = &record.third_party_of {
        story.more(format!("The SBC made this call to add a third party to call {watched}."));
    } else if let Some(former) = &record.transfer_of {
        let by = record.user.as_ref().map(|user| format!(", for the user {user}"));
        story.more(format!("It was a transfer of call {former}{}.", by.unwrap_or_default()));
    } else if let Some(user) = &record.user {
        story.more(match was_forwarded(record) {
            true => format!("{user} sent the call on to its last target."),
            false => format!("The caller was the registered user {user}."),
        });
    }
    identity::arrival(record).into_iter().for_each(|line| story.more(line));
    if let Some(route) = &record.route {
        story.more(match &record.called_number {
            Some(number) if number != record.dialled_number() && record.contacts.is_empty() => {
                format!("Route {route} took the call and sent it on as {number}.")
            }
            Some(_) | None => format!("Route {route} took the call."),
        });
    }
    skipped_trunks(record).for_each(|line| story.more(line));
    for contact in &record.contacts {
        let trunk = contact.trunk.as_ref().map(|trunk| format!(" (trunk {trunk})"));
        story.more(format!(
            "The caller was referred to {}{}.",
            contact.uri,
            trunk.unwrap_or_default()
        ));
    }
    for attempt in &record.attempts {
        if let Some(refusal) = queue::refusal(record, attempt) {
            story.more(refusal);
            continue;
        }
        // The wait has lines of its own.
        if record.wait_ms().is_some() && attempt.failure.is_none() {
            continue;
        }
        let outcome = match &attempt.failure {
            Some(_) if attempt.is_out_of_reach() => "the callee is out of reach".to_owned(),
            Some(failure) => failure.clone(),
            None if attempt.status >= 300 => {
                format!("it rejected the call with {}", attempt.status)
            }
            None => "it took the call".to_owned(),
        };
        story.more(format!("Tried {}: {outcome}.", record.endpoint(&attempt.trunk, attempt.peer)));
        if let Some(said) = attempt.said.as_ref().filter(|_| !attempt.is_out_of_reach()) {
            story.more(format!("It said: {said}."));
        }
    }
    if let Some(line) = identity::departure(record) {
        story.more(line);
    }
    if record.ringing.is_some() {
        story.at(record.ringing, "It rang.".to_owned());
    }
    if let (Some(room), Some(_)) = (record.room(), record.wait_ms()) {
        story.at(record.answered, format!("The caller began to wait in {}.", room.title()));
    } else if record.is_answered() {
        let after = record.setup_ms.map_or(String::new(), |ms| format!(" after {}", span(ms)));
        story.at(record.answered, format!("It was answered{after}."));
    }
    let takeovers = record.takeovers.iter();
    let mut events: Vec<Step> = takeovers
        .map(|at| Step { at: Some(*at), text: "Another node took the call over.".to_owned() })
        .chain(record.third_parties.iter().map(third_party_step))
        .collect();
    events.sort_by_key(|event| event.at.map(|at| at.0));
    story.0.extend(events);
    story.at(record.ended, queue::end(record).unwrap_or_else(|| end(record)));
    if record.is_answered() {
        media(record, &mut story);
    }
    bot::course(record).into_iter().for_each(|line| story.more(line));
    story.0
}

fn third_party_step(step: &ThirdPartyStep) -> Step {
    let ThirdPartyStep { party, by, .. } = step;
    let text = match step.step.as_str() {
        "invited" => format!("{by} invited {party} as a third party."),
        "left" => format!("The third party {party} left, or did not answer."),
        "refused" => {
            let reason = step.reason.as_deref().unwrap_or("no reason is known");
            format!("A request of {by} for a third party was refused: {reason}.")
        }
        mode => format!("The third party {party} is in the mode `{mode}`."),
    };
    Step { at: step.at, text }
}

/// Whether a target was tried after a user or a group had forwarded the call.
fn was_forwarded(record: &ShownCall) -> bool {
    let mut earlier = record.attempts.iter().rev().skip(1);
    earlier.any(|attempt| attempt.cause == Some(AttemptCause::Forwarded))
        || record.attempts.iter().any(|attempt| attempt.member.is_some())
}

struct Story(Vec<Step>);

impl Story {
    fn at(&mut self, at: Option<Utc>, text: String) {
        self.0.push(Step { at, text });
    }

    /// A line that belongs to the one before.
    fn more(&mut self, text: String) {
        self.at(None, text);
    }
}

fn side_endpoint(record: &ShownCall, side: Side) -> String {
    record
        .endpoint_of(side)
        .map_or_else(|| "an unknown target".to_owned(), |endpoint| endpoint.to_string())
}

/// The caller's number or user name.
fn caller_number(record: &ShownCall) -> String {
    match record.caller() {
        "" => "Somebody".to_owned(),
        number => names::readable(number),
    }
}

/// The caller, with its display name if that says more.
fn caller(record: &ShownCall) -> String {
    let number = caller_number(record);
    match &record.from_name {
        Some(name) if *name != number => format!("{number} ({name})"),
        Some(_) | None => number,
    }
}

/// The number that the caller dialled.
fn called(record: &ShownCall) -> String {
    names::readable(record.dialled_number())
}

fn end(record: &ShownCall) -> String {
    let hangup = match (&record.hangup, &record.ended_by) {
        (Some(hangup), _) => hangup.clone(),
        // Records of earlier releases.
        (None, Some(party)) => format!("ended by {}", party.as_str()),
        (None, None) => "the call ended".to_owned(),
    };
    let mut letters = hangup.chars();
    let first = letters.next().map(|c| c.to_uppercase().to_string()).unwrap_or_default();
    let mut text = format!("{first}{}.", letters.as_str());
    if let Some(wait_ms) = record.wait_ms() {
        text.push_str(&format!(" The caller had waited {}.", span(wait_ms)));
    } else if record.is_answered() {
        text.push_str(&format!(" The call had lasted {}.", span(record.duration_ms)));
    } else if record.status != 0 {
        text.push_str(&format!(" The caller got {} {}.", record.status, record.reason));
    }
    if let Some(reason) = &record.end_reason {
        text.push_str(&format!(" Reason given: {reason}."));
    }
    text
}

/// The sides of which nothing was relayed, although the call lasted long enough to expect it.
pub fn unheard_sides(record: &ShownCall, stream: &Stream) -> Vec<Side> {
    // A caller that waits in a queue, or hears only a prompt of the SBC, has nobody to talk to.
    if !record.is_answered() || record.b.is_none() || record.wait_ms().is_some() {
        return Vec::new();
    }
    // The mixer is not a sender, and a third party that listens may have muted its phone.
    if record.third_party_of.is_some() {
        return Vec::new();
    }
    let mut unheard: Vec<Side> =
        Side::BOTH.into_iter().filter(|side| stream.sent_by(*side).packets == 0).collect();
    let expected_after_ms = if unheard.len() > 1 { NO_MEDIA_AFTER_MS } else { ONE_WAY_AFTER_MS };
    // The counters of the time before a takeover may have been lost with their node.
    let may_lack_counters = unheard.len() > 1 && !record.takeovers.is_empty();
    if record.duration_ms < expected_after_ms || may_lack_counters {
        return Vec::new();
    }
    unheard.retain(|side| !stream.sent_by(*side).receive_only);
    unheard
}

/// Whether the audio from `side` is missing, as in a call with one-way audio.
pub fn lacks_audio(record: &ShownCall, side: Side) -> bool {
    audio_stream(record).is_some_and(|audio| unheard_sides(record, audio).contains(&side))
}

/// The stream with the audio of a call. Only audio has a MOS, and video may come before it in the SDP.
fn audio_stream(record: &ShownCall) -> Option<&Stream> {
    let scored = record.media.iter().find(|stream| stream.a.mos.or(stream.b.mos).is_some());
    scored.or(record.media.first())
}

/// A sentence for each trunk of the route that was not tried.
fn skipped_trunks(record: &ShownCall) -> impl Iterator<Item = String> {
    record.skipped_trunks.iter().map(|skipped| {
        let why = match &skipped.state {
            Some(Unusable::Disabled) => "it was disabled",
            Some(Unusable::Full) => "it had reached its `max-calls` or `max-cps`",
            Some(Unusable::Down) => "it was down, or had sent a Retry-After",
            Some(Unusable::Later(_)) | None => "it could not take calls",
        };
        format!("Trunk {} was skipped: {why}.", skipped.trunk)
    })
}

/// The codecs, and the problems of the media.
fn media(record: &ShownCall, story: &mut Story) {
    if !record.codecs.is_empty() {
        story.more(format!("Media: {}.", record.codecs.join(", ")));
    }
    for (index, stream) in record.media.iter().enumerate() {
        let name = if index == 0 { String::new() } else { format!(" in stream {}", index + 1) };
        let unheard = unheard_sides(record, stream);
        for side in Side::BOTH {
            let who = side.words();
            let sent = stream.sent_by(side);
            if let Some(transcoding) = &sent.converted {
                story
                    .more(format!("The audio from {who} was transcoded from {transcoding}{name}."));
            }
            let percent = sent.loss_percent();
            if unheard.contains(&side) && sent.has_arrived() {
                story.more(format!("The SBC dropped all media from {who}{name}."));
            } else if unheard.contains(&side) {
                story.more(format!("No media came from {who}{name}."));
            } else if percent >= LOSS_PERCENT {
                story.more(format!("{percent} % of the media from {who} was lost{name}."));
            }
        }
    }
}

/// `18 ms`, `7.8 s`, `2 min 2 s`, `1 h 5 min`.
fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0 => format!("{ms} ms"),
        1..60 => format!("{seconds}.{} s", ms % 1_000 / 100),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::finding;
    use crate::record::tests::read;

    fn describe(record: &Value) -> String {
        let record = read(record).into();
        super::describe(&record, finding(&record).as_ref())
    }

    #[test]
    fn the_story_of_an_answered_call_goes_from_the_number_to_the_end() {
        let record = json!({
            "call": "8a3f5c0e9b1d2746", "node": "sbc1", "started": "2026-12-21T10:00:00.120Z",
            "ringing": "2026-12-21T10:00:01.300Z", "answered": "2026-12-21T10:00:07.900Z",
            "ended": "2026-12-21T10:02:10.100Z", "setup_ms": 7780, "duration_ms": 122_200,
            "dialled": "sip:0049301234@sbc.example.net", "from": "sip:+4930111@pbx.example",
            "dialled_number": "0049301234", "called_number": "+49301234", "route": "outbound",
            "a": { "trunk": "pbx", "peer": "10.0.0.20:5060" },
            "b": { "trunk": "beta", "peer": "198.51.100.2:5060" },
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
             Cause: No audio came from the caller in 2 min 2 s, at trunk pbx (10.0.0.20:5060).\n\
             To do: Either that side sent none, or it was lost on the way. Check that firewalls allow \
             the interface's `ports` (UDP).\n\n\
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
        assert!(story.contains("x.example called 112, from trunk pbx.\n"), "{story}");
        let end = "Refused here: no route fits the call. The caller got 404 Not Found.\n";
        assert!(story.ends_with(end), "{story}");
    }

    #[test]
    fn the_user_of_a_forwarded_or_transferred_call_is_not_called_its_caller() {
        let attempts = json!([{ "status": 480, "cause": "forwarded" }, { "status": 200 }]);
        for (record, line) in [
            (json!({ "user": "1@a", "attempts": attempts }), "1@a sent the call on"),
            (json!({ "user": "1@a", "transfer_of": "7" }), "transfer of call 7, for the user 1@a"),
            (json!({ "user": "1@a" }), "The caller was the registered user 1@a"),
        ] {
            assert!(describe(&record).contains(line), "{}", describe(&record));
        }
    }

    #[test]
    fn an_unknown_source_is_named_by_its_address() {
        let record = json!({
            "from": "sip:x@y", "dialled": "sip:1@z", "a": { "trunk": "", "peer": "192.0.2.9:5060" },
        });
        let line = "x called 1, from an unknown source (192.0.2.9:5060).\n";
        assert!(describe(&record).contains(line), "{}", describe(&record));
    }
}
