//! Calls to voice bots: audio and DTMF in both directions, transfers, listeners, a lost bot, caller or node.

mod kills;
mod outgoing;
mod python;
pub(crate) mod server;

use std::path::Path;

use media_types::AudioCodec::{Opus, Pcma, Pcmu};
use sbc_kit::command::{in_namespace, stdout};
use sbc_tests::net::nft;
use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::json;

use self::server::Server;
use crate::codecs::LONG;
use crate::codecs::lines::{ANY_CODEC, CALLEE_HZ, CALLER_HZ, Call, Lines};
use crate::codecs::softphone::Softphone;

const SERVER: &str = "10.2.0.10:8080";
const TRANSCRIBER: &str = "10.2.0.10:8081";
const RECORDED: &str = "record = \"always\"";
const COUNT_LOOPBACK: &str = "table inet loopback {
    chain sent {
        type filter hook output priority 0; oif lo meta l4proto udp counter
    }
}";
const BOTS: &str = r#"
[[trunk]]
name = "closed"
bot = { url = "ws://10.2.0.10:8080/closed" }

[[trunk]]
name = "assistant"
bot = { url = "ws://10.2.0.10:8080/", on-loss = "1234" }

[[group]]
name = "bots"
trunks = ["closed", "assistant"]

[[route]]
ruri = "2"
target = "bots"

[[trunk]]
name = "transcriber"
bot = { url = "ws://10.2.0.10:8081/" }

[[recording.recorder]]
name = "transcript"
trunks = "transcriber"
"#;

/// Waits for the echo of a tone that the caller has not sent before.
fn wait_echo(caller: &Softphone, hz: u32) {
    caller.handset.state().tone_hz = Some(hz);
    caller.handset.wait_hears(hz);
}

/// The callee takes the caller from the bot.
fn take_transfer(call: &mut Call) -> String {
    let invite = call.callee.invited();
    call.callee.answer();
    call.caller.invited();
    call.caller.answer();
    call.caller.acknowledged();
    call.callee.acknowledged();
    call.wait_both_hear();
    call.end();
    invite
}

#[test]
fn callers_with_any_codec_talk_with_a_bot_reach_a_person_from_it_and_are_transcribed() {
    if !can_make_namespaces("bots") {
        return;
    }
    let person = format!(
        "{ANY_CODEC}\nheaders = {{ pass = \"X-Intent\" }}\n{BOTS}\n\
         [[route]]\nsource = \"assistant\"\nruri = \"1\"\ntarget = \"to-0\"\n\
         [calls]\nmedia-timeout = \"5s\""
    );
    let lines = Lines::new(&[["", &person], ["", ""], ["", ""], [RECORDED, ANY_CODEC], ["", ""]]);
    let server = Server::start(&lines.bed.net.ns("in"), SERVER);
    let sbc = lines.bed.net.ns("sbc");
    nft(&sbc, COUNT_LOOPBACK);

    let mut callers =
        [(0, Pcmu), (1, Pcma), (2, Opus)].map(|(line, codec)| lines.caller(line, codec));
    let bots = callers.each_mut().map(|caller| {
        caller.call("2000");
        caller.expect(200);
        let bot = server.next();
        assert_eq!(bot.first("start")["customParameters"]["to_number"], "2000");
        wait_echo(caller, CALLER_HZ);
        caller.handset.press_as_events("5");
        assert_eq!(bot.first("dtmf")["digit"], "5");
        bot.send(&json!({ "event": "keys", "keys": "7#" }));
        bot.send(&json!({ "event": "mark", "mark": { "name": "dialled" } }));
        bot.first("mark");
        wait_for("the digits", LONG, || (caller.handset.dtmf_in_events() == "7#").then_some(()));
        bot
    });
    let [mut first, mut second, third] = callers;

    first.hang_up();
    first.hung_up();
    let record = lines.record(0);
    assert_eq!((&bots[0].first("stop")["callSid"], bots[0].close_code()), (&record["call"], 1_000));
    assert_eq!(record["attempts"][0]["status"], 503, "{record}");
    assert!(record["attempts"][0].to_string().contains("HTTP 403"), "{record}");
    let status = || lines.node().ctl("status").to_string();
    wait_for("the alarm", LONG, || {
        status().contains("bot closed: it answers HTTP 403").then_some(())
    });

    // This caller vanishes, while its bot's audio goes on.
    let mut vanished = lines.caller(4, Pcmu);
    vanished.call("2000");
    vanished.expect(200);
    let left = server.next();
    wait_echo(&vanished, CALLER_HZ);
    drop(vanished);

    bots[1].hang_up();
    second.gone();

    bots[2].send(&json!({ "event": "transfer", "to": "999" }));
    assert_eq!(bots[2].first("transfer")["status"], 404);
    let callee = lines.callee(0, Pcma);
    bots[2]
        .send(&json!({ "event": "transfer", "to": "1234", "headers": { "X-Intent": "billing" } }));
    let invite = take_transfer(&mut Call { caller: third, callee });
    assert!(invite.contains("\r\nX-Intent: billing\r\n"), "{invite}");
    bots[2].first("stop");

    drop(second);
    let mut call = Call { caller: lines.caller(1, Pcmu), callee: lines.callee(0, Pcmu) };
    call.caller.call("2000");
    call.caller.expect(200);
    wait_echo(&call.caller, CALLER_HZ);
    let id = &left.first("stop")["callSid"];
    let cdr = || lines.node().cdrs().into_iter().find(|record| record["call"] == *id);
    assert_eq!(wait_for("the CDR", LONG, cdr)["cause"], "media-timeout");
    drop(server);
    take_transfer(&mut call);
    assert_eq!(lines.node().metric("sbc_bot_connections_lost_total", "assistant"), 1);

    let transcriber = Server::start(&lines.bed.net.ns("in"), TRANSCRIBER);
    let mut call = lines.phones(3, [Pcma, Opus]).connect();
    let listener = transcriber.next();
    listener.wait_hears("inbound", CALLER_HZ);
    listener.wait_hears("outbound", CALLEE_HZ);
    call.wait_both_hear();
    call.end();
    listener.first("stop");
    let counted = stdout(in_namespace(&sbc, "nft").arg("list table inet loopback"));
    assert!(
        counted.contains("counter packets 0 "),
        "UDP has passed the loopback device: {counted}"
    );
    lines.bed.finish();
}

