//! The DND and forwarding keys of phones. B and C are both phones of bob, unless a test says otherwise.

use std::sync::Arc;
use std::time::Duration;

use super::hoster::{A100, hoster, prefixes, received, route, to};
use super::presence::{has, office, says};
use super::presence_limits::{node, replicate};
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::digest::{Account, Algorithm, Answerer};
use crate::presence::{Policy, PresenceUpdate};
use crate::registrar::{DirectoryReply, User, UserSettings};
use crate::routing::{RouteMatch, RouteTarget};
use crate::sip::{HeaderName, Message, Method};

const EVENT: &str = "Event: as-feature-event\n";
const TYPE: &str = "application/x-as-feature-event+xml";
const BOB: &str = "bob@example.com";

fn body(root: &str, content: &str) -> String {
    format!(
        "Content-Type: {TYPE}\n\n<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?>\n\
         <{root} xmlns=\"http://www.ecma-international.org/standards/ecma-323/csta/ed3\">\n\
         <device>7</device>\n{content}\n</{root}>"
    )
}

/// Accepts the NOTIFYs that follow each other at once. Returns the first, and the bodies of all.
fn notified(w: &mut World, who: Who) -> (Message, String) {
    let (first, mut bodies) = super::presence::notified(w, who);
    while w.has_message(who) {
        bodies += &super::presence::notified(w, who).1;
    }
    (first, bodies)
}

fn dnd(is_on: bool) -> String {
    body("SetDoNotDisturb", &format!("<doNotDisturbOn>{is_on}</doNotDisturbOn>"))
}

fn forward(kind: &str, is_on: bool, number: &str, rings: &str) -> String {
    let content = format!(
        "<activateForward>{is_on}</activateForward><forwardingType>{kind}</forwardingType>\
         <forwardDN>{number}</forwardDN><ringCount>{rings}</ringCount>"
    );
    body("SetForwarding", &content)
}

/// The subscription of one phone.
struct Keys {
    who: Who,
    user: &'static str,
    uri: String,
    to: String,
    seq: u32,
}

impl Keys {
    fn new(who: Who, user: &'static str) -> Keys {
        Keys { who, user, uri: format!("sip:{user}"), to: format!("<sip:{user}>"), seq: 0 }
    }

    /// A phone of bob that has got its first NOTIFY.
    fn subscribed(w: &mut World, who: Who) -> Keys {
        let mut keys = Keys::new(who, BOB);
        assert_eq!(keys.send(w, "").status(), Some(200));
        notified(w, who);
        keys
    }

    fn say(&mut self, w: &mut World, rest: &str) {
        self.seq += 1;
        let Keys { who, user, uri, to, seq } = &*self;
        let text = format!(
            "SUBSCRIBE {uri} SIP/2.0\nVia: SIP/2.0/UDP {addr};branch={};rport\nMax-Forwards: 70\n\
             From: <sip:{user}>;tag=keys\nTo: {to}\nCall-ID: keys-{who:?}\nCSeq: {seq} SUBSCRIBE\n\
             Contact: <sip:phone@{addr}>\nAccept: {TYPE}\n{EVENT}{rest}",
            w.branch(),
            addr = who.addr()
        );
        w.says(*who, &text);
    }

    /// Sends a SUBSCRIBE, in the dialog if there is one, and returns its answer.
    fn send(&mut self, w: &mut World, rest: &str) -> Message {
        self.say(w, rest);
        self.answer(w)
    }

    fn answer(&mut self, w: &mut World) -> Message {
        let answer = w.got(self.who);
        if answer.status() == Some(200) {
            self.uri = answer.contact().unwrap().unwrap().uri_str.to_owned();
            self.to = answer.header(HeaderName::To).unwrap().to_owned();
        }
        answer
    }

    /// Answers the challenge to a SUBSCRIBE, and returns the status that follows.
    fn send_as(&mut self, w: &mut World, name: &str, password: &str, rest: &str) -> u16 {
        self.say_as(w, name, password, rest);
        self.answer(w).status().unwrap()
    }

