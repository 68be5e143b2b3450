//! A call detail record as one JSON object, written straight into the buffer of the file.
//!
//! Keys are stable; new ones may be added. `writer.rs` decides when and where records are written.
//!
//! It does without serde: every answered call needs two of these texts, and with serde they took
//! more CPU time than parsing the call's messages. Only text that needs escapes goes through
//! serde_json.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};

use data_encoding::HEXLOWER;
use sbc_core::contract::{
    AttemptCause, Cdr, CdrAttempt, CdrBot, CdrContact, CdrLeg, EndedBy, Gap, RecordingFailure,
    RecordingPart, RecordingTarget,
};
use sbc_core::grounds::{Grounds, LimitReached};
use sbc_core::media::{FaxReport, Mos, Side, SideStats, StreamStats};
use sbc_core::net::TlsFault;
use sbc_core::queues::QueueVisit;
use sbc_core::text::Dotted;
use sbc_files::names;
use sbc_files::time::Utc;

/// Appends a record, without a line end.
///
/// ## For billing
///
/// - `dialled_number`: The number as the caller dialled it: user part of the Request-URI.
/// - `called_number`: The number that the last target got, after `translate-in`, `strip`, `prepend`
///   and `translate-out`.
/// - `route`: Name of the route that took the call; `route-N` if it has no name.
/// - `trunk`: The trunk by which the call left, or was last tried.
/// - `user`: Address of record of the registered user who called. If a phone forwarded the call to
///   the last target, its user instead. `null` for other calls from trunks.
/// - `called_user`: Address of record of the registered user who was called first. `null` for other
///   calls.
/// - `fields`: The values that the script has written by `req.record`
///   ([script.md](script.md)), such as `{"account":"7"}`.
/// - `answered`: The time of the answer.
/// - `duration_ms`: From the answer to the end; 0 for a call that nobody answered.
/// - `billable_s`: `duration_ms` in seconds, rounded up.
///
/// ## Times
///
/// All times are UTC with milliseconds.
///
/// - `started`: The time of the INVITE.
/// - `ringing`: The time at which the caller got the first 18x.
/// - `answered`, `ended`: The times of the answer and of the end.
/// - `setup_ms`: From the INVITE to the answer.
///
/// ## Parties and routing
///
/// - `call`: Id of the call in the whole cluster: in logs, in `sbcctl calls show` and in traces.
/// - `node`: The node that wrote the record.
/// - `dialled`, `from`, `to`: The URIs of Request-URI, From and To as the caller sent them.
///   A password or push token (`pn-prid`) in them is replaced by `x`.
/// - `from_name`: The display name in From; `null` if there is none.
/// - `source`, `transport`: The address and port that the INVITE came from, and `udp`, `tcp`, `tls`,
///   `ws`, `wss` or `sctp`. Absent after a takeover or a transfer, and for a call that the SBC
///   began.
/// - `a`, `b`: The leg of the caller, and the leg of the target that answered or was tried last:
///   `trunk`, `call_id`, `local_tag`, `remote_tag` and `peer` (address and port). `trunk` of `a` is
///   empty for an unknown source. `b` is `null` if no target was tried. `media_address` is the
///   address in the peer's SDP, `our_media_address` the one in the SBC's SDP to it.
/// - `transfer_of`: `call` of the call that this one continues after a transfer (`transfers =
///   "carry-out"`).
/// - `attempts`: The targets in the order in which they were tried, see below.
/// - `contacts`: The targets in the 302 of a [redirected](redirect-server.md) call, best first: `trunk`
///   (`null` for the call's own URI) and `uri`. Absent for other calls.
/// - `nas`: Address of the node that answered the call, if the node that wrote the record had taken
///   it over. It is NAS-IP-Address in RADIUS.
/// - `takeovers`: The times at which other nodes took the call over.
/// - `protected`: Whether the cluster held the call before its answer went to the caller.
///
/// Each of `attempts` has:
///
/// - `trunk`, `peer`: The destination of the attempt; `peer` is `null` if no address was found.
/// - `status`: The target's final status; 408 if it was silent, 503 if it could not be reached.
/// - `failure`: The reason why the target did not take the call, as a sentence: `the name
///   sip.example.net does not resolve`, `answered 486 Busy Here`. `null` if it took the call.
/// - `cause`: The failure as [one word](#values-of-cause-in-attempts), if it is not the target's
///   own response.
/// - `said`: The target's explanation of its refusal: its own phrase, and its `Reason` and
///   `Warning` headers. `null` if it said no more than the status.
/// - `limit`: With the cause `full`, the limit that was reached, as for a refused call. Otherwise
///   absent.
/// - `tls_fault`: With the cause `tls`: `expired`, `not-yet-valid`, `other-name`,
///   `unknown-authority`, `certificate`, `our-certificate`, `incompatible`, `no-tls`, `closed` or
///   `not-configured`. Otherwise absent.
/// - `certificate_time`: The time at which the target's certificate expired, or becomes valid.
///   Otherwise absent.
///
/// ## End of the call
///
/// - `hangup`: The reason for the end, as a sentence: `the caller hung up`, `refused here: every
///   trunk of the route is down, disabled or full (route out, trunk alpha is disabled)`.
/// - `silent_after_outage`: `true` if the call [ends where an outage began](#after-an-outage). `cause`
///   then says how the SBC cleared it later. Absent for other calls.
/// - `status`, `reason`: The final response that the caller got; 200 for an answered call. `(not
///   sent)` in `reason` means that the SBC kept silent.
/// - `ended_by`: `caller`, `callee` or `sbc`.
/// - `cause`: The reason as [one word](#values-of-cause), if the SBC ended the call.
/// - `refusal`: With the cause `refused`, [one word](#values-of-refusal) for why no target was
///   tried.
/// - `refusal_detail`: The route, trunks or rule behind `refusal`, as a phrase: `route out, trunk
///   alpha is full`. Absent if there is no more to say.
/// - `limit`: The limit behind `refusal`: its key (`setting`), its `value` at that time, its owner
///   (`of`), and this node's `share` if the cluster had given it less than the value. Absent if no
///   limit was reached.
/// - `unusable_trunks`: With the refusal `no-trunk`, each `trunk` of the route with its `state`:
///   `disabled`, `down`, or `full` if it or its group was at its limit. Otherwise absent.
/// - `barred`: With the refusal `blocked`: `caller` if the route blocks all calls of this caller,
///   and `caller-and-number` if it blocks those to some numbers. Absent if it takes any caller.
/// - `end_reason`: The `Reason` header of the BYE or CANCEL.
///
/// ## Media
///
/// `codecs` has the codecs of the last answer, one for each `m=` line. `media` has an entry for
/// each stream: `kernel` says whether the kernel relayed it, and the sides `a` and `b` describe
/// what each side sent:
///
/// - `packets`, `bytes`: The media received from this side.
/// - `dropped`: Packets that the SBC dropped.
/// - `lost`: Packets that were lost on the way to the SBC.
/// - `jitter_us`: Jitter in microseconds.
/// - `ssrc`: SSRC of the stream.
/// - `latched`: The address that the media came from, if it is not the one in the SDP.
/// - `encryption`: The encryption between this side and the SBC: `none`, or the scheme and the
///   suite, as in `dtls AEAD_AES_128_GCM`. The schemes are `sdes`, `dtls` and `end-to-end` (the SBC
///   relayed the packets unchanged). `null` if the call was not answered.
/// - `mos`, `mos_worst`, `mos_worst_at`: The [MOS](audio.md#voice-quality-mos) of the audio from this side:
///   its mean, that of the worst 10 s, and when these ended. `null` without audio.
/// - `round_trip_ms`: Between the SBC and this side; `null` without RTCP.
/// - `converted`: The transcoding of this side's audio, as in `opus to PCMA`; `null` without
///   transcoding.
/// - `fax`: For the side with T.38 of a fax through the [gateway](audio.md#t38-gateway): `result` (`complete`
///   if the last page was confirmed, else `failed`), the confirmed `pages`, `bit_rate` and `ecm`. Otherwise `null`.
///
/// ## Voice bots
///
/// An answered call with a [voice bot](bots.md) has `bot`. It covers the time since the last takeover.
///
/// - `side`: `a` if the bot has called, and `b` if it was called.
/// - `connect_ms`: The time that the first WebSocket took to open; `null` if none has opened.
/// - `first_audio_ms`: From `start` to the bot's first audio; `null` if it sent none.
/// - `reconnections`: The WebSockets that were opened after a loss.
/// - `dropped_ms`: The audio that found the bot's queue full, or that the bot did not read in time.
/// - `close_code`: The code of the last WebSocket that ended before the call did: the bot's own, 1006 if
///   the connection broke or fell silent, 1002 for an invalid frame, 1009 for a message that is too large.
///   Otherwise `null`.
/// - `lost`: Whether the SBC gave the bot up.
/// - `mistake`: The fault of the bot's first bad message, as a phrase; `null` if it sent none.
///
/// ## Queues
///
/// A call that has come to a [queue or park slot](queues.md) has `queue`. Once a party takes the caller, they
/// talk in a second call, whose `transfer_of` is the first.
///
/// - `name`: Address of the queue or slot. If its `fallback` is another queue, that of the last one.
/// - `wait_ms`: The time that the caller has waited there, with the greeting; 0 in an `offer`.
/// - `agent`: Address of the agent or user who has taken the caller, or whom an `offer` has called. Otherwise `null`.
/// - `outcome`: `answered` by an agent; `abandoned` by the caller; `timeout`, `full` or `closed`, with or without
///   a fallback; for a slot `retrieved`, or `returned` to the parker; `other` for any other end of the wait.
///   `offer` marks each call to an agent or a parker, whether or not it was answered.
///
/// ## Recordings
///
/// `recordings` has an entry for each file and each dialog with a recorder, and for each that could
/// not begin ([recording.md](recording.md)). A takeover, or a start after a stop, begins further
/// ones.
///
/// - `file`: The path below `recording.directory`; `null` for a recorder.
/// - `recorder`, `trunk`, `call_id`: The recorder, the trunk that was used for it, and the Call-ID
///   of the dialog; `null` for a file.
/// - `node`: The node that recorded this part, and that has the file.
/// - `from`, `to`: The start and end of the part. `to` is `null` if another node took the call
///   over.
/// - `gaps`: The intervals without audio: `at_ms` from the beginning of the part, `duration_ms`,
///   and `cause`, which is `pause` or one of the words of a part's `cause`.
/// - `digest`: The SHA-256 of the file in hexadecimal digits; `null` if the file was not finished
///   in time.
/// - `cause`, `failure`: The reason why the part did not begin or ended early, as [one
///   word](recording.md#failures) and as a sentence.
/// - `status`: The response with which a recorder refused.
/// - `object`: The object that the file is [moved](recording-storage.md#s3-compatible-storage) to,
///   as `s3://BUCKET/KEY`; `null` for a recorder, and without `[recording.s3]`.
pub fn write(out: &mut Vec<u8>, cdr: &Cdr, node: &str, objects: Option<&str>) {
    let (ended_by, cause) = match cdr.ended_by {
        EndedBy::Caller => ("caller", None),
        EndedBy::Callee => ("callee", None),
        EndedBy::Sbc(cause) => ("sbc", Some(cause.as_str())),
    };
    let since = |at: u64| cdr.ended_ms.saturating_sub(at);
    let mut json = Json(out);
    json.raw("{\"call\":\"");
    json.0.extend_from_slice(&cdr.call.text());
    json.raw("\",\"node\":");
    json.text(node);
    json.raw(",\"started\":");
    json.time(cdr.started_ms);
    json.raw(",\"ringing\":");
    json.maybe(cdr.ringing_ms, Json::time);
    json.raw(",\"answered\":");
    json.maybe(cdr.answered_ms, Json::time);
    json.raw(",\"ended\":");
    json.time(cdr.ended_ms);
    json.raw(",\"setup_ms\":");
    json.maybe(cdr.answered_ms.map(|at| at.saturating_sub(cdr.started_ms)), Json::number);
    json.raw(",\"duration_ms\":");
    json.number(cdr.answered_ms.map_or(0, since));
    json.raw(",\"dialled\":");
    json.text(&cdr.dialled);
    json.raw(",\"from\":");
    json.text(&cdr.from);
    json.raw(",\"to\":");
    json.text(&cdr.to);
    json.raw(",\"a\":");
    json.leg(&cdr.a);
    json.raw(",\"b\":");
    json.maybe(cdr.b.as_ref(), Json::leg);
    json.raw(",\"attempts\":");
    json.list(&cdr.attempts, Json::attempt);
    json.raw(",\"status\":");
    json.number(cdr.status);
    json.raw(",\"reason\":");
    json.text(&cdr.reason);
    json.raw(",\"ended_by\":");
    json.text(ended_by);
    json.raw(",\"cause\":");
    json.maybe(cause, Json::text);
    json.raw(",\"end_reason\":");
    json.maybe(cdr.end_reason.as_deref(), Json::text);
    json.raw(",\"codecs\":");
    json.list(&cdr.codecs, |json, codec| json.text(codec));
    json.raw(",\"media\":");
    json.list(&cdr.media, Json::stream);
    json.raw(",\"protected\":");
    json.raw(if cdr.replicated { "true" } else { "false" });
    json.raw(",\"dialled_number\":");
    json.text(names::number(&cdr.dialled).unwrap_or(""));
    json.raw(",\"called_number\":");
    json.maybe(known(&cdr.billing.number), Json::text);
    json.raw(",\"route\":");
    json.maybe(known(&cdr.billing.route), Json::text);
    json.raw(",\"trunk\":");
    let last = cdr.attempts.last().map(|a| &a.trunk);
    json.maybe(cdr.b.as_ref().map(|b| &b.trunk).or(last), |json, trunk| json.text(trunk));
    json.raw(",\"user\":");
    json.maybe(cdr.billing.user.as_deref(), Json::text);
    json.raw(",\"called_user\":");
    json.maybe(cdr.billing.called_user.as_deref(), Json::text);
    json.raw(",\"billable_s\":");
    json.number(cdr.billable_s());
    json.raw(",\"hangup\":");
    json.text(&cdr.hangup());
    json.raw(",\"refusal\":");
    json.maybe(cdr.refused.as_ref().map(|refused| refused.cause.as_str()), Json::text);
    json.raw(",\"transfer_of\":");
    json.maybe(cdr.billing.transfer_of, |json, call| json.text(&call.to_string()));
    json.raw(",\"takeovers\":");
    json.list(&cdr.billing.takeovers, |json, at_ms| json.time(*at_ms));
    json.raw(",\"nas\":");
    json.maybe(cdr.billing.nas, |json, ip| json.text(&ip.to_string()));
    json.raw(",\"recordings\":");
    json.list(&cdr.recordings, |json, part| json.recording(part, objects));
    json.raw(",\"from_name\":");
    json.maybe(known(&cdr.from_name), Json::text);
    json.raw(",\"fields\":{");
    for (place, (name, value)) in cdr.billing.fields.iter().enumerate() {
        json.raw(if place == 0 { "" } else { "," });
        json.text(name);
        json.raw(":");
        json.text(value);
    }
    json.raw("}");
    if let Some((transport, address)) = cdr.billing.source {
        json.raw(",\"source\":");
        json.address(address);
        json.raw(",\"transport\":");
        json.text(transport.as_str());
    }
    if cdr.billing.silent_since_ms.is_some() {
        json.raw(",\"silent_after_outage\":true");
    }
    if !cdr.billing.contacts.is_empty() {
        json.raw(",\"contacts\":");
        json.list(&cdr.billing.contacts, Json::contact);
    }
    if let Some(bot) = &cdr.bot {
        json.raw(",\"bot\":");
        json.bot(bot);
    }
    if let Some((visit, wait_ms)) = cdr.queue() {
        json.raw(",\"queue\":");
        json.queue(&visit, wait_ms);
    }
    if let Some(refused) = cdr.refused.as_ref().filter(|refused| !refused.about.is_empty()) {
        json.raw(",\"refusal_detail\":");
        json.text(&refused.about.to_string());
        json.grounds(&refused.about);
    }
    json.raw("}");
}

fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Appends JSON values.
struct Json<'a>(&'a mut Vec<u8>);

impl Json<'_> {
    /// Text that is JSON already.
    fn raw(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }

    fn maybe<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        match value {
            Some(value) => write(self, value),
            None => self.raw("null"),
        }
    }

    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.raw("[");
        for (index, item) in items.iter().enumerate() {
            if index > 0 {
                self.raw(",");
            }
            write(self, item);
        }
        self.raw("]");
    }

    fn text(&mut self, text: &str) {
        // The loop has no early exit, so that it can check many bytes at a time.
        let escapes =
            |found, byte: &u8| found | (*byte < b' ') | (*byte == b'"') | (*byte == b'\\');
        if text.as_bytes().iter().fold(false, escapes) {
            // This cannot fail: a vector takes every write, and any text has a JSON form.
            let _ = serde_json::to_writer(&mut *self.0, text);
        } else {
            self.0.reserve(text.len() + 2);
            self.0.push(b'"');
            self.0.extend_from_slice(text.as_bytes());
            self.0.push(b'"');
        }
    }

    fn number(&mut self, value: impl Into<u64>) {
        self.0.extend_from_slice(itoa::Buffer::new().format(value.into()).as_bytes());
    }

    fn time(&mut self, unix_ms: u64) {
        self.raw("\"");
        self.0.extend_from_slice(&Utc(unix_ms).text());
        self.raw("\"");
    }

    fn bot(&mut self, CdrBot { side, report }: &CdrBot) {
        self.raw("{\"side\":");
        self.text(if *side == Side::A { "a" } else { "b" });
        self.raw(",\"connect_ms\":");
        self.maybe(report.connect_ms, Json::number);
        self.raw(",\"first_audio_ms\":");
        self.maybe(report.first_audio_ms, Json::number);
        self.raw(",\"reconnections\":");
        self.number(report.reconnections);
        self.raw(",\"dropped_ms\":");
        self.number(report.dropped_ms);
        self.raw(",\"close_code\":");
        self.maybe(report.close_code, Json::number);
        self.raw(",\"lost\":");
        self.raw(if report.is_lost { "true" } else { "false" });
        self.raw(",\"mistake\":");
        self.maybe(report.mistake, Json::text);
        self.raw("}");
    }

    fn queue(&mut self, visit: &QueueVisit, wait_ms: u64) {
        self.raw("{\"name\":");
        self.text(&visit.queue);
        self.raw(",\"wait_ms\":");
        self.number(wait_ms);
        self.raw(",\"agent\":");
        self.maybe(visit.agent.as_deref(), Json::text);
        self.raw(",\"outcome\":");
        self.text(visit.outcome.as_str());
        self.raw("}");
    }

    fn ip(&mut self, ip: IpAddr) {
        self.raw("\"");
        match ip {
            IpAddr::V4(v4) => self.0.extend_from_slice(Dotted::new(v4).as_bytes()),
            // Writing to a vector cannot fail.
            IpAddr::V6(v6) => drop(write!(self.0, "{v6}")),
        }
        self.raw("\"");
    }

    fn address(&mut self, address: SocketAddr) {
        self.raw("\"");
        match address {
            SocketAddr::V4(v4) => {
                self.0.extend_from_slice(Dotted::new(*v4.ip()).as_bytes());
                self.raw(":");
                self.number(v4.port());
            }
            // Writing to a vector cannot fail.
            SocketAddr::V6(v6) => drop(write!(self.0, "{v6}")),
        }
        self.raw("\"");
    }

    fn leg(&mut self, leg: &CdrLeg) {
        self.raw("{\"trunk\":");
        self.text(&leg.trunk);
        self.raw(",\"call_id\":");
        self.text(&leg.call_id);
        self.raw(",\"local_tag\":");
        self.text(&leg.local_tag);
        self.raw(",\"remote_tag\":");
        self.text(&leg.remote_tag);
        self.raw(",\"peer\":");
        self.maybe(leg.peer, Json::address);
        for (key, address) in
            [(",\"media_address\":", leg.media), (",\"our_media_address\":", leg.our_media)]
        {
            self.raw(key);
            self.maybe(address, Json::ip);
        }
        self.raw("}");
    }

    fn contact(&mut self, contact: &CdrContact) {
        self.raw("{\"trunk\":");
        self.maybe(contact.trunk.as_deref(), Json::text);
        self.raw(",\"uri\":");
        self.text(&contact.uri);
        self.raw("}");
    }

    fn attempt(&mut self, attempt: &CdrAttempt) {
        self.raw("{\"trunk\":");
        self.text(&attempt.trunk);
        self.raw(",\"peer\":");
        self.maybe(attempt.peer, Json::address);
        self.raw(",\"status\":");
        self.number(attempt.status);
        self.raw(",\"cause\":");
        self.maybe(attempt.cause.as_ref(), |json, cause| json.text(cause.as_str()));
        self.raw(",\"failure\":");
        self.maybe(attempt.failure().as_deref(), Json::text);
        self.raw(",\"said\":");
        self.maybe(attempt.said.as_deref(), Json::text);
        match &attempt.cause {
            Some(AttemptCause::Full(limit)) => self.limit(limit.as_deref()),
            Some(AttemptCause::Tls(fault)) => self.tls_fault(*fault),
            Some(_) | None => {}
        }
        self.raw("}");
    }

    /// Adds the typed facts behind a refusal to an open object.
    fn grounds(&mut self, grounds: &Grounds) {
        self.limit(grounds.limit.as_ref());
        if !grounds.unusable_trunks.is_empty() {
            self.raw(",\"unusable_trunks\":");
            self.list(&grounds.unusable_trunks, |json, (trunk, state)| {
                json.raw("{\"trunk\":");
                json.text(trunk);
                json.raw(",\"state\":");
                json.text(state.as_str());
                json.raw("}");
            });
        }
        if let Some(barred) = grounds.barred {
            self.raw(",\"barred\":");
            self.text(barred.as_str());
        }
    }

    /// Adds the field `limit` to an open object, if there is one.
    fn limit(&mut self, limit: Option<&LimitReached>) {
        let Some(limit) = limit else { return };
        self.raw(",\"limit\":{\"setting\":");
        self.text(limit.setting);
        self.raw(",\"value\":");
        self.text(&limit.value);
        self.raw(",\"share\":");
        self.maybe(limit.share.as_deref(), Json::text);
        self.raw(",\"of\":");
        self.text(&limit.of);
        self.raw("}");
    }

    /// Adds the fields of a fault to an open object.
    fn tls_fault(&mut self, fault: TlsFault) {
        self.raw(",\"tls_fault\":");
        self.text(fault.as_str());
        if let TlsFault::Expired(Some(at_ms)) | TlsFault::NotYetValid(Some(at_ms)) = fault {
            self.raw(",\"certificate_time\":");
            self.time(at_ms);
        }
    }

    fn recording(&mut self, part: &RecordingPart, objects: Option<&str>) {
        let (file, [recorder, trunk, call_id]) = match &part.target {
            RecordingTarget::File(name) => (&**name, [""; 3]),
            RecordingTarget::Recorder { name, trunk, call_id } => ("", [&**name, trunk, call_id]),
            RecordingTarget::Nowhere => ("", [""; 3]),
        };
        for (key, text) in [
            ("{\"file\":", file),
            (",\"recorder\":", recorder),
            (",\"trunk\":", trunk),
            (",\"call_id\":", call_id),
            (",\"node\":", &part.node),
        ] {
            self.raw(key);
            self.maybe(known(text), Json::text);
        }
        self.raw(",\"from\":");
        self.time(part.from_ms);
        self.raw(",\"to\":");
        self.maybe(part.to_ms, Json::time);
        self.raw(",\"gaps\":");
        self.list(&part.gaps, Json::gap);
        self.raw(",\"digest\":");
        self.maybe(part.digest, |json, digest| json.text(&HEXLOWER.encode(&digest)));
        self.raw(",\"cause\":");
        self.maybe(part.failure.map(RecordingFailure::as_str), Json::text);
        self.raw(",\"failure\":");
        self.maybe(part.failure, |json, failure| json.text(&failure.to_string()));
        self.raw(",\"status\":");
        self.maybe(part.status, Json::number);
        self.raw(",\"object\":");
        let object = objects.zip(known(file)).map(|(objects, file)| format!("{objects}{file}"));
        self.maybe(object.as_deref(), Json::text);
        self.raw("}");
    }

    fn gap(&mut self, gap: &Gap) {
        self.raw("{\"at_ms\":");
        self.number(gap.at_ms);
        self.raw(",\"duration_ms\":");
        self.number(gap.duration_ms);
        self.raw(",\"cause\":");
        self.text(gap.fault.map_or("pause", |fault| RecordingFailure::from(fault).as_str()));
        self.raw("}");
    }

    fn stream(&mut self, stats: &StreamStats) {
        self.raw("{\"a\":");
        self.side(&stats.a);
        self.raw(",\"b\":");
        self.side(&stats.b);
        self.raw(if stats.kernel { ",\"kernel\":true}" } else { ",\"kernel\":false}" });
    }

    fn mos(&mut self, Mos(hundredths): Mos) {
        self.number(hundredths / 100);
        self.raw(if hundredths % 100 < 10 { ".0" } else { "." });
        self.number(hundredths % 100);
    }

    fn side(&mut self, stats: &SideStats) {
        for (key, value) in [
            ("{\"packets\":", stats.packets),
            (",\"bytes\":", stats.bytes),
            (",\"dropped\":", stats.dropped),
            (",\"lost\":", stats.lost),
            (",\"jitter_us\":", stats.jitter_us.into()),
            (",\"ssrc\":", stats.ssrc.into()),
        ] {
            self.raw(key);
            self.number(value);
        }
        self.raw(",\"latched\":");
        self.maybe(stats.latched, Json::address);
        self.raw(",\"encryption\":");
        self.maybe(stats.encryption, |json, encryption| json.text(&encryption.to_string()));
        let quality = stats.quality;
        self.raw(",\"mos\":");
        self.maybe(quality.map(|quality| quality.mean), Json::mos);
        self.raw(",\"mos_worst\":");
        self.maybe(quality.map(|quality| quality.worst.mos), Json::mos);
        self.raw(",\"mos_worst_at\":");
        self.maybe(quality.map(|quality| quality.worst.at_ms), Json::time);
        self.raw(",\"round_trip_ms\":");
        self.maybe(quality.and_then(|quality| quality.round_trip_ms), Json::number);
        self.raw(",\"converted\":");
        self.maybe(stats.converted, |json, conversion| json.text(&conversion.to_string()));
        self.raw(",\"fax\":");
        self.maybe(stats.fax, Json::fax);
        self.raw("}");
    }

    fn fax(&mut self, fax: FaxReport) {
        self.raw("{\"result\":");
        self.text(if fax.is_complete { "complete" } else { "failed" });
        self.raw(",\"pages\":");
        self.number(fax.pages);
        self.raw(",\"bit_rate\":");
        self.maybe(fax.bit_rate, Json::number);
        self.raw(if fax.ecm { ",\"ecm\":true}" } else { ",\"ecm\":false}" });
    }
}