#[test]
fn a_bot_and_a_listener_get_their_call_again_after_a_kill_and_after_a_drain() {
    if !can_make_namespaces("bots in a cluster") {
        return;
    }
    let edit = |_: &Path, config: String| {
        config.replace("ruri = \"2\"", "ruri = \"2\"\nrecord = \"always\"")
    };
    let mut three = Three::with(Plan { routes: BOTS, edit, ..Plan::default() });
    let transcriber = Server::start(&three.net.ns("in"), TRANSCRIBER);
    let server = Server::start(&three.net.ns("in"), SERVER);
    let [own, sbc] =
        ["10.1.0.10:5070", "10.1.0.100:5060"].map(|it| it.parse().expect("an address"));
    let mut caller = Softphone::new(&three.net.ns("out"), own, sbc, Pcmu, CALLER_HZ);
    let killed = three.holder();
    caller.call("2000");
    caller.expect(200);
    let mut start = server.next().first("start");
    wait_echo(&caller, CALLER_HZ);
    let listener = transcriber.next().first("start");
    assert_eq!(listener["customParameters"]["to_number"], "2000");
    start["customParameters"]["resumed"] = "true".into();
    let resumed = |hz| {
        let bot = server.next();
        for key in ["callSid", "customParameters"] {
            assert_eq!(bot.first("start")[key], start[key]);
        }
        wait_echo(&caller, hz);
        let listener = transcriber.next();
        assert_eq!(listener.first("start")["callSid"], start["callSid"]);
        assert_eq!(listener.first("start")["customParameters"]["resumed"], "true");
        listener.wait_hears("inbound", hz);
        listener.wait_hears("outbound", hz);
        bot
    };

    three.node(killed).wait_committed();
    three.kill(killed);
    let second = resumed(1_000);
    let drained = three.survivor(killed);
    three.node(drained).order("node drain --wait --timeout 30");
    let third = resumed(600);
    assert_eq!((second.close_code(), second.events("stop").len()), (1_012, 0));

    third.hang_up();
    caller.gone();
    let cdrs =
        wait_for("the CDR", LONG, || Some(three.answered_cdrs()).filter(|all| !all.is_empty()));
    assert_eq!(cdrs, [(start["callSid"].to_string(), 1)].into());
}
