//! The start and the end of a stream, with the keys that shape them.

use super::*;

fn ringing(settings: BotSettings, headers: &str) -> World {
    World::invited(setup_of(settings), &request("INVITE", (NUMBER, ""), 1, headers, OFFER))
}

/// A call whose trunk has no key but `url`.
fn plain() -> World {
    ringing(settings("ws://bot/"), "")
}

fn table(entries: &[(&str, &str)]) -> Parameters {
    entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn any_end_of_the_connection_ends_the_call_after_the_audio_and_only_a_fault_is_a_loss() {
    for (loss, is_lost) in
        [(Loss::Broken, false), (Loss::Closed(1_011), true), (Loss::Garbled, true)]
    {
        let mut w = plain().connected();
        w.says(&[1; 8_000]);
        w.link(LinkEvent::Lost(loss));
        w.frames(65);
        assert_eq!(runs(&w.played())[0], (1, 8_000));
        assert_eq!(w.responds("BYE", 200).has(HeaderName::Reason), is_lost);
        assert!(w.commands.iter().all(|command| matches!(command, LinkCommand::Close(_))));
        let report = w.reports.last().expect("a report");
        assert_eq!((report.is_lost, report.close_code), (is_lost, Some(loss.close_code())));
    }
}

#[test]
fn on_loss_without_reconnection_follows_at_once() {
    let settings = BotSettings { on_loss: Some("100".into()), ..settings("ws://bot/") };
    let mut w = ringing(settings, "").connected();
    w.link(LinkEvent::Lost(Loss::Broken));
    w.frames(1);
    w.responds("REFER", 202);
}

#[test]
fn a_takeover_reconnects_without_the_key_and_gives_a_slow_bot_its_timeout() {
    let mut old = plain();
    old.accepts();
    let contact = old.sip[1].contact().expect("valid").expect("a Contact").uri_str;
    let timeout = Duration::from_secs(15);
    let setup = setup_of(BotSettings { timeout, ..settings("ws://bot/") });
    let mut w = World::invited(setup, &request("INVITE", (contact, ";tag=7"), 1_001, "", OFFER));
    w.core("ACK", 1_001, "");
    assert_eq!(w.handshake().within, timeout);
    w.link(LinkEvent::Failed(ConnectError::Unreachable));
    w.frames(50);
    assert_eq!(w.commands.len(), 2);
    w.link(LinkEvent::Opened);
    assert_eq!(w.events("start")[0]["customParameters"]["resumed"], "true");
    w.link(LinkEvent::Lost(Loss::Broken));
    w.frames(12);
    w.responds("BYE", 200);
}

#[test]
fn any_message_is_a_sign_of_life() {
    let mut w = plain().connected();
    w.answers_pings = false;
    for _ in 0..10 {
        w.frames(200);
        w.bot(&json!({ "event": "unknown" }));
    }
    assert!(w.commands.iter().all(|command| *command == LinkCommand::Ping));
    w.frames(520);
    assert!(w.responds("BYE", 200).has(HeaderName::Reason));
}

#[test]
fn a_bot_that_closes_before_its_first_order_has_refused_the_call() {
    let full = LinkEvent::Lost(Loss::Closed(1_013));
    for (end, code) in
        [(full, 1_013), (LinkEvent::HungUp, 1_000), (LinkEvent::Lost(Loss::Broken), 1_006)]
    {
        let mut w = World::ringing(Some("100"));
        w.link(LinkEvent::Opened);
        w.bot(&json!({ "error": "full" }));
        w.frames(24);
        w.link(end);
        let line = format!("SIP/2.0 503 Bot Closes The WebSocket With Code {code}");
        assert!(w.sip[1].as_bytes().starts_with(line.as_bytes()) && w.is_over());
    }
}

#[test]
fn a_slow_start_rings_once() {
    let mut w = plain();
    w.frames(49);
    assert_eq!(w.statuses(), [100]);
    w.frames(50);
    w.accepts();
    assert_eq!(w.statuses(), [180, 200]);
}

#[test]
fn headers_that_do_not_fit_are_left_out_from_the_longest() {
    let long = |name: &str, length| format!("{name}: {}\r\n", "x".repeat(length));
    let headers = long("X-A", 2_000) + &long("X-B", 600) + &long("X-C", 500) + &long("X-D", 5);
    let mut w = ringing(settings("ws://bot/"), &headers);
    w.link(LinkEvent::Opened);
    let names = w.events("start")[0]["customParameters"].as_object().expect("an object").keys();
    let mut names = Vec::from_iter(names);
    names.sort();
    assert_eq!(names, ["X-C", "X-D", "from_number", "to_number"]);
}

#[test]
fn placeholders_have_the_facts_of_the_call_and_no_caller_changes_the_url_or_a_parameter() {
    let account = format!("AC{}", "7".repeat(32));
    let settings = BotSettings {
        account: Some(account.as_str().into()),
        parameters: table(&[("X-Agent", "{trunk}"), ("json", r#"{"from":"{from}"}"#)]),
        headers: table(&[("X-From", "{from}")]),
        ..settings("ws://bot/{to}/{from}?call={call}")
    };
    let headers = "P-Asserted-Identity: <sip:../%7Bto%7D%0A@x>\r\nX-Agent: mine\r\n";
    let mut w = ringing(settings, headers);
    let sid = "CA0000000000000000c0ffee";
    assert_eq!(w.handshake().url, format!("ws://bot/%2B4930200/%2E%2E%2F%7Bto%7D%0A?call={sid}"));
    assert_eq!(w.handshake().headers, table(&[("X-Call-Sid", sid), ("X-From", "../{to}%0A")]));
    w.link(LinkEvent::Opened);
    let start = w.events("start")[0];
    assert_eq!([&start["accountSid"], &start["callSid"]], [account.as_str(), sid]);
    assert_eq!(start["customParameters"]["X-Agent"], "assistant");
    assert_eq!(start["customParameters"]["json"], "{\"from\":\"../{to}\n\"}");
}

#[test]
fn a_listener_gets_only_the_track_that_it_asks_for() {
    let tracks = sbc_bot_types::Tracks::Outbound;
    let mut w = listening(setup_of(BotSettings { tracks, ..settings("ws://bot/") }));
    w.link(LinkEvent::Opened);
    w.core("ACK", 1, "");
    w.frames(30);
    assert_eq!(w.events("start")[0]["tracks"], json!(["outbound"]));
    let media = w.events("media");
    assert!(!media.is_empty() && media.iter().all(|media| media["track"] == "outbound"));
}

#[test]
fn the_cdr_counts_the_audio_that_a_reconnection_costs_in_both_directions() {
    let mut w = World::up(None);
    w.frames(10);
    w.says(&[1; 16_000]);
    w.link(LinkEvent::Lost(Loss::Broken));
    w.frames(25);
    w.link(LinkEvent::Opened);
    w.frames(5);
    assert_eq!(w.reports.last().map(|report| report.dropped_ms), Some(2_500));
}