#[cfg(test)]
mod read_back;
#[cfg(test)]
mod stable;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sbc_core::media::{Encryption, Suite};

    use serde_json::{Value, json};

    use super::*;

    fn written(cdr: &Cdr) -> String {
        let mut out = Vec::new();
        write(&mut out, cdr, "n\"1", Some("s3://calls/sbc/"));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn the_side_with_t38_has_the_result_of_its_fax() {
        let mut cdr = *crate::tests::cdr(1);
        let done = FaxReport { pages: 3, bit_rate: Some(9_600), ecm: true, is_complete: true };
        cdr.media[0].a.fax = Some(done);
        cdr.media[0].b.fax = Some(FaxReport::default());
        let media = &serde_json::from_str::<Value>(&written(&cdr)).unwrap()["media"][0];
        let complete = json!({"result": "complete", "pages": 3, "bit_rate": 9_600, "ecm": true});
        let failed = json!({"result": "failed", "pages": 0, "bit_rate": null, "ecm": false});
        assert_eq!([&media["a"]["fax"], &media["b"]["fax"]], [&complete, &failed]);
    }

    #[test]
    fn a_record_is_read_back_as_it_was() {
        let mut cdr = *crate::tests::cdr(0x0123_4567_89ab_cdef);
        // Any text that a peer may send, with and without the optional fields.
        for from in ["", "a\u{0}b\u{1f}\u{7f}\t\r\n", "\"\\\"", "<sip:grün@☎.example>", "\u{2028}"]
        {
            cdr.from = from.to_owned();
            cdr.to = format!("{from}{from}");
            cdr.end_reason = Some(from.to_owned());
            cdr.a.remote_tag = from.to_owned();
            cdr.codecs = vec![from.to_owned(), "PCMU".to_owned()];
            cdr.media[0].a.packets = u64::MAX;
            cdr.media[0].a.jitter_us = 7;
            cdr.media[0].b.ssrc = u32::MAX;
            cdr.media[0].b.encryption = Some(Encryption::Dtls(Some(Suite::AeadAes128Gcm)));
            cdr.media[0].b.latched = "[2001:db8::1]:40000".parse().ok();
            let side = |packets: u64, jitter: u32, ssrc: u32, latched: Value, encryption: Value| {
                json!({"packets": packets, "bytes": 0, "dropped": 0, "lost": 0,
                    "jitter_us": jitter, "ssrc": ssrc, "latched": latched,
                    "encryption": encryption, "mos": null, "mos_worst": null, "mos_worst_at": null,
                    "round_trip_ms": null, "converted": null, "fax": null})
            };
            let expected = json!({
                "call": "0123456789abcdef", "node": "n\"1",
                "started": "1970-01-01T00:00:01.000Z", "ringing": "1970-01-01T00:00:01.500Z",
                "answered": "1970-01-01T00:00:02.000Z", "ended": "1970-01-01T00:00:05.000Z",
                "setup_ms": 1_000, "duration_ms": 3_000,
                "dialled": "sip:1\"2\n@example.com", "from": from, "to": format!("{from}{from}"),
                "a": {"trunk": "carrier", "call_id": "", "local_tag": "", "remote_tag": from,
                    "peer": null, "media_address": null, "our_media_address": null},
                "b": null, "attempts": [{"trunk": "pbx", "peer": null, "status": 200,
                    "cause": null, "failure": null, "said": null}],
                "status": 200, "reason": "OK", "ended_by": "sbc", "cause": "operator",
                "end_reason": from, "codecs": [from, "PCMU"],
                "media": [{"a": side(u64::MAX, 7, 0, Value::Null, Value::Null),
                    "b": side(0, 0, u32::MAX, "[2001:db8::1]:40000".into(),
                        "dtls AEAD_AES_128_GCM".into()), "kernel": false}],
                "protected": false,
                "dialled_number": "1\"2\n", "called_number": "+1", "route": "gold", "trunk": "pbx",
                "user": null, "billable_s": 3, "hangup": "ended by an operator",
                "called_user": null,
                "refusal": null,
                "transfer_of": null,
                "takeovers": [],
                "nas": null,
                "recordings": [],
                "from_name": "Jürgen \"J\"",
                "fields": {},
            });
            let text = written(&cdr);
            assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), expected);
            assert!(!text.contains('\n'), "one line: {text}");
        }
    }

    #[test]
    fn recordings_name_their_place_gaps_and_failure() {
        let mut cdr = *crate::tests::cdr(1);
        let file = RecordingPart {
            target: RecordingTarget::File("a/1.wav".into()),
            node: "n1".into(),
            from_ms: 2_000,
            to_ms: Some(5_000),
            gaps: vec![Gap { at_ms: 500, duration_ms: 250, fault: None }],
            digest: Some([0x0a; 32]),
            failure: None,
            status: None,
        };
        let refused = RecordingPart {
            target: RecordingTarget::Recorder {
                name: "archive".into(),
                trunk: "srs".into(),
                call_id: "c".into(),
            },
            gaps: Vec::new(),
            digest: None,
            failure: Some(RecordingFailure::RecorderRefused),
            status: Some(403),
            ..file.clone()
        };
        cdr.recordings = vec![file, refused];
        let (from, to) = ("1970-01-01T00:00:02.000Z", "1970-01-01T00:00:05.000Z");
        let expected = json!([
            {"file": "a/1.wav", "recorder": null, "trunk": null, "call_id": null, "node": "n1",
                "from": from, "to": to, "gaps": [{"at_ms": 500, "duration_ms": 250, "cause": "pause"}],
                "digest": "0a".repeat(32), "cause": null, "failure": null, "status": null,
                "object": "s3://calls/sbc/a/1.wav"},
            {"file": null, "recorder": "archive", "trunk": "srs", "call_id": "c", "node": "n1",
                "from": from, "to": to, "gaps": [], "digest": null, "cause": "recorder-refused",
                "failure": "the recorder refuses the recording", "status": 403, "object": null},
        ]);
        assert_eq!(serde_json::from_str::<Value>(&written(&cdr)).unwrap()["recordings"], expected);
    }

    #[test]
    fn keys_and_their_order_are_stable() {
        let mut cdr = *crate::tests::cdr(1);
        cdr.dialled = "sip:12@example.com".to_owned();
        cdr.ended_by = EndedBy::Callee;
        (cdr.ringing_ms, cdr.answered_ms, cdr.status) = (None, None, 486);
        cdr.reason = "Busy Here".to_owned();
        (cdr.codecs, cdr.media, cdr.replicated) = (Vec::new(), Vec::new(), true);
        let peer = "192.0.2.1:5060".parse().ok();
        let trunk: Arc<str> = Arc::from("pbx");
        cdr.attempts = [(peer, 503, Some(AttemptCause::Unreachable)), (None, 486, None)]
            .map(|(peer, status, cause)| {
                let said = cause.is_none().then(|| "Q.850;cause=17".into());
                CdrAttempt { trunk: trunk.clone(), peer, status, cause, said }
            })
            .to_vec();
        let media = "10.0.0.1".parse().ok();
        cdr.b = Some(CdrLeg { trunk, call_id: "c1".to_owned(), peer, media, ..CdrLeg::default() });
        assert_eq!(
            written(&cdr),
            "{\"call\":\"0000000000000001\",\"node\":\"n\\\"1\",\"started\":\"1970-01-01T00:00:01.000Z\",\
             \"ringing\":null,\"answered\":null,\"ended\":\"1970-01-01T00:00:05.000Z\",\"setup_ms\":null,\
             \"duration_ms\":0,\"dialled\":\"sip:12@example.com\",\"from\":\"sip:a@example.com\",\
             \"to\":\"sip:b@example.com\",\"a\":{\"trunk\":\"carrier\",\"call_id\":\"\",\"local_tag\":\"\",\
             \"remote_tag\":\"\",\"peer\":null,\"media_address\":null,\"our_media_address\":null},\"b\":{\"trunk\":\"pbx\",\"call_id\":\"c1\",\"local_tag\":\"\",\
             \"remote_tag\":\"\",\"peer\":\"192.0.2.1:5060\",\"media_address\":\"10.0.0.1\",\"our_media_address\":null},\"attempts\":[{\"trunk\":\"pbx\",\
             \"peer\":\"192.0.2.1:5060\",\"status\":503,\"cause\":\"unreachable\",\
             \"failure\":\"connection refused, or no way to the peer\",\"said\":null},{\"trunk\":\"pbx\",\"peer\":null,\"status\":486,\
             \"cause\":null,\"failure\":\"answered 486 Busy Here\",\"said\":\"Q.850;cause=17\"}],\
             \"status\":486,\"reason\":\"Busy Here\",\"ended_by\":\"callee\",\"cause\":null,\"end_reason\":null,\
             \"codecs\":[],\"media\":[],\"protected\":true,\"dialled_number\":\"12\",\
             \"called_number\":\"+1\",\"route\":\"gold\",\"trunk\":\"pbx\",\"user\":null,\"called_user\":null,\"billable_s\":0,\
             \"hangup\":\"the called side is busy\",\"refusal\":null,\"transfer_of\":null,\
             \"takeovers\":[],\"nas\":null,\"recordings\":[],\
             \"from_name\":\"Jürgen \\\"J\\\"\",\"fields\":{}}"
        );
    }
}