    fn say_as(&mut self, w: &mut World, name: &str, password: &str, rest: &str) {
        let challenge = self.send(w, rest);
        assert_eq!(challenge.status(), Some(407));
        let account = Account { username: name.into(), realm: None, password: password.into() };
        let challenges = challenge.values(HeaderName::ProxyAuthenticate);
        let mut answerer = Answerer::choose(challenges, &account).unwrap();
        let credentials = answerer.authorize("SUBSCRIBE", &self.uri, b"", "cn");
        self.say(w, &format!("Proxy-Authorization: {credentials}\n{rest}"));
    }

    /// Presses a key, and returns the document that follows.
    fn press(&mut self, w: &mut World, key: &str) -> String {
        assert_eq!(self.send(w, key).status(), Some(200));
        notified(w, self.who).1
    }
}

fn in_force(w: &World, aor: &str) -> UserSettings {
    let settings = w.config.registrar.as_ref().unwrap().settings_of(aor);
    Arc::unwrap_or_clone(settings.unwrap_or_default())
}

/// Changes bob's settings as the API or another node does.
fn set(w: &mut World, settings: UserSettings) {
    w.config.registrar.as_ref().unwrap().settings.set(BOB, Some(settings)).unwrap();
    let update = Box::new(PresenceUpdate::SettingsChanged);
    w.input(Input::PresenceUpdate { aor: "".into(), update });
}

fn tenants() -> Settings {
    Settings { presence: Some(Arc::new(Policy::default())), ..hoster() }
}

#[test]
fn a_subscription_without_a_body_gets_all_four_keys_in_a_datagram_each() {
    let mut w = office(Policy::default()).begin();
    set(&mut w, UserSettings { no_answer: Some("carol".into()), ..UserSettings::default() });
    let mut keys = Keys::new(Who::B, BOB);
    for _ in ["subscription", "refresh"] {
        assert_eq!(keys.send(&mut w, "").status(), Some(200));
        let (notify, body) = notified(&mut w, Who::B);
        assert_eq!(notify.header(HeaderName::ContentType), Some(TYPE));
        assert_eq!(body.matches("<?xml").count(), 4);
        assert!(received(&w, Who::B).iter().all(|it| it.as_bytes().len() <= 1_300));
        has(
            &body,
            &[
                "<device>bob</device><doNotDisturbOn>false<",
                "forwardImmediate</forwardingType><forwardStatus>false<",
                "forwardBusy</forwardingType><forwardStatus>false<",
                "true</forwardStatus><forwardTo>carol</forwardTo><ringCount>3<",
            ],
        );
    }
}

#[test]
fn a_fetch_gets_all_four_keys_in_one_body() {
    let mut w = office(Policy::default()).begin();
    assert_eq!(Keys::new(Who::B, BOB).send(&mut w, "Expires: 0\n").status(), Some(200));
    let (notify, body) = notified(&mut w, Who::B);
    let kind = notify.header(HeaderName::ContentType);
    assert_eq!(kind, Some("multipart/mixed;boundary=feature-keys"));
    assert!(!notify.has(HeaderName::Require));
    assert_eq!(body.matches(&format!("Content-Type: {TYPE}\r\n")).count(), 4);
}

#[test]
fn the_default_route_gets_the_keys_only_if_phones_do_not_call_each_other() {
    let extensions = route(prefixes(&["1"]), to("one"));
    let default = route(RouteMatch::default(), to("pbx"));
    let named = RouteMatch { events: vec!["as-feature-event".into()], ..RouteMatch::default() };
    for (routes, is_served) in [
        (vec![extensions.clone(), default.clone()], true),
        (vec![default], false),
        (vec![extensions, route(named, to("pbx"))], false),
    ] {
        let mut settings = Settings { routes, ..office(Policy::default()) };
        for (route, name) in settings.routes.iter_mut().zip(["first", "second"]) {
            route.name = name.into();
        }
        let mut w = settings.begin();
        Keys::new(Who::B, BOB).say(&mut w, &dnd(true));
        assert_eq!(in_force(&w, BOB).do_not_disturb, is_served);
        assert_eq!(received(&w, Who::A).is_empty(), is_served);
    }
}

