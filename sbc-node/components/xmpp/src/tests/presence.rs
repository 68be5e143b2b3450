//! Presence and subscriptions in both directions (RFC 8048).

use super::*;

const OPEN: &str = "<presence xmlns='urn:ietf:params:xml:ns:pidf'><tuple id='a'><status>\
    <basic>open</basic></status></tuple></presence>";
const ONLINE: &str = "<presence from='10@sip.example/sip' to='juliet@chat.example'/>";
const OFFLINE: &str =
    "<presence from='10@sip.example/sip' to='juliet@chat.example' type='unavailable'/>";

fn told(kind: &str) -> String {
    format!("<presence from='10@sip.example' to='juliet@chat.example' type='{kind}'/>")
}

fn asked(kind: &str) -> String {
    told(kind).replace("/>", " id='watch'/>")
}

/// The user 10 subscribes to Juliet at a node, or renews that. Returns the gateway's tag.
fn subscribe(w: &mut World, node: usize, tag: &str, expires_s: u32) -> String {
    let rest = format!("{OF_USER}Event: presence\r\nExpires: {expires_s}\r\n\r\n");
    let request = w.request("SUBSCRIBE", JULIET, tag, &rest);
    w.core_sends(node, request);
    let (_, ok) = w.take_sip();
    assert_eq!((ok.status(), ok.number(HeaderName::Expires)), (Some(200), Ok(Some(expires_s))));
    ok.to_tag().unwrap().to_owned()
}

/// Accepts the NOTIFY of the next half second, which must come from this node and begin with this state.
#[track_caller]
fn notified(w: &mut World, node: usize, state: &str) -> Message {
    w.pass_ms(500);
    let notify = w.take_sip();
    let own = notify.1.header(HeaderName::SubscriptionState).unwrap();
    assert!(notify.0 == node && own.starts_with(state), "{own} from node {}", notify.0);
    w.respond(&notify, 200, 0);
    notify.1
}

/// A subscription of a phone at a node that Juliet has approved while she is online.
fn watching(w: &mut World, node: usize) -> (String, Message) {
    let tag = subscribe(w, node, "", 600);
    assert_eq!(body(&notified(w, node, "pending;expires=599")), "");
    w.juliet_sends("", "type='subscribed'", "");
    w.juliet_sends("/desk", "", "");
    assert_eq!(w.take_stanzas(), [asked("subscribe"), asked("probe")]);
    (tag, notified(w, node, "active;expires="))
}

#[test]
fn rfc8048_5_3_1_a_phone_sees_nothing_until_the_contact_approves() {
    let mut w = World::new(2, Server::Up);
    subscribe(&mut w, 1, "", 600);
    notified(&mut w, 1, "pending");
    // Prosody confirms the request like this.
    w.juliet_sends("", "type='unavailable'", "");
    w.pass_ms(10_000);
    assert_eq!(w.sip.len(), 0);
    w.juliet_sends("", "type='unsubscribed'", "");
    assert_eq!(body(&notified(&mut w, 1, "terminated;reason=rejected")), "");
    assert_eq!(w.count_rows("xmpp/"), 1);
}

#[test]
fn rfc8048_6_2_each_client_is_a_tuple_and_the_most_available_comes_first() {
    let mut w = World::new(1, Server::Up);
    watching(&mut w, 0);
    w.juliet_sends("/desk", "", "<show>dnd</show><status>&lt;/note&gt;</status>");
    w.juliet_sends("/mobile", "", "<show>away</show><priority>127</priority>");
    let notify = notified(&mut w, 0, "active");
    let document = sbc_contract::presence::Document::read(notify.body()).unwrap();
    let tuples = Vec::from_iter(document.tuples.iter().map(|it| (it.open, &*it.note)));
    assert_eq!((tuples, &*document.activities[0]), (vec![(true, ""), (true, "</note>")], "away"));
    let contact = "<contact priority=\"1.000\">sip:juliet*chat.example@office.example<";
    assert!(body(&notify).contains(contact) && body(&notify).contains("client\">dnd</show>"));
    w.juliet_sends("/desk", "type='unavailable'", "");
    w.juliet_sends("/mobile", "type='unavailable'", "<status>Gone</status>");
    let document =
        sbc_contract::presence::Document::read(notified(&mut w, 0, "active").body()).unwrap();
    let tuples = Vec::from_iter(document.tuples.iter().map(|it| (it.open, &*it.note)));
    assert_eq!(tuples, [(false, "Gone")]);
}

