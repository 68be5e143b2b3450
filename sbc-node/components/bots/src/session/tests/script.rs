//! Calls with a webhook or with the Calls resource.

use media_types::InterfaceId;
use sbc_bot_types::{AnsweredBy, OutgoingCall};

use super::*;
use crate::sbc::Path;
use crate::script::fault::{Fault, Source, SourceError};
use crate::script::forms::tests::{created, update};
use crate::script::row::{CallRow, Request, Status};
use crate::script::twiml::tests::response;

mod dial;
mod gather;

const CONNECT: &str =
    "<Connect><Stream url='/ws'><Parameter name='to_number' value='own'/></Stream></Connect>";
const START: &str = "<Start><Stream name='s' url='/text' track='both_tracks'/></Start>";
const CREATE: &str = "To=%2B4940777&From=%2B4930200&StatusCallback=https://bot.example/status\
                      &StatusCallbackEvent=initiated+ringing+answered+completed";
const URL: &str = "Url=https://bot.example/out";

fn scripted(row: Option<CallRow>, on_loss: Option<&str>) -> Setup {
    let mut settings = BotSettings { on_loss: on_loss.map(Arc::from), ..settings("") };
    settings.script.webhook = Some("https://bot.example/twiml".to_owned());
    settings.script.status_callback = Some("https://bot.example/end".to_owned());
    Setup { script: Some((row, 1_700_000_000_000)), ..setup_of(settings) }
}

fn without_callback() -> Setup {
    let mut setup = scripted(None, None);
    setup.settings.script.status_callback = None;
    setup
}

fn incoming(setup: Setup) -> World {
    let mut w = World::invited(setup, &request("INVITE", (NUMBER, ""), 1, "X-Case: 17\r\n", OFFER));
    assert_eq!(w.statuses(), [100]);
    w
}

/// A call that rings, and whose webhook has replied.
fn with(verbs: &str) -> World {
    let mut w = incoming(scripted(None, None));
    w.document(verbs);
    w
}

fn new_call(setup: &Setup) -> NewCall {
    NewCall {
        path: Path { shard: 0, interface: InterfaceId(1), peer: setup.settings.peer },
        sbc: ([127, 0, 0, 9], 5_060).into(),
        call_id: "c".to_owned(),
        id: setup.call.clone(),
    }
}

fn outgoing(fields: &str) -> (World, Message) {
    let row = created(&format!("{fields}&{CREATE}")).unwrap();
    let (to, caller) = (row.to.clone(), row.from.clone());
    let setup = scripted(Some(row), None);
    let new = new_call(&setup);
    let call = OutgoingCall { to, caller, ..OutgoingCall::default() };
    let now = Instant::now();
    let mut w = World::of(now, Session::calling(now, setup, &new, call).unwrap());
    let invite = w.sip.pop().expect("an INVITE");
    (w, invite)
}

impl World {
    fn event(&mut self, event: ScriptEvent) {
        self.handle(Input::Script(Box::new(event)));
    }

    /// Takes the open request for a document.
    fn fetch(&mut self) -> Option<Request> {
        let mut all =
            self.script.extract_if(.., |command| matches!(command, ScriptCommand::Fetch(_)));
        let ScriptCommand::Fetch(request) = all.next()? else { return None };
        Some(request)
    }

    fn document(&mut self, verbs: &str) -> Request {
        let request = self.fetch().expect("a request");
        self.event(ScriptEvent::Fetched(response(verbs), request.cookies.clone()));
        request
    }

    fn clip(&mut self, audio: Result<Vec<u8>, Fault>) {
        let loads = self.script.extract_if(.., |command| matches!(command, ScriptCommand::Load(_)));
        assert_eq!(loads.count(), 1);
        self.event(ScriptEvent::Loaded(audio));
    }

    fn update(&mut self, id: u64, fields: &str) {
        self.event(ScriptEvent::Update(Box::new(update(id, fields))));
    }

    /// The values of a field in the callbacks that have it.
    fn callbacks(&self, field: &str) -> Vec<&str> {
        let requests = self.script.iter().filter_map(|command| match command {
            ScriptCommand::Notify(request) => Some(request),
            _ => None,
        });
        requests.filter_map(|request| request.fields.get(field).map(String::as_str)).collect()
    }

    fn row(&self) -> CallRow {
        let mut rows = self.script.iter().filter_map(|command| match command {
            ScriptCommand::Save(row) => Some(row),
            _ => None,
        });
        (**rows.next_back().expect("a row")).clone()
    }