#[test]
fn a_key_changes_one_setting_and_tells_all_phones_of_that_one() {
    let mut w = office(Policy::default()).begin();
    let mut first = Keys::subscribed(&mut w, Who::B);
    Keys::subscribed(&mut w, Who::C);
    for (key, shown) in [
        (dnd(true), "<doNotDisturbOn>true<"),
        (forward("forwardImmediate", true, "+4989777", ""), "<forwardTo>+4989777<"),
        (forward("forwardBusy", true, "1", ""), "<forwardTo>1<"),
        (forward("forwardNoAns", true, "2", "5"), "<forwardTo>2</forwardTo><ringCount>5<"),
        (forward("forwardImmediate", false, "+4989777", ""), "false</forwardStatus></Forw"),
    ] {
        let own = first.press(&mut w, &key);
        let (notify, other) = notified(&mut w, Who::C);
        assert_eq!(notify.header(HeaderName::ContentType), Some(TYPE));
        assert_eq!(own, other);
        has(&own, &[shown]);
    }
    let wanted = UserSettings {
        do_not_disturb: true,
        busy: Some("1".into()),
        no_answer: Some("2".into()),
        ring: Some(Duration::from_secs(30)),
        ..UserSettings::default()
    };
    assert_eq!(in_force(&w, BOB), wanted);
    assert_eq!((w.settings.len(), w.settings.last()), (5, Some(&(BOB.into(), wanted))));

    set(&mut w, UserSettings::default());
    for who in [Who::B, Who::C] {
        let (_, body) = notified(&mut w, who);
        assert_eq!(body.matches("<?xml").count(), 3, "{body}");
        assert!(!body.contains("true"), "{body}");
    }
}

#[test]
fn the_first_subscribe_may_have_a_key_also_if_it_only_fetches() {
    for expires in [600, 0] {
        let mut w = office(Policy::default()).begin();
        let key = format!("Expires: {expires}\n{}", dnd(true));
        let body = Keys::new(Who::B, BOB).press(&mut w, &key);
        has(&body, &["<doNotDisturbOn>true<", "forwardBusy"]);
        assert!(in_force(&w, BOB).do_not_disturb);
    }
}

#[test]
fn the_shard_of_the_user_carries_out_a_key_that_another_has_received() {
    let mut shards = office(Policy::default()).shards::<2>();
    for at in 0..2 {
        Keys::new([Who::B, Who::C][at], BOB).say(&mut shards[at], &dnd(at == 0));
        for from in [at, 1 - at] {
            for (to, input) in std::mem::take(&mut shards[from].shards) {
                shards[to as usize].input(input);
            }
        }
        shards[at].expect([Who::B, Who::C][at], "200");
    }
    let mut writes = shards.each_ref().map(|w| w.settings.len());
    writes.sort_unstable();
    assert_eq!(writes, [0, 2]);
}

#[test]
fn a_phone_that_repeats_its_state_changes_nothing_and_wakes_no_other() {
    let mut w = office(Policy::default()).begin();
    let ring = Some(Duration::from_secs(20));
    set(&mut w, UserSettings { no_answer: Some("2".into()), ring, ..UserSettings::default() });
    let mut first = Keys::subscribed(&mut w, Who::B);
    Keys::subscribed(&mut w, Who::C);
    has(&first.press(&mut w, &dnd(false)), &["<doNotDisturbOn>false<"]);
    has(&first.press(&mut w, &forward("forwardNoAns", true, "2", "3")), &["<ringCount>3<"]);
    w.ms(1_000);
    w.nothing(Who::C);
    assert!(w.settings.is_empty());
    assert_eq!(in_force(&w, BOB).ring, ring);
}