#[test]
fn rfc8048_8_2_a_presence_reaches_only_the_user_that_it_is_for() {
    let mut w = World::new(1, Server::Up);
    watching(&mut w, 0);
    w.server_sends(
        "<presence from='juliet@chat.example/desk' to='11@sip.example'><show>xa</show></presence>",
    );
    w.juliet_sends("", "type='error'", &error("gone"));
    w.pass_ms(1_000);
    assert_eq!(w.sip.len(), 0);
    w.juliet_sends("", "type='error' id='watch'", &error("gone"));
    notified(&mut w, 0, "terminated;reason=noresource");
}

#[test]
fn a_phones_subscription_outlasts_the_holder_and_its_own_node() {
    let mut w = World::new(4, Server::Up);
    let (tag, first) = watching(&mut w, 2);
    w.kill(0);
    assert_eq!(w.take_stanzas(), [asked("probe")]);
    w.juliet_sends("/desk", "", "<show>away</show>");
    let second = notified(&mut w, 2, "active");
    w.kill(2);
    let third = notified(&mut w, 1, "active");
    assert!(body(&second).contains("<rpid:away/>") && body(&third) == body(&second));
    subscribe(&mut w, 3, &tag, 600);
    let all = [first, second, third, notified(&mut w, 3, "active;expires=599")];
    assert!(all.iter().map(|it| it.cseq().unwrap().number).is_sorted_by(|a, b| a < b));
    assert_eq!(w.take_stanzas(), [""; 0]);
}

#[test]
fn a_contact_is_offline_without_a_server_and_if_the_next_probe_has_no_answer() {
    let mut w = World::new(2, Server::Up);
    watching(&mut w, 1);
    w.server = Server::Down;
    w.kill(0);
    w.pass_ms(9_900);
    assert!(body(&notified(&mut w, 1, "active")).contains("closed"));
    w.server = Server::Up;
    w.pass_ms(4_600);
    assert!(body(&notified(&mut w, 1, "active")).contains("open"));
    w.pass_ms(4_500);
    assert!(body(&notified(&mut w, 1, "active")).contains("closed"));
}

#[test]
fn a_subscription_ends_by_its_phone_its_time_or_481_and_leaves_no_row() {
    let ways: [fn(&mut World, &str); 3] = [
        |w, tag| {
            subscribe(w, 1, tag, 0);
            notified(w, 1, "terminated;reason=timeout");
        },
        |w, _| {
            w.pass_ms(598_800);
            notified(w, 1, "terminated;reason=timeout");
        },
        |w, _| {
            w.juliet_sends("/desk", "type='unavailable'", "");
            w.pass_ms(500);
            let notify = w.take_sip();
            w.respond(&notify, 481, 0);
        },
    ];
    for end in ways {
        let mut w = World::new(2, Server::Up);
        let (tag, _) = watching(&mut w, 1);
        end(&mut w, &tag);
        assert_eq!((w.count_rows("xmpp/"), w.take_stanzas()), (1, vec![]));
        let late = w.request("SUBSCRIBE", JULIET, &tag, "Event: presence\r\n\r\n");
        w.core_sends(0, late);
        assert_eq!(w.take_status(), 481);
    }
}

#[test]
fn rfc8048_7_2_a_poll_probes_and_gets_one_notify() {
    let mut w = World::new(1, Server::Up);
    subscribe(&mut w, 0, "", 0);
    w.pass_ms(500);
    assert_eq!((w.take_stanzas(), w.sip.len()), (vec![asked("probe")], 0));
    w.juliet_sends("/desk", "", "");
    assert!(body(&notified(&mut w, 0, "terminated;reason=timeout")).contains("open"));
}