    /// The messages to the streams of `<Start>`.
    fn listened(&self) -> Vec<Value> {
        let texts = self.script.iter().filter_map(|command| match command {
            ScriptCommand::Link(
                _,
                LinkCommand::Text(text) | LinkCommand::Audio(Data::Text(text)),
            ) => Some(text),
            _ => None,
        });
        texts.map(|text| serde_json::from_str(text).expect("JSON")).collect()
    }

    fn acknowledged(&mut self) {
        assert_eq!(self.statuses(), [200]);
        self.core("ACK", 1, "");
    }

    fn refusal(&mut self) -> (u16, String) {
        let refusal = self.sip.pop().expect("a response");
        let sip::StartLine::Response { status, reason } = refusal.start_line() else { panic!() };
        assert!(self.is_over());
        (status, reason.to_owned())
    }

    fn callee(&mut self, invite: &Message, status: u16) {
        let mut response = sip::response(invite, status, "", Some("core"), None);
        response.header(HeaderName::Contact, "<sip:core@127.0.0.9>");
        let response = response.finish_with("application/sdp", OFFER.as_bytes());
        self.handle(Input::Sip(Box::new(parse(response))));
    }

    fn fault(&self) -> String {
        let fault = self.reports.last().and_then(|report| report.script_fault);
        fault.expect("a fault").as_str().to_owned()
    }

    /// The node dies, and the next one gets this row.
    fn next_node(row: Option<CallRow>) -> World {
        let mut first = with("<Hangup/>");
        let ok = first.sip.pop().expect("a response");
        let contact = ok.contact().expect("valid").expect("a Contact").uri_str;
        let again = request("INVITE", (contact, ";tag=7"), 1_001, "", OFFER);
        let mut w = World::invited(scripted(row, None), &again);
        assert_eq!(w.statuses(), [200]);
        w.core("ACK", 1_001, "");
        w
    }
}

#[test]
fn the_verbs_run_in_turn_and_the_call_ends_after_the_last() {
    let mut w = incoming(scripted(None, None));
    let asked = w.document(&format!("<Say loop='2'>a</Say><Pause/>{CONNECT}<Play>b</Play>"));
    let fields = json!({
        "AccountSid": "assistant", "CallSid": "c0ffee", "ApiVersion": "2010-04-01",
        "CallStatus": "ringing", "Direction": "inbound", "SipHeader_X-Case": "17",
        "From": "+4940100", "Caller": "+4940100", "To": "+4930200", "Called": "+4930200",
    });
    assert_eq!((&*asked.target.url, json!(asked.fields)), ("https://bot.example/twiml", fields));
    assert!(w.sip.is_empty());
    w.clip(Ok(vec![1; 1_600]));
    w.acknowledged();
    w.frames(60);
    assert_eq!(w.played().iter().filter(|sample| **sample == 1).count(), 3_200);
    assert!(w.commands.is_empty());
    w.frames(30);
    assert_eq!(w.handshake().url, "wss://bot.example/ws");
    w.link(LinkEvent::Opened);
    let parameters = json!({ "from_number": "+4940100", "to_number": "own", "X-Case": "17" });
    assert_eq!(w.events("start")[0]["customParameters"], parameters);
    w.says(&[2; 800]);
    w.link(LinkEvent::HungUp);
    w.frames(20);
    w.clip(Ok(vec![3; 800]));
    w.frames(30);
    let heard: Vec<_> = runs(&w.played()).into_iter().filter(|run| run.0 != SILENCE).collect();
    assert_eq!(heard, [(2, 800), (3, 800)]);
    w.responds("BYE", 200);
    assert_eq!([w.callbacks("CallStatus"), w.callbacks("CallDuration")], [["completed"], ["3"]]);
    assert_eq!((w.row().status, w.row().verbs.len()), (Status::Completed, 0));
}