#[test]
fn a_refused_key_is_followed_by_the_state_in_force() {
    let mut settings = office(Policy::default());
    settings.admission.emergency = vec!["112".into()];
    settings.one.translate_in = vec![super::numbers::rule("^0", "")];
    settings.routes.insert(0, route(prefixes(&["+1900"]), RouteTarget::Reject(403)));
    // This route takes the SUBSCRIBE, but would not take the forwarded calls.
    let named = RouteMatch { events: vec!["as-feature-event".into()], ..RouteMatch::default() };
    settings.routes.insert(0, route(named, to("one")));
    let mut w = settings.begin();
    set(&mut w, UserSettings { always: Some("carol".into()), ..UserSettings::default() });
    let mut first = Keys::subscribed(&mut w, Who::B);
    Keys::subscribed(&mut w, Who::C);
    let numbers = ["112", "0112", "sip:112@example.com", "+1900555", "1 2", ""];
    for number in numbers {
        let key = forward("forwardImmediate", true, number, "");
        has(&first.press(&mut w, &key), &["<forwardTo>carol<"]);
    }
    w.nothing(Who::C);
    assert!(w.settings.is_empty());
    assert_eq!(w.core.presence_stats().keys_refused, numbers.len() as u64);
}

#[test]
fn a_body_that_is_no_key_gets_a_named_answer_and_leaves_the_subscription() {
    let mut w = office(Policy::default()).begin();
    let mut subscribed = Keys::subscribed(&mut w, Who::B);
    let entity = dnd(true).replace("?>\n", "?>\n<!DOCTYPE a [<!ENTITY x \"y\">]>");
    let deep = body("SetDoNotDisturb", &format!("{}{}", "<a>".repeat(40), "</a>".repeat(40)));
    for (rest, status) in [
        (dnd(true).replace(TYPE, "text/plain"), 415),
        (dnd(true).replace("true", "perhaps"), 400),
        (body("SetAgentState", ""), 400),
        (entity, 400),
        (deep, 400),
    ] {
        assert_eq!(subscribed.send(&mut w, &rest).status(), Some(status), "{rest}");
        assert_eq!(Keys::new(Who::C, BOB).send(&mut w, &rest).status(), Some(status), "{rest}");
    }
    let stats = w.core.presence_stats();
    assert_eq!((stats.subscriptions, stats.keys_refused), (1, 10));
    has(&subscribed.press(&mut w, &dnd(true)), &["<doNotDisturbOn>true<"]);
}

#[test]
fn neither_a_colleague_nor_a_trusted_trunk_has_the_keys_of_a_user() {
    let mut settings = office(Policy::default());
    settings.pbx.trusted = true;
    settings.routes.push(route(RouteMatch::default(), to("one")));
    let mut w = settings.begin();
    for rest in [String::new(), dnd(true)] {
        says(&mut w, Who::C, "SUBSCRIBE", "bob", &format!("{EVENT}{rest}"));
        w.expect(Who::C, "403");
        assert_eq!(Keys::new(Who::A, BOB).send(&mut w, &rest).status(), Some(403));
    }
    // A colleague's BLF is a dialog with the user too.
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    let ok = w.expect(Who::C, "200");
    super::presence::says_again(&mut w, Who::C, &ok, 8, &format!("{EVENT}{}", dnd(true)));
    assert!(w.settings.is_empty());
}