/// The SUBSCRIBE that comes within this time.
#[track_caller]
fn subscribed(w: &mut World, ms: u64) -> (usize, Message) {
    w.pass_ms(ms);
    w.take_sip()
}

/// The core sends a NOTIFY in the dialog of a SUBSCRIBE to a node. Returns the status.
fn notify(w: &mut World, node: usize, subscribe: &Message, state: &str, pidf: &str) -> u16 {
    let rest = format!("Event: presence\r\nSubscription-State: {state}\r\n\r\n{pidf}");
    let request = w.request("NOTIFY", JULIET, subscribe.from_tag(), &rest);
    let call_id = format!("Call-ID: {}", subscribe.call_id().unwrap());
    w.core_sends(node, request.replace("Call-ID: call", &call_id));
    w.take_status()
}

/// Juliet's subscription to the user 10, who is online.
fn watched(w: &mut World) -> Message {
    w.juliet_sends("", "type='subscribe'", "");
    let subscribe = subscribed(w, 20);
    w.respond(&subscribe, 200, 600);
    assert_eq!(notify(w, 0, &subscribe.1, "pending;expires=600", OPEN), 200);
    assert_eq!(w.take_stanzas(), [""; 0]);
    assert_eq!(notify(w, 0, &subscribe.1, "active;expires=600", OPEN), 200);
    assert_eq!(w.take_stanzas(), [&*told("subscribed"), ONLINE]);
    subscribe.1
}

#[test]
fn rfc8048_6_3_a_notify_at_any_node_becomes_a_presence() {
    let mut w = World::new(2, Server::Up);
    let subscribe = watched(&mut w);
    let person =
        "<person><activities><on-the-phone/></activities><note>a&lt;b</note></person></pres";
    let extended =
        "<show xmlns='jabber:client'>xa</show></status><contact priority='1'>x</contact>";
    for (pidf, expected) in [
        (OPEN.replace("</pres", person), "><show>dnd</show><status>a&lt;b</status></presence>"),
        (
            OPEN.replace("</status>", extended),
            "><show>xa</show><priority>127</priority></presence>",
        ),
        (String::new(), " type='unavailable'/>"),
    ] {
        assert_eq!(notify(&mut w, 1, &subscribe, "active", &pidf), 200);
        assert_eq!(w.take_stanzas(), [ONLINE.replace("/>", expected)]);
    }
    w.juliet_sends("/mobile", "type='probe'", "");
    assert_eq!((w.take_stanzas(), w.sip.len()), (vec![OFFLINE.to_owned()], 0));
}

#[test]
fn rfc8048_5_2_2_the_gateway_renews_a_dialog_and_replaces_a_lost_one_unnoticed() {
    let mut w = World::new(1, Server::Up);
    let first = watched(&mut w);
    let refresh = subscribed(&mut w, 480_000);
    assert_eq!((refresh.1.from_tag(), refresh.1.to_tag()), (first.from_tag(), Some("core")));
    w.respond(&refresh, 481, 0);
    let second = subscribed(&mut w, 1_000);
    assert_eq!((second.1.to_tag(), w.take_stanzas()), (None, vec![]));
    w.respond(&second, 503, 0);
    assert_eq!(w.take_stanzas(), [OFFLINE]);
    let third = subscribed(&mut w, 2_000);
    assert_eq!(notify(&mut w, 0, &first, "active", OPEN), 481);
    assert_eq!(notify(&mut w, 0, &third.1, "active", OPEN), 200);
    assert_eq!(w.take_stanzas(), [ONLINE]);
}