#[test]
fn only_reject_and_a_fault_leave_a_call_unanswered() {
    for (verbs, refusal, status) in [
        ("<Reject reason='busy'/>", (486, "Busy Here"), "busy"),
        ("<Reject/>", (603, "Decline"), "no-answer"),
        ("<Say>a</Say><Record/>", (503, "TwiML Has The Unsupported Verb Record"), "failed"),
        ("<", (503, "TwiML Is Not XML"), "failed"),
    ] {
        let mut w = with(verbs);
        assert_eq!(w.refusal(), (refusal.0, refusal.1.to_owned()));
        assert_eq!(w.callbacks("CallStatus"), [status]);
    }
    for verbs in ["", "<Hangup/><Say>a</Say>"] {
        let mut w = with(verbs);
        w.acknowledged();
        w.frames(12);
        assert!(!w.responds("BYE", 200).has(HeaderName::Reason));
    }
    let mut w = with(&format!("{CONNECT}<Pause length='40'/>"));
    w.link(LinkEvent::Failed(ConnectError::Unreachable));
    assert_eq!(w.refusal().0, 503);
}

#[test]
fn a_stream_that_fails_before_the_answer_is_skipped_if_the_document_has_an_alternative() {
    let mut w = with(&format!("{CONNECT}<Redirect>/person</Redirect>"));
    w.link(LinkEvent::Failed(ConnectError::Unreachable));
    assert_eq!(w.document("<Hangup/>").target.url, "https://bot.example/person");
    assert_eq!(w.refusal().0, 503, "no verb has answered, so the next trunk is tried");

    let with_action = CONNECT.replace("<Connect>", "<Connect action='/done'>");
    for verbs in [with_action, format!("{CONNECT}<Say>Bye</Say><Hangup/><Dial>1</Dial>")] {
        let mut w = with(&verbs);
        w.link(LinkEvent::Failed(ConnectError::Unreachable));
        assert_eq!((w.refusal().0, w.callbacks("CallStatus")), (503, vec!["failed"]));
    }
}

#[test]
fn the_action_of_connect_learns_that_the_caller_has_hung_up() {
    let mut w = with(&CONNECT.replace("<Connect>", "<Connect action='/done'>")).connected();
    w.core("BYE", 2, "");
    let urls = w.script.iter().filter_map(|command| match command {
        ScriptCommand::Notify(request) => Some(&*request.target.url),
        _ => None,
    });
    assert_eq!(Vec::from_iter(urls), ["https://bot.example/done", "https://bot.example/end"]);
    assert_eq!(w.callbacks("CallStatus"), ["completed", "completed"]);
}

#[test]
fn a_forwarded_call_names_the_last_number_that_has_forwarded_it() {
    let diversion = "Diversion: <sip:+4930777@a>;reason=no-answer, <sip:+4930888@a>\r\n";
    let invite = request("INVITE", (NUMBER, ""), 1, diversion, OFFER);
    let named = String::from_utf8_lossy(invite.as_bytes()).replace("From: ", "From: \"A B\" ");
    let mut w = World::invited(scripted(None, None), &parse(named.into()));
    let fields = w.fetch().expect("a request").fields;
    assert_eq!([&fields["ForwardedFrom"], &fields["CallerName"]], ["+4930777", "A B"]);
    let row = CallRow { status: Status::Initiated, ..w.row() };
    let call: Value = serde_json::from_str(&row.resource(&settings(""), "c0ffee")).unwrap();
    assert_eq!([&call["forwarded_from"], &call["status"]], ["+4930777", "queued"]);
}

#[test]
fn a_clip_that_fails_is_skipped_and_named() {
    let mut w = with(&format!("<Say>a</Say>{CONNECT}"));
    w.clip(Err(Fault::NoSpeech));
    let mut w = w.connected();
    w.frames(1);
    assert_eq!(w.fault(), "Say Needs The Section Speech");

    let mut w = with("<Play>a</Play>");
    w.clip(Err(Source::Play.fault(SourceError::Status(404))));
    assert_eq!(w.refusal(), (503, "Server Of Play Answers HTTP 404".to_owned()));
}

#[test]
fn a_loop_fails_unless_an_answered_caller_spends_time_in_it() {
    let mut w = incoming(scripted(None, None));
    for _ in 0..10 {
        w.document("<Pause/><Redirect/>");
        w.frames(50);
    }
    assert_eq!((w.fetch(), w.refusal()), (None, (503, "Webhook Loops By Redirect".to_owned())));

    let mut w = with("<Play digits='1'/><Redirect/>");
    w.acknowledged();
    for _ in 0..30 {
        w.frames(50);
        w.document("<Pause/><Redirect/>");
    }
    w.frames(50);
    for _ in 0..10 {
        w.document("<Redirect/>");
    }
    w.frames(13);
    assert_eq!((w.fetch(), &*w.fault()), (None, "Webhook Loops By Redirect"));
    assert!(w.responds("BYE", 200).has(HeaderName::Reason));
}

