//! One kill of a node whose calls are each in another state of a transfer or of a webhook's script.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use media_types::AudioCodec::{self, Pcma, Pcmu};
use sbc_tests::net::{inside, run};
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

use super::server::{Connection, Server};
use super::{SERVER, wait_echo};
use crate::codecs::LONG;
use crate::codecs::ear::has_tone;
use crate::codecs::lines::{CALLEE_HZ, CALLER_HZ, MUSIC_HZ, RINGING_HZ};
use crate::codecs::softphone::Softphone;

const BOTS: &str = r#"
[[sound]]
name = "music"
tones = "2000/200"

[[trunk]]
name = "assistant"
bot = { url = "ws://10.2.0.10:8080/", music = "music", detect-machines = true }

[[trunk]]
name = "scripted"
bot = { webhook = "http://10.2.0.10:8090/", webhook-timeout = "15s", hosts = ["10.2.0.10:8080", "10.2.0.10:8090"] }

[[route]]
ruri = "2"
target = "assistant"

[[route]]
ruri = "3"
target = "scripted"
"#;
const PERSONS: u16 = 7;
const CONNECT: &str = r#"<Connect><Stream url="ws://10.2.0.10:8080/"/></Connect>"#;
const START: &str = r#"<Start><Stream url="ws://10.2.0.10:8080/" track="both_tracks"/></Start>"#;
/// The file of each `<Play>` and the speech of each `<Say>`, in the folder of the nodes.
const CLIP: &str = "clip.wav";
const ECHO_HZ: u32 = 600;

/// The person with the number 41 is at port 5110, and so on. Its phone responds only when the test has come to it.
fn with_persons_and_speech(dir: &Path, config: String) -> String {
    let clip = dir.join(CLIP).display().to_string();
    if !Path::new(&clip).exists() {
        run("sox", &format!("-n -r 8000 -b 16 {clip} synth 1.5 sine {RINGING_HZ} gain -12"));
    }
    let config = format!("{config}\n[speech]\ncommand = [\"cat\", \"{clip}\"]\n");
    // The kill follows the last answer at once, so no answer may leave before its commit.
    let config = config.replace("[cluster]\n", "[cluster]\ncommit-wait = \"5s\"\n");
    let person = |number| {
        format!(
            "[[trunk]]\nname = \"person-{number}\"\ninterface = \"core\"\npeers = \"10.2.0.10:51{number}0\"\n\
             sources = \"10.2.0.10:51{number}0\"\ncodecs = {{ transcode = \"PCMA\" }}\n\
             failover = {{ no-answer = \"off\" }}\n\n\
             [[route]]\nruri = \"4{number}\"\ntarget = \"person-{number}\"\n\n"
        )
    };
    config.replacen(
        "[[route]]",
        &format!("{}[[route]]", String::from_iter((1..=PERSONS).map(person))),
        1,
    )
}

/// The webhook's requests, each of which waits for the test's reply.
struct Webhook(Receiver<TcpStream>);

impl Webhook {
    fn start(ns: &str) -> Webhook {
        let listener = inside(ns, || TcpListener::bind("10.2.0.10:8090").expect("a port"));
        let (sender, requests) = mpsc::channel();
        std::thread::spawn(move || listener.incoming().flatten().all(|it| sender.send(it).is_ok()));
        Webhook(requests)
    }

    /// The first line of the next request, and its connection.
    fn next(&self) -> (String, TcpStream) {
        let mut request = BufReader::new(self.0.recv_timeout(LONG).expect("a request"));
        let head = request.by_ref().lines().map(|line| line.expect("a line").to_lowercase());
        let head = Vec::from_iter(head.take_while(|line| !line.is_empty()));
        let length =
            head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        request.read_exact(&mut vec![0; length.unwrap_or(0)]).expect("a body");
        (head[0].clone(), request.into_inner())
    }

    /// Serves the next request: that for a file with `clip`, and any other with these verbs.
    fn replies(&self, verbs: &str, clip: &[u8]) {
        let (line, mut stream) = self.next();
        let document = format!("<Response>{verbs}</Response>");
        let body = if line.contains(CLIP) { clip } else { document.as_bytes() };
        write!(
            stream,
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )
        .expect("a reply");
        stream.write_all(body).expect("a body");
    }
}

/// The cluster, and the servers of its bots.
struct Stage {
    three: Three,
    server: Server,
    webhook: Webhook,
    clip: Vec<u8>,
}

impl Stage {
    fn new() -> Stage {
        let three =
            Three::with(Plan { routes: BOTS, edit: with_persons_and_speech, ..Plan::default() });
        let inside = three.net.ns("in");
        let clip = std::fs::read(three.dir.path().join(CLIP)).expect("the clip");
        Stage {
            server: Server::start(&inside, SERVER),
            webhook: Webhook::start(&inside),
            clip,
            three,
        }
    }

