//! One kill of a node whose calls are each in another state of a transfer or of a webhook's script.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use media_types::AudioCodec::{Pcma, Pcmu};
use sbc_tests::net::inside;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

use super::server::{Connection, Server};
use super::{SERVER, wait_echo};
use crate::codecs::LONG;
use crate::codecs::lines::{CALLEE_HZ, CALLER_HZ, MUSIC_HZ};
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
const PERSONS: u16 = 5;
const CONNECT: &str = r#"<Connect><Stream url="ws://10.2.0.10:8080/"/></Connect>"#;

/// The person with the number 41 is at port 5110, and so on.
fn with_persons(_: &Path, config: String) -> String {
    let person = |number| {
        format!(
            "[[trunk]]\nname = \"person-{number}\"\ninterface = \"core\"\npeers = \"10.2.0.10:51{number}0\"\n\
             sources = \"10.2.0.10:51{number}0\"\ncodecs = {{ transcode = \"PCMA\" }}\n\n\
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

    fn next(&self) -> TcpStream {
        let mut request = BufReader::new(self.0.recv_timeout(LONG).expect("a request"));
        let head = request.by_ref().lines().map(|line| line.expect("a line").to_lowercase());
        let head = Vec::from_iter(head.take_while(|line| !line.is_empty()));
        let length =
            head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        request.read_exact(&mut vec![0; length.unwrap_or(0)]).expect("a body");
        request.into_inner()
    }

    fn replies(&self, verbs: &str) {
        let body = format!("<Response>{verbs}</Response>");
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/xml\r\nConnection: close";
        write!(self.next(), "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            .expect("a reply");
    }
}

fn talk(caller: &mut Softphone, person: &mut Softphone) {
    std::thread::scope(|scope| {
        scope.spawn(|| caller.follow_until_it_hears(CALLEE_HZ));
        person.follow_until_it_hears(CALLER_HZ);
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
    let mut three = Three::with(Plan { routes: BOTS, edit: with_persons, ..Plan::default() });
    let (outside, inside) = (three.net.ns("out"), three.net.ns("in"));
    let (server, webhook) = (Server::start(&inside, SERVER), Webhook::start(&inside));
    let phone = |ns: &str, net: u8, port: u16, codec, hz| {
        let sbc = ([10, net, 0, 100], 5_060).into();
        Softphone::new(ns, ([10, net, 0, 10], port).into(), sbc, codec, hz)
    };
    let [mut cold, mut rings, mut briefed, mut dialled, mut joined] =
        [1, 2, 3, 4, PERSONS].map(|number| phone(&inside, 2, 5_100 + 10 * number, Pcma, CALLEE_HZ));
    let holder = three.holder();
    let mut callers = BTreeMap::new();
    let mut call = |number: u16, script: Option<&str>| {
        let mut caller = phone(&outside, 1, 5_000 + 10 * number, Pcmu, CALLER_HZ);
        caller.call(&number.to_string());
        script.into_iter().for_each(|verbs| webhook.replies(verbs));
        caller.expect(200);
        callers.insert(number, caller);
    };

    let briefing = json!({ "summary": "Invoice 17" });
    for (number, to, briefing, person) in [
        (21, "41", &Value::Null, &mut cold),
        (22, "42", &briefing, &mut rings),
        (23, "43", &briefing, &mut briefed),
        (25, "45", &briefing, &mut joined),
    ] {
        call(number, None);
        let bot = server.next();
        bot.send(&json!({ "event": "transfer", "to": to, "briefing": briefing, "timeout": 300 }));
        person.invited();
        person.respond("180 Ringing");
        assert_eq!(bot.first("transferring")["state"], "ringing");
    }
    // The two calls become one, whose re-INVITEs get no response before the kill.
    joined.answer();
    let bot = server.next();
    bot.first("start");
    bot.send(&json!({ "event": "accept" }));
    bot.first("stop");
    joined.invited();

    briefed.answer();
    let bot = server.next();
    assert_eq!(parameters(&bot)["summary"], "Invoice 17");
    wait_echo(&briefed, CALLEE_HZ);
    briefed.handset.state().tone_hz = None;
    let beep = json!({ "by": "machine_end_beep" });
    wait_for("the beep", LONG, || bot.events("answered").contains(&beep).then_some(()));

    call(31, Some(CONNECT));
    server.next().first("start");
    call(32, Some(&format!(r#"<Dial timeout="300">44</Dial>{CONNECT}"#)));
    dialled.invited();
    dialled.respond("180 Ringing");
    call(33, Some(&format!(r#"<Play digits="1"/><Pause length="5"/>{CONNECT}"#)));
    call(34, Some(r#"<Play digits="1"/><Redirect>/later</Redirect>"#));
    let _unanswered = webhook.next();
    let [mut waiting, mut joining] = [23, 25].map(|it| callers.remove(&it).expect("a caller"));
    joining.invited();
    waiting.handset.wait_hears(MUSIC_HZ);

    three.kill(holder);
    talk(&mut joining, &mut joined);
    webhook.replies(CONNECT);
    dialled.invited();
    dialled.respond("486 Busy Here");
    let called = |bot: Arc<Connection>| {
        (parameters(&bot)["to_number"].as_str().expect("a number").to_owned(), bot)
    };
    let bots = BTreeMap::from_iter((0..8).map(|_| called(server.next())));
    assert_eq!(Vec::from_iter(bots.keys()), ["21", "22", "23", "31", "32", "33", "34", "43"]);
    assert_eq!(parameters(&bots["43"])["briefing_for"], bots["23"].first("start")["callSid"]);
    // No node knows the calls that rang.
    for person in [&mut cold, &mut rings] {
        person.answer();
        person.gone();
    }
    callers.values().for_each(|caller| wait_echo(caller, 600));
    waiting.handset.wait_hears(MUSIC_HZ);
    wait_echo(&briefed, CALLEE_HZ);

    briefed.handset.press_as_events("1");
    talk(&mut waiting, &mut briefed);
    bots["23"].first("stop");
    bots["43"].first("stop");
    waiting.hang_up();
    briefed.gone();
    joining.hang_up();
    joined.gone();
    callers.values_mut().for_each(Softphone::hang_up);
    // Eight callers, two briefings, and the two calls that these have made.
    let cdrs =
        wait_for("the CDRs", LONG, || Some(three.answered_cdrs()).filter(|all| all.len() >= 12));
    assert_eq!(Vec::from_iter(cdrs.into_values()), [1; 12]);
}