#[test]
fn a_fault_or_a_lost_stream_of_an_answered_call_leads_to_on_loss() {
    for end in [LinkEvent::HungUp, LinkEvent::Lost(Loss::Silent)] {
        let mut w = incoming(scripted(None, Some("100")));
        w.document(&format!("{CONNECT}<Record/>"));
        let mut w = w.connected();
        w.link(end.clone());
        w.frames(3);
        assert!(w.refers_to(202).starts_with("<sip:100@") && w.reports.last().unwrap().is_lost);
        let has_fault = w.reports.last().unwrap().script_fault.is_some();
        assert_eq!(has_fault, end == LinkEvent::HungUp);
    }
}

#[test]
fn a_dial_reaches_a_uri_with_its_port_its_parameters_and_its_headers() {
    let uri = format!("sip:{}@b.example:5080;transport=tcp", "a".repeat(200));
    for start in ["", START] {
        let mut w = incoming(without_callback());
        w.document(&format!("{start}<Dial><Sip>{uri}?X-From=+1</Sip></Dial>"));
        w.acknowledged();
        w.event(ScriptEvent::Link(1, LinkEvent::Opened));
        if let Some(consultation_request) = w.consultation_requests.pop() {
            let setup = scripted(None, None);
            let new = new_call(&setup);
            w = World::of(
                w.now,
                Session::consultation(w.now, setup, &new, &consultation_request).unwrap(),
            );
        }
        let request = w.sip.pop().expect("a REFER or an INVITE");
        let target = request.header(HeaderName::ReferTo).unwrap_or(request.request_uri_str());
        assert_eq!((target.trim_matches(['<', '>']), request.other("X-From")), (&*uri, Some("+1")));
    }
}

#[test]
fn a_started_stream_gets_both_tracks_until_it_is_stopped() {
    let start = START.replace("url=", "statusCallback='/s' url=");
    let mut w = with(&format!("{start}<Play>a</Play><Stop><Stream name='s'/></Stop><Pause/>"));
    w.acknowledged();
    w.event(ScriptEvent::Link(1, LinkEvent::Opened));
    w.clip(Ok(vec![1; 3_200]));
    w.caller(0, 1, 0, &[2; 160]);
    w.frames(40);
    let messages = w.listened();
    let track = |name: &str, sample: u8| {
        let media = messages.iter().map(|it| &it["media"]).filter(|it| it["track"] == name);
        let audio = media.flat_map(|it| BASE64.decode(it["payload"].as_str().unwrap().as_bytes()));
        audio.flatten().filter(|heard| *heard == sample).count()
    };
    assert_eq!(messages[1]["start"]["tracks"], json!(["inbound", "outbound"]));
    assert_eq!([track("inbound", 2), track("outbound", 1), track("inbound", 1)], [160, 3_200, 0]);
    assert_eq!(messages.last().unwrap()["event"], "stop");
    assert_eq!(w.callbacks("StreamEvent"), ["stream-started", "stream-stopped"]);
    assert!(w.callbacks("Timestamp")[0].starts_with("2023-11-14T22:13:20"));
    assert_eq!(w.callbacks("StreamSid")[0], messages[1]["streamSid"].as_str().unwrap());
    assert!(w.sip.is_empty());
}

#[test]
fn the_cdr_counts_the_audio_that_a_started_stream_has_not_read() {
    let mut w = with(&format!("{START}<Pause/>"));
    w.acknowledged();
    for event in [LinkEvent::Opened, LinkEvent::Unsent, LinkEvent::Unsent] {
        w.event(ScriptEvent::Link(1, event));
    }
    w.frames(10);
    assert_eq!(w.reports.last().expect("a report").dropped_ms, 40);
}

/// Passes the notes of two sessions on, and lets each side send its own sample.
fn talk(sides: [&mut World; 2], frames: u16) {
    let [caller, callee] = sides;
    for frame in 0..frames {
        for (w, sample) in [(&mut *caller, 1), (&mut *callee, 2)] {
            w.caller(0, frame, 160 * u32::from(frame), &[sample; 160]);
            w.frames(1);
        }
        for note in std::mem::take(&mut callee.notes) {
            caller.handle(Input::Note(Box::new(note)));
        }
        for note in std::mem::take(&mut caller.notes) {
            callee.handle(Input::Note(Box::new(note)));
        }
    }
}