#[test]
fn a_key_inside_the_dialog_needs_the_password_and_a_refresh_does_not() {
    let mut w = tenants().begin();
    let mut keys = Keys::new(Who::B, A100.0);
    assert_eq!(keys.send_as(&mut w, "100", "a.example", ""), 200);
    notified(&mut w, Who::B);
    assert_eq!(keys.send_as(&mut w, "100", "wrong", &dnd(true)), 407);
    assert_eq!(keys.send_as(&mut w, "101", "a.example", &dnd(true)), 403);
    has(&keys.press(&mut w, ""), &["<doNotDisturbOn>false<"]);
    assert_eq!(keys.send_as(&mut w, "100", "a.example", &dnd(true)), 200);
    has(&notified(&mut w, Who::B).1, &["<doNotDisturbOn>true<"]);
    assert!(in_force(&w, A100.0).do_not_disturb);
    assert!(!in_force(&w, "100@b.example").do_not_disturb);
}

#[test]
fn a_key_inside_the_dialog_waits_for_the_user_directory() {
    let registrar = super::user_directory::with(503).config.registrar.clone();
    let mut w = Settings { registrar, ..office(Policy::default()) }.begin();
    let mut keys = Keys::new(Who::B, BOB);
    for (rest, is_on) in [(String::new(), false), (dnd(true), true)] {
        keys.say_as(&mut w, "bob", "secret", &rest);
        w.nothing(Who::B);
        let (id, _) = w.asked.remove(0);
        w.input(Input::UserFound { id, found: DirectoryReply::User(super::user_directory::bob()) });
        assert_eq!(keys.answer(&mut w).status(), Some(200));
        has(&notified(&mut w, Who::B).1, &[&format!("<doNotDisturbOn>{is_on}<")]);
        // The shard forgets the user.
        w.ms(61_000);
    }
}

#[test]
fn an_open_method_opens_neither_keys_nor_contacts() {
    let mut settings = tenants();
    let policy = Arc::make_mut(&mut settings.registrar.as_mut().unwrap().policy);
    policy.auth.as_mut().unwrap().open.push(Method::Subscribe);
    let mut w = settings.begin();
    let mut keys = Keys::new(Who::B, A100.0);
    assert_eq!(keys.send(&mut w, &dnd(true)).status(), Some(403));
    assert_eq!(keys.send(&mut w, "").status(), Some(403));
    for (event, status) in [("reg", 403), ("dialog", 200), ("message-summary", 200)] {
        A100.sends(&mut w, "SUBSCRIBE", "sip:100@a.example", &format!("Event: {event}\n"));
        assert_eq!(w.got(Who::B).status(), Some(status), "{event}");
    }
    assert!(w.settings.is_empty());
}

#[test]
fn the_keys_at_a_further_address_are_those_of_its_user() {
    let mut settings = tenants();
    let registrar = settings.registrar.as_mut().unwrap();
    let user = User {
        md5: Some(Algorithm::Md5.ha1("103", "a.example", "secret").into()),
        aors: vec!["103@a.example".into(), "desk@a.example".into()],
        ..User::default()
    };
    assert!(Arc::make_mut(&mut registrar.users).insert("103@a.example", user));
    let mut w = settings.begin();
    assert_eq!(
        Keys::new(Who::B, "desk@a.example").send_as(&mut w, "103", "secret", &dnd(true)),
        200
    );
    has(&notified(&mut w, Who::B).1, &["<doNotDisturbOn>true<"]);
    assert!(in_force(&w, "103@a.example").do_not_disturb);
    A100.sends(&mut w, "SUBSCRIBE", "sip:desk@a.example", EVENT);
    assert_eq!(received(&w, Who::B).pop().unwrap().status(), Some(403));
}

#[test]
fn a_key_works_in_its_dialog_at_the_node_that_has_inherited_it() {
    let (mut first, mut second) = (node(1), node(2));
    let mut keys = Keys::subscribed(&mut first, Who::B);
    set(&mut second, UserSettings { busy: Some("1".into()), ..UserSettings::default() });
    replicate(&mut first, &mut second, true);
    has(&notified(&mut second, Who::B).1, &["<doNotDisturbOn>false<", "<forwardTo>1<"]);
    has(&keys.press(&mut second, &dnd(true)), &["<doNotDisturbOn>true<"]);
}