    fn phone(&self, ns: &str, net: u8, port: u16, codec: AudioCodec, hz: u32) -> Softphone {
        let sbc = ([10, net, 0, 100], 5_060).into();
        Softphone::new(&self.three.net.ns(ns), ([10, net, 0, 10], port).into(), sbc, codec, hz)
    }

    fn person(&self, number: u16) -> Softphone {
        self.phone("in", 2, 5_100 + 10 * (number - 40), Pcma, CALLEE_HZ)
    }

    /// An answered call. Each request to the webhook before the answer takes one of the `replies`.
    fn call(&self, number: u16, replies: &[&str]) -> Softphone {
        let mut caller = self.phone("out", 1, 5_000 + 10 * number, Pcmu, CALLER_HZ);
        caller.call(&number.to_string());
        replies.iter().for_each(|verbs| self.webhook.replies(verbs, &self.clip));
        caller.expect(200);
        caller
    }

    /// A caller whose bot transfers it to a person, and that person, whose phone rings.
    fn transfer(&self, number: u16, briefing: &Value) -> [Softphone; 2] {
        let (caller, mut person) = (self.call(number, &[]), self.person(number + 20));
        let (bot, to) = (self.server.next(), (number + 20).to_string());
        bot.send(&json!({ "event": "transfer", "to": to, "briefing": briefing, "timeout": 300 }));
        ring(&mut person);
        assert_eq!(bot.first("transferring")["state"], "ringing");
        [caller, person]
    }

    /// The briefing that opens next accepts its caller.
    fn accept(&self) {
        let bot = self.server.next();
        bot.first("start");
        bot.send(&json!({ "event": "accept" }));
        bot.first("stop");
    }

    /// A caller who is joined with the scripted bot 30 in a call with a new id, and the `start` of that bot.
    fn join_with_script(&self) -> (Softphone, Value) {
        let mut caller = self.call(26, &[]);
        self.server.next().send(&json!({ "event": "transfer", "to": "30", "briefing": {} }));
        self.webhook.replies(CONNECT, &[]);
        let start = self.server.next().first("start");
        self.accept();
        caller.follow_until_it_hears(CALLER_HZ);
        (caller, start)
    }