#[test]
fn a_started_stream_hears_a_dialled_call_also_after_a_takeover_and_the_script_goes_on() {
    let dial = "<Dial action='/after'><Number>1</Number><Number>2</Number></Dial>";
    let mut first = with(&format!("{START}{dial}"));
    first.acknowledged();
    first.event(ScriptEvent::Link(1, LinkEvent::Opened));
    let (consultation_request, setup) =
        (first.consultation_requests.pop().expect("a second call"), scripted(None, None));
    let new = new_call(&setup);
    let mut second = World::of(
        first.now,
        Session::consultation(first.now, setup, &new, &consultation_request).unwrap(),
    );
    let invite = second.sip.pop().expect("an INVITE");
    second.callee(&invite, 200);
    let check = |caller: &mut World, callee: &mut World| {
        talk([&mut *caller, &mut *callee], 40);
        assert!(caller.played().ends_with(&[2; 1_600]) && callee.played().ends_with(&[1; 1_600]));
        let messages = caller.listened();
        for (track, sample) in [("inbound", 1), ("outbound", 2)] {
            let last = messages.iter().rfind(|it| it["media"]["track"] == track).expect("audio");
            assert_eq!(last["media"]["payload"], BASE64.encode(&[sample; 160]));
        }
        assert!(
            callee.commands.is_empty()
                && caller.consultation_requests.is_empty()
                && caller.sip.is_empty()
        );
    };
    check(&mut first, &mut second);
    second.frames(100);
    talk([&mut first, &mut second], 10);
    assert!(
        first.reports.last().expect("a report").dropped_ms > 1_000,
        "a burst is cut and counted"
    );

    let (mut caller, mut callee) =
        (World::next_node(Some(first.row())), World::taken_over(&invite));
    caller.event(ScriptEvent::Link(1, LinkEvent::Opened));
    check(&mut caller, &mut callee);
    caller.caller(101, 40, 6_400, &[5, 10, 0, 160]);
    talk([&mut caller, &mut callee], 20);
    assert!(
        callee.packets.iter().any(|(header, event)| header.payload_type == 101 && event[0] == 5)
    );
    callee.core("BYE", 1_001, "");
    talk([&mut caller, &mut callee], 1);
    assert_eq!(caller.fetch().expect("the action").fields["DialCallStatus"], "completed");

    let mut alone = World::next_node(Some(first.row()));
    alone.frames(249);
    assert!(alone.consultation_requests.is_empty());
    alone.frames(1);
    assert_eq!(alone.consultation_requests.len(), 1);
}

#[test]
fn an_update_stops_the_stream_and_its_audio_once() {
    let mut w = incoming(without_callback());
    w.document(CONNECT);
    let mut w = w.connected();
    w.says(&[1; 80_000]);
    let dial = "Twiml=<Response><Dial>100</Dial></Response>";
    w.update(7, dial);
    assert_eq!((w.events("stop").len(), w.row().update), (1, 7));
    assert!(w.refers_to(202).starts_with("<sip:100@"));
    w.update(7, dial);
    w.frames(20);
    assert!(w.sip.is_empty() && !w.played().contains(&1));

    w.update(8, "Status=completed");
    w.frames(1);
    assert!(w.refers_to(202).ends_with(";method=CANCEL>"));
    w.notified(487);
    w.frames(12);
    w.responds("BYE", 200);
}

#[test]
fn a_bot_with_a_url_has_a_row_and_obeys_an_update() {
    let mut w = incoming(Setup { script: Some((None, 0)), ..setup(None) });
    assert_eq!(w.handshake().url, "ws://bot/");
    w = w.connected();
    assert_eq!((w.row().status, &*w.row().from), (Status::InProgress, "+4940100"));
    w.update(1, "Status=canceled");
    w.frames(20);
    assert!(w.sip.is_empty());
    w.update(2, "Status=completed");
    w.frames(12);
    w.responds("BYE", 200);
    assert_eq!(w.row().status, Status::Completed);
}