#[test]
fn a_contacts_subscription_outlasts_the_holder() {
    let mut w = World::new(3, Server::Up);
    let first = watched(&mut w);
    w.kill(0);
    let (node, second) = subscribed(&mut w, 20);
    assert_eq!((node, second.request_uri_str()), (1, "sip:10@office.example"));
    assert_eq!(notify(&mut w, 2, &first, "active", OPEN), 481);
    assert_eq!(notify(&mut w, 1, &second, "active", OPEN), 200);
    assert_eq!(w.take_stanzas(), [&*told("subscribed"), ONLINE]);
    // A holder that lives ends its dialogs.
    w.node(1).is_draining = true;
    w.pass_ms(200);
    let expires = |(node, it): &(usize, Message)| (*node, it.number(HeaderName::Expires).unwrap());
    assert_eq!(Vec::from_iter(w.sip.iter().map(expires)), [(1, Some(0)), (2, Some(600))]);
}

#[test]
fn a_rejection_or_an_unsubscribe_ends_the_subscription_in_the_roster() {
    let ways: [fn(&mut World, &Message); 3] = [
        |w, first| assert_eq!(notify(w, 0, first, "terminated;reason=rejected", ""), 200),
        |w, _| {
            let refresh = subscribed(w, 480_000);
            w.respond(&refresh, 403, 0);
        },
        |w, _| {
            w.juliet_sends("", "type='unsubscribe'", "");
            assert_eq!(w.take_sip().1.number(HeaderName::Expires), Ok(Some(0)));
        },
    ];
    for end in ways {
        let mut w = World::new(1, Server::Up);
        let first = watched(&mut w);
        end(&mut w, &first);
        w.pass_ms(1_000_000);
        assert_eq!(w.take_stanzas(), [OFFLINE, &told("unsubscribed")]);
        assert_eq!((w.count_rows("xmpp/subscriber/"), w.sip.len()), (0, 0));
    }
}

#[test]
fn a_probe_brings_a_subscription_back_and_an_unknown_user_gets_no_second_attempt() {
    let mut w = World::new(1, Server::Up);
    w.juliet_sends("/desk", "type='probe'", "");
    let subscribe = subscribed(&mut w, 20);
    w.respond(&subscribe, 404, 0);
    w.pass_ms(1_000_000);
    assert!(w.take_stanzas().concat().contains("item-not-found"));
    assert_eq!((w.count_rows("xmpp/subscriber/"), w.sip.len()), (0, 0));
}

#[test]
fn one_contact_can_neither_fill_the_table_nor_delay_others() {
    let mut w = World::new(1, Server::Up);
    let one = |user| {
        format!("<presence from='a@chat.example' to='{user}@sip.example' type='subscribe'/>")
    };
    w.server_sends(&String::from_iter((0..=1_000).map(one)));
    assert!(matches!(&w.take_stanzas()[..], [one] if one.contains("resource-constraint")));
    w.server_sends(&String::from_iter((0..1_000).map(one)).replace("'subscribe'", "'unsubscribe'"));
    w.sip.clear();
    // The requests that were taken back have cost no row, and hold nobody up.
    w.juliet_sends("", "type='subscribe'", "");
    subscribed(&mut w, 20);
    assert_eq!(w.count_rows("xmpp/subscriber/"), 0);
}

#[test]
fn a_user_that_the_next_holder_cannot_watch_is_shown_as_offline() {
    for state in ["pending", "terminated;reason=noresource"] {
        let mut w = World::new(2, Server::Up);
        watched(&mut w);
        w.kill(0);
        let (_, second) = subscribed(&mut w, 200);
        assert_eq!(notify(&mut w, 1, &second, state, ""), 200);
        let stanzas = w.take_stanzas();
        assert!(stanzas[0] == OFFLINE && !stanzas.contains(&told("unsubscribed")), "{stanzas:?}");
    }
}

#[test]
fn the_dialogs_of_a_lost_connection_end_one_after_another() {
    let mut w = World::new(1, Server::Up);
    let one =
        |user| format!("<presence from='a@chat.example' to='{user}@sip.example' type='probe'/>");
    w.server_sends(&String::from_iter((0..100).map(one)));
    w.pass_ms(1_000);
    for subscribe in take(&mut w.sip) {
        w.respond(&subscribe, 200, 600);
    }
    w.server = Server::Down;
    w.server_sends("</stream:stream>");
    assert!(w.sip.len() < 10);
    w.pass_ms(1_000);
    assert_eq!(w.sip.len(), 100);
}