    /// A caller whose `<Dial>` has a listener, and the person, whose phone rings.
    fn dial_beside_stream(&self, number: u16, to: u16) -> [Softphone; 2] {
        let mut person = self.person(to);
        let caller = self.call(number, &[&format!(r#"{START}<Dial timeout="300">{to}</Dial>"#)]);
        self.server.next().first("start");
        ring(&mut person);
        [caller, person]
    }

    /// The next connections, by their `to_number`.
    fn connections(&self, count: usize) -> BTreeMap<String, Arc<Connection>> {
        let called = |bot: Arc<Connection>| {
            (parameters(&bot)["to_number"].as_str().expect("a number").to_owned(), bot)
        };
        BTreeMap::from_iter((0..count).map(|_| called(self.server.next())))
    }
}

fn ring(person: &mut Softphone) {
    person.invited();
    person.respond("180 Ringing");
}

/// A phone may hear the other before its own re-INVITE has come, so both answer until both hear.
fn talk(caller: &mut Softphone, person: &mut Softphone) {
    let mut phones = [(caller, CALLEE_HZ), (person, CALLER_HZ)]
        .map(|(phone, hz)| (phone.handset.frames().len(), phone, hz));
    wait_for("audio in both directions", LONG, || {
        let mut both_hear = true;
        for (from, phone, hz) in &mut phones {
            phone.handset.assert_sound();
            phone.answer_any_invite();
            both_hear &= has_tone(&phone.handset.frames()[*from..], *hz);
        }
        both_hear.then_some(())
    });
}

fn parameters(bot: &Connection) -> Value {
    bot.first("start")["customParameters"].clone()
}

#[test]
fn a_kill_loses_no_answered_call_in_any_state_of_a_transfer_or_a_script() {
    if !can_make_namespaces("a kill of bots' calls") {
        return;
    }
    let mut stage = Stage::new();
    let holder = stage.three.holder();
    let briefing = json!({ "summary": "Invoice 17" });

    // The states that last come first.
    let (moved, start_of_moved) = stage.join_with_script();
    let mut held = stage.call(24, &[]);
    held.offer("sendonly");
    held.expect(200);
    stage.server.next().first("hold");
    let streaming = stage.call(31, &[CONNECT]);
    stage.server.next().first("start");
    let mut dialled = stage.person(44);
    let dialling = stage.call(32, &[&format!(r#"<Dial timeout="300">44</Dial>{CONNECT}"#)]);
    ring(&mut dialled);
    let saying = stage.call(35, &[r#"<Say loop="200">Hello</Say>"#]);
    let playing = stage.call(36, &[&format!(r#"<Play loop="200">{CLIP}</Play>"#), ""]);
    let [mut bridged, mut bridged_person] = stage.dial_beside_stream(38, 46);
    bridged_person.answer();
    talk(&mut bridged, &mut bridged_person);
    let [mut bridging, mut bridging_person] = stage.dial_beside_stream(39, 47);
    let [cold, mut cold_person] = stage.transfer(21, &Value::Null);
    let [warm, mut warm_person] = stage.transfer(22, &briefing);
    let [mut waiting, mut briefed] = stage.transfer(23, &briefing);

    // The two calls become one, whose re-INVITEs get no response before the kill.
    let [mut joining, mut joined] = stage.transfer(25, &briefing);
    joined.answer();
    stage.accept();
    joined.invited();
    joining.invited();

    briefed.answer();
    let bot = stage.server.next();
    assert_eq!(parameters(&bot)["summary"], "Invoice 17");
    wait_echo(&briefed, CALLEE_HZ);
    // The silence is sent in packets, or the media timeout would end the briefing on a slow machine.
    briefed.handset.state().tone_hz = Some(0);
    let beep = json!({ "by": "machine_end_beep" });
    wait_for("the beep", LONG, || bot.events("answered").contains(&beep).then_some(()));

    let fetching = stage.call(34, &[r#"<Play digits="1"/><Redirect>/later</Redirect>"#]);
    // The next call's reply would go to this request, if it came first.
    let _unanswered_document = stage.webhook.next();
    let loading = stage.call(37, &[&format!(r#"<Play digits="1"/><Play>{CLIP}</Play>{CONNECT}"#)]);
    let _unanswered_file = stage.webhook.next();
    waiting.handset.wait_hears(MUSIC_HZ);
    let pausing = stage.call(33, &[&format!(r#"<Play digits="1"/><Pause length="5"/>{CONNECT}"#)]);

    stage.three.kill(holder);
    // Only the next node can echo this tone. It begins now, because the echo delay of an overloaded node keeps growing.
    let mut echoed = [held, cold, warm, moved, streaming, dialling, pausing, fetching, loading];
    echoed.iter().for_each(|caller| caller.handset.state().tone_hz = Some(ECHO_HZ));
    talk(&mut joining, &mut joined);
    // The document of 34, and the files of 36 and 37.
    (0..3).for_each(|_| stage.webhook.replies(CONNECT, &stage.clip));
    dialled.invited();
    dialled.respond("486 Busy Here");
    bridging_person.invited();
    bridging_person.answer();
    let numbers = ["21", "22", "23", "24", "30", "31", "32", "33", "34", "37", "38", "39", "43"];
    let bots = stage.connections(numbers.len());
    assert_eq!(Vec::from_iter(bots.keys()), numbers);
    assert_eq!(parameters(&bots["43"])["briefing_for"], bots["23"].first("start")["callSid"]);
    assert_eq!(bots["30"].first("start")["callSid"], start_of_moved["callSid"]);
    assert_eq!(parameters(&bots["30"])["resumed"], "true");
    // No node knows the calls that rang.
    for person in [&mut cold_person, &mut warm_person] {
        person.answer();
        person.gone();
    }
    assert_eq!(bots["24"].first("hold")["held"], true);
    let [held, ..] = &mut echoed;
    held.offer("sendrecv");
    held.expect(200);

    let heard = echoed.each_ref().map(|caller| caller.handset.frames().len());
    echoed.iter().zip(heard).for_each(|(caller, from)| caller.handset.wait_heard(from, ECHO_HZ));
    saying.handset.wait_hears(RINGING_HZ);
    playing.handset.wait_hears(RINGING_HZ);
    talk(&mut bridged, &mut bridged_person);
    talk(&mut bridging, &mut bridging_person);
    bots["38"].wait_hears("outbound", CALLEE_HZ);
    waiting.handset.wait_hears(MUSIC_HZ);
    wait_echo(&briefed, CALLEE_HZ);

    briefed.handset.press_as_events("1");
    talk(&mut waiting, &mut briefed);
    bots["23"].first("stop");
    bots["43"].first("stop");
    let pairs = [
        (waiting, briefed),
        (joining, joined),
        (bridged, bridged_person),
        (bridging, bridging_person),
    ];
    for (mut caller, mut person) in pairs {
        caller.hang_up();
        person.gone();
    }
    echoed.into_iter().chain([saying, playing]).for_each(|mut caller| caller.hang_up());
    // 15 callers, two targets of `<Dial>`, three briefings, and the three calls that these have made.
    let all = || Some(stage.three.answered_cdrs()).filter(|all| all.len() >= 23);
    assert_eq!(Vec::from_iter(wait_for("the CDRs", LONG, all).into_values()), [1; 23]);
}