#[test]
fn an_outgoing_call_asks_for_its_script_at_the_answer_and_reports_each_status() {
    let (mut w, invite) =
        outgoing(&format!("{URL}&FallbackUrl=https://bot.example/spare&TimeLimit=2"));
    for status in [100, 180, 183] {
        w.callee(&invite, status);
    }
    assert!(w.fetch().is_none() && w.commands.is_empty());
    w.callee(&invite, 200);
    let asked = w.fetch().expect("a request");
    assert_eq!(asked.fields["Direction"], "outbound-api");
    assert_eq!(asked.fields["CallStatus"], "in-progress");
    let mut cookies = asked.cookies;
    cookies.set(&asked.target.url.parse().unwrap(), "a=1");
    w.event(ScriptEvent::Fetched(Err(Fault::NotXml), cookies.clone()));
    assert_eq!(w.row().cookies, cookies);
    let spare = w.document("<Pause length='60'/>");
    assert_eq!(spare.target.url, "https://bot.example/spare");
    let error = [&spare.fields["ErrorCode"], &spare.fields["ErrorUrl"]];
    assert_eq!(error, ["12100", "https://bot.example/out"]);
    w.frames(112);
    w.responds("BYE", 200);
    assert_eq!(w.callbacks("CallStatus"), ["initiated", "ringing", "in-progress", "completed"]);
    assert_eq!(w.callbacks("SequenceNumber"), ["0", "1", "2", "3"]);
    assert_eq!(w.callbacks("Timestamp")[0], "Tue, 14 Nov 2023 22:13:20 +0000");
}

#[test]
fn an_outgoing_call_may_go_to_a_number_as_people_write_it_or_to_a_uri() {
    let long = format!("sip:{}@b.example:5080;transport=tcp", "a".repeat(200));
    for (to, uri) in [("(030)+555-1", "sip:0305551@127.0.0.9"), (&*long, &*long)] {
        assert_eq!(outgoing(&format!("To={to}&{URL}")).1.request_uri_str(), uri);
    }
}

#[test]
fn a_listener_gets_the_first_stream_of_its_webhook_and_has_no_row() {
    let mut w = listening(scripted(None, None));
    w.document("<Say>a</Say><Redirect>/next</Redirect>");
    w.document("<Say>a</Say><Start><Stream url='/text'/></Start><Dial>1</Dial>");
    assert_eq!(w.handshake().url, "wss://bot.example/text");
    w.link(LinkEvent::Opened);
    assert_eq!(w.events("start")[0]["tracks"], json!(["inbound"]));
    w.core("ACK", 1, "");
    w.core("BYE", 2, "");
    assert_eq!(w.statuses(), [100, 200, 200]);
    assert!(w.script.iter().all(|command| *command == ScriptCommand::Abandon), "{:?}", w.script);
}

#[test]
fn an_outgoing_call_without_an_answer_ends_with_twilios_word() {
    for (sip_status, status) in
        [(486, "busy"), (480, "no-answer"), (404, "failed"), (408, "failed")]
    {
        let (mut w, invite) = outgoing(URL);
        w.callee(&invite, sip_status);
        assert_eq!(w.callbacks("CallStatus"), ["initiated", status]);
        assert_eq!(w.callbacks("SipResponseCode"), [sip_status.to_string()]);
    }
    for (progress, cancels, status) in
        [(180, false, "no-answer"), (100, false, "failed"), (100, true, "canceled")]
    {
        let (mut w, invite) = outgoing(&format!("{URL}&Timeout=1"));
        w.callee(&invite, progress);
        w.frames(48);
        assert!(w.sip.is_empty());
        if cancels {
            w.update(1, "Status=canceled");
        }
        w.frames(if cancels { 1 } else { 2 });
        w.responds("CANCEL", 200);
        w.callee(&invite, 487);
        assert_eq!(w.callbacks("CallStatus").last(), Some(&status));
    }
}

#[test]
fn the_verdict_about_a_machine_comes_with_the_request_or_by_its_callback() {
    use AnsweredBy::{Human, MachineEndBeep, MachineStart};
    let answered = |fields: &str, verdicts: &[AnsweredBy]| {
        let (mut w, invite) = outgoing(&format!("{URL}&MachineDetectionTimeout=1&{fields}"));
        w.callee(&invite, 200);
        assert_eq!(w.fetch().is_some(), fields.contains("AsyncAmd"));
        for verdict in verdicts {
            w.session.reporter.current.answered_by = Some(*verdict);
            w.frames(1);
        }
        w.frames(50);
        w
    };
    for (mode, verdicts, word) in [
        ("Enable", &[Human, MachineEndBeep][..], "human"),
        ("Enable", &[MachineStart, MachineEndBeep], "machine_start"),
        ("Enable", &[], "unknown"),
        ("DetectMessageEnd", &[MachineStart, MachineEndBeep], "machine_end_beep"),
        ("DetectMessageEnd", &[MachineStart], "machine_end_other"),
    ] {
        let mut w = answered(&format!("MachineDetection={mode}"), verdicts);
        assert!(w.session.answerer.is_some());
        assert_eq!(w.fetch().expect("a request").fields["AnsweredBy"], word);
    }
    let fields = "MachineDetection=Enable&AsyncAmd=true&AsyncAmdStatusCallback=https://bot.example";
    let w = answered(fields, &[Human]);
    assert_eq!(w.callbacks("AnsweredBy"), ["human"]);
    assert_eq!(w.callbacks("MachineDetectionDuration"), ["20"]);
}

#[test]
fn the_next_node_goes_on_with_the_verb_that_was_under_way() {
    let mut w = with(&format!("{START}<Say>a</Say><Pause/>{CONNECT}<Dial>1</Dial><Redirect/>"));
    w.acknowledged();
    let next = |w: &World| {
        let stored = serde_json::to_vec(&w.row()).unwrap();
        let mut next = World::next_node(Some(serde_json::from_slice(&stored).unwrap()));
        next.event(ScriptEvent::Link(1, LinkEvent::Opened));
        let messages = next.listened();
        assert_eq!(messages.len(), 2);
        assert_eq!(messages[1]["start"]["customParameters"]["resumed"], "true");
        next
    };
    next(&w).clip(Ok(vec![1; 160]));
    w.event(ScriptEvent::Link(1, LinkEvent::Opened));
    next(&w).clip(Ok(vec![1; 160]));
    w.clip(Ok(vec![1; 160]));
    w.frames(20);

    let mut paused = next(&w);
    paused.frames(50);
    paused.link(LinkEvent::Opened);
    assert!(paused.events("start")[0]["customParameters"]["resumed"].is_null());
    w.frames(50);

    let mut streaming = next(&w);
    assert_eq!(streaming.handshake().url, "wss://bot.example/ws");
    streaming.link(LinkEvent::Opened);
    let parameters = &streaming.events("start")[0]["customParameters"];
    assert_eq!([&parameters["resumed"], &parameters["to_number"]], ["true", "own"]);
    w.link(LinkEvent::Opened);
    w.link(LinkEvent::HungUp);
    w.frames(1);

    assert_eq!(next(&w).consultation_requests.len(), 1);
    let failure = w.consultation_requests.pop().expect("a second call").failure(404);
    w.handle(Input::Note(Box::new(failure)));
    let mut asking = next(&w);
    assert_eq!(asking.document("").fields["CallStatus"], "in-progress");
    asking.frames(12);
    assert_eq!(asking.callbacks("CallStatus"), ["completed"]);
}

#[test]
fn after_a_transfer_the_row_and_a_second_call_have_the_new_id_and_the_bot_the_first() {
    let mut w = with(CONNECT).connected();
    w.script.clear();
    w.handle(Input::InCall("c0ffee".to_owned()));
    assert!(w.script.is_empty());
    w.handle(Input::InCall("beef".to_owned()));
    assert_eq!(w.row().moved_to.as_deref(), Some("beef"));
    w.bot(&json!({ "event": "transfer", "to": "100", "briefing": {} }));
    assert_eq!(
        [&*w.consultation_requests[0].call, &*w.consultation_requests[0].call_sid],
        ["beef", "c0ffee"]
    );
}

#[test]
fn a_call_that_waits_for_the_verdict_about_a_machine_goes_on_without_it_on_the_next_node() {
    let (mut w, invite) = outgoing(&format!("{URL}&MachineDetection=Enable"));
    w.callee(&invite, 200);
    assert!(w.fetch().is_none());
    assert_eq!(World::next_node(Some(w.row())).document(CONNECT).fields["AnsweredBy"], "unknown");
}

#[test]
fn a_call_that_leaves_reports_no_end_and_one_without_a_row_begins_again() {
    let mut w = with(CONNECT).connected();
    w.handle(Input::Left);
    assert_eq!(
        (w.script.last(), w.callbacks("CallStatus").len()),
        (Some(&ScriptCommand::Leave), 0)
    );
    let asked = World::next_node(None).document(CONNECT);
    assert_eq!(asked.target.url, "https://bot.example/twiml");
}
