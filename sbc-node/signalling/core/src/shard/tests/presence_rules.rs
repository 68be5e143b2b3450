//! Bob's rules on who sees his presence, and his watcher info. B is his phone, C that of carol, and A a
//! trusted server.

use std::sync::Arc;

use super::basic::invite_text;
use super::presence::{exchange, has, notified, office, register, says, says_again};
use super::presence_limits::replicate;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::presence::rules::{Condition, Handling, Many, Names, Permissions, Rule, Rules};
use crate::presence::{PersonalLists, Policy, PresenceUpdate, RuleChanges};
use crate::registrar::{User, Users};
use crate::sip::{HeaderName, Message};

const PRESENCE: &str = "Event: presence\n";
const AWAY: &str = "Event: presence\nContent-Type: application/pidf+xml\n\n<presence><tuple id='d'>\
    <status><basic>open</basic></status><note>Desk</note></tuple>\
    <person><activities><away/></activities><note>Dentist</note></person></presence>";

fn settings(without_rules: Option<Handling>) -> Settings {
    // The list names bob by his alias.
    let members = vec!["+4930123@example.com".into(), "carol@example.com".into()];
    let lists = Arc::new([("team@example.com".into(), members)].into_iter().collect());
    let mut settings = office(Policy { without_rules, lists, ..Policy::default() });
    settings.pbx.trusted = true;
    // This route would lead the alias to the PBX.
    settings.routes.remove(0);
    settings
}

fn give(w: &mut World, changes: RuleChanges) {
    let update = Box::new(PresenceUpdate::Rules(Arc::new(changes)));
    w.input(Input::PresenceUpdate { aor: "".into(), update });
}

fn has_read_all(w: &mut World) {
    give(w, RuleChanges { are_all: true, ..RuleChanges::default() });
}

fn bob_decides(w: &mut World, rules: Vec<Rule>) {
    let users = vec![("bob@example.com".into(), Some(Arc::new(Rules(rules))))];
    give(w, RuleChanges { users, ..RuleChanges::default() });
}

/// Bob is online and has these rules.
fn begin(rules: Vec<Rule>) -> World {
    let mut w = settings(Some(Handling::Allow)).begin();
    has_read_all(&mut w);
    bob_decides(&mut w, rules);
    register(&mut w, Who::B);
    w
}

fn names(address: &str) -> Names {
    Names { addresses: [address.into()].into(), domains: Vec::new() }
}

fn rule(condition: Condition, handling: Handling) -> Rule {
    Rule { conditions: vec![condition], handling: Some(handling), permissions: Permissions::ALL }
}

fn one(address: &str, handling: Handling) -> Rule {
    rule(Condition::Identity { one: names(address), many: Vec::new() }, handling)
}

fn carol(handling: Handling) -> Vec<Rule> {
    vec![one("carol@example.com", handling)]
}

fn subscribes(w: &mut World, who: Who, to: &str, rest: &str) -> Message {
    says(w, who, "SUBSCRIBE", to, rest);
    w.expect(who, "200")
}

/// The next NOTIFY's Subscription-State without its expiry, and its body.
fn next(w: &mut World, who: Who) -> (String, String) {
    let (notify, body) = notified(w, who);
    let state = notify.header(HeaderName::SubscriptionState).unwrap();
    (state.split(";expires").next().unwrap().to_owned(), body)
}

fn without_body(state: &str) -> (String, String) {
    (state.to_owned(), String::new())
}

fn publishes_unseen(w: &mut World) {
    says(w, Who::B, "PUBLISH", "bob", AWAY);
    w.expect(Who::B, "200");
    w.ms(3_000);
    w.nothing(Who::C);
}

#[test]
fn rfc5025_3_2_1_a_standing_subscription_follows_each_decision() {
    let mut w = begin(Vec::new());
    let ok = subscribes(&mut w, Who::C, "bob", PRESENCE);
    assert_eq!(next(&mut w, Who::C), without_body("pending"));
    publishes_unseen(&mut w);
    says_again(&mut w, Who::C, &ok, 8, PRESENCE);
    w.expect(Who::C, "200");
    assert_eq!(next(&mut w, Who::C), without_body("pending"));

    bob_decides(&mut w, carol(Handling::Allow));
    let (state, body) = next(&mut w, Who::C);
    assert_eq!(state, "active");
    has(&body, &["<basic>open</basic>", "Dentist"]);
    bob_decides(&mut w, carol(Handling::Confirm));
    assert_eq!(next(&mut w, Who::C), without_body("pending"));
    bob_decides(&mut w, carol(Handling::Block));
    assert_eq!(next(&mut w, Who::C), without_body("terminated;reason=rejected"));
    assert_eq!(w.core.presence_stats().subscriptions, 0);
    for name in ["bob", "+4930123"] {
        says(&mut w, Who::C, "SUBSCRIBE", name, PRESENCE);
        w.expect(Who::C, "403");
    }
    subscribes(&mut w, Who::C, "bob", "Event: dialog\n");
}

#[test]
fn a_politely_blocked_watcher_cannot_tell_the_user_from_one_who_is_offline() {
    let mut offline = settings(None).begin();
    subscribes(&mut offline, Who::C, "bob", PRESENCE);
    let mut w = begin(carol(Handling::PoliteBlock));
    subscribes(&mut w, Who::C, "bob", PRESENCE);
    assert_eq!(next(&mut w, Who::C), next(&mut offline, Who::C));
    publishes_unseen(&mut w);
}

#[test]
fn a_fetch_gets_no_more_than_a_subscription() {
    for (handling, is_open) in
        [(Handling::Confirm, false), (Handling::PoliteBlock, false), (Handling::Allow, true)]
    {
        let mut w = begin(carol(handling));
        subscribes(&mut w, Who::C, "bob", "Event: presence\nExpires: 0\n");
        let (state, body) = next(&mut w, Who::C);
        assert_eq!((&*state, body.contains("open")), ("terminated;reason=timeout", is_open));
    }
}

#[test]
fn rfc5025_3_3_a_watcher_gets_the_parts_that_its_rules_grant_together() {
    let granting = |permissions| Rule { permissions, ..one("carol@example.com", Handling::Allow) };
    let services = granting(Permissions { services: true, ..Permissions::default() });
    let mut w = begin(vec![services.clone()]);
    subscribes(&mut w, Who::C, "bob", PRESENCE);
    has(&next(&mut w, Who::C).1, &["<basic>open</basic>"]);
    says(&mut w, Who::B, "PUBLISH", "bob", AWAY);
    let (_, body) = next(&mut w, Who::C);
    assert!(!body.contains("away") && !body.contains("note"), "{body}");
    let activities = Permissions { person: true, activities: true, ..Permissions::default() };
    bob_decides(&mut w, vec![services, granting(activities)]);
    let (_, body) = next(&mut w, Who::C);
    assert!(body.contains("open") && body.contains("away") && !body.contains("note"), "{body}");
}

/// The status of A's SUBSCRIBE with this From, or the state in its NOTIFY.
fn outsider_gets(w: &mut World, from: &str) -> String {
    let text = invite_text(w, PRESENCE).replace("INVITE", "SUBSCRIBE");
    w.says(Who::A, &text.replace("sip:+4989555@pbx.inside.example", from));
    match w.got(Who::A).status().unwrap() {
        200 => next(w, Who::A).0,
        status => status.to_string(),
    }
}

#[test]
fn a_watcher_from_a_trunk_is_judged_by_its_from() {
    let many =
        vec![Many { domain: Some("chat.example".into()), except: names("eve@chat.example") }];
    let rules = vec![
        rule(Condition::Identity { one: Names::default(), many }, Handling::Allow),
        one("juliet@chat.example", Handling::Block),
        one("named@far.example", Handling::Confirm),
        rule(Condition::Listed(names("named@far.example")), Handling::Allow),
        rule(Condition::Listed(names("desk@trunk.invalid")), Handling::Allow),
        one("nurse*far.example@far.example", Handling::Allow),
        rule(Condition::Other, Handling::Block),
        rule(Condition::Anonymous, Handling::Confirm),
    ];
    for (from, expected) in [
        ("sip:romeo@CHAT.example", "active"),
        // A rule can only grant more.
        ("sip:juliet@chat.example", "active"),
        ("sip:eve@chat.example", "403"),
        ("sip:named@far.example", "pending"),
        ("sip:desk@10.0.0.1", "active"),
        ("sip:anonymous@anonymous.invalid", "pending"),
        // As the gateway to XMPP names its contacts.
        ("sip:nurse*far.example@far.example", "active"),
        ("sip:nurse*far.example%3Bx@far.example", "403"),
        // Only his own phones are bob.
        ("sip:bob@example.com", "403"),
    ] {
        assert_eq!(outsider_gets(&mut begin(rules.clone()), from), expected, "{from}");
    }
}

#[test]
fn a_user_always_sees_itself() {
    let mut w = begin(vec![rule(Condition::Other, Handling::Block)]);
    subscribes(&mut w, Who::B, "bob", PRESENCE);
    assert_eq!(next(&mut w, Who::B).0, "active");
}

#[test]
fn rules_and_domains_hold_for_users_that_have_got_another_first_address() {
    let many = vec![Many { domain: Some("example.com".into()), except: Names::default() }];
    let mut w =
        begin(vec![rule(Condition::Identity { one: Names::default(), many }, Handling::Block)]);
    let mut users = Users::default();
    for name in ["bob", "carol"] {
        let aors = ["new.example", "example.com"].map(|it| format!("{name}@{it}").into()).into();
        users.insert(name, User { aors, ..User::default() });
    }
    let mut moved = settings(Some(Handling::Allow));
    moved.registrar.as_mut().unwrap().users = Arc::new(users);
    w.input(Input::Configure(Arc::new(moved.config(w.now))));
    says(&mut w, Who::C, "SUBSCRIBE", "bob", PRESENCE);
    w.expect(Who::C, "403");
}

#[test]
fn watchers_wait_until_the_rules_are_read_and_follow_a_reload_of_the_default() {
    let mut w = settings(Some(Handling::Allow)).begin();
    subscribes(&mut w, Who::C, "bob", PRESENCE);
    assert_eq!(next(&mut w, Who::C), without_body("pending"));
    has_read_all(&mut w);
    assert_eq!(next(&mut w, Who::C).0, "active");
    for (default, state) in [(Some(Handling::Confirm), "pending"), (None, "active")] {
        w.input(Input::Configure(Arc::new(settings(default).config(w.now))));
        assert_eq!(next(&mut w, Who::C).0, state);
    }
}

#[test]
fn rfc3857_the_user_alone_sees_its_watchers_without_their_ip_addresses() {
    let mut w = begin(Vec::new());
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: presence.winfo\n");
    w.expect(Who::C, "403");
    subscribes(&mut w, Who::B, "bob", "Event: presence.winfo\n");
    let (notify, body) = notified(&mut w, Who::B);
    assert_eq!(notify.header(HeaderName::ContentType), Some("application/watcherinfo+xml"));
    has(&body, &["version=\"0\"", "resource=\"sip:bob@example.com\" package=\"presence\">\n</"]);

    let ok = subscribes(&mut w, Who::C, "bob", PRESENCE);
    next(&mut w, Who::C);
    let pending = "status=\"pending\" event=\"subscribe\">sip:carol@example.com<";
    has(&next(&mut w, Who::B).1, &["version=\"1\"", pending]);
    bob_decides(&mut w, carol(Handling::PoliteBlock));
    next(&mut w, Who::C);
    has(&next(&mut w, Who::B).1, &["status=\"active\" event=\"approved\">sip:carol@"]);
    says_again(&mut w, Who::C, &ok, 8, "Event: presence\nExpires: 0\n");
    w.expect(Who::C, "200");
    next(&mut w, Who::C);
    assert!(!next(&mut w, Who::B).1.contains("carol"));

    outsider_gets(&mut w, "sip:a&%3Cb@10.0.0.1");
    has(&next(&mut w, Who::B).1, &[">sip:a&amp;%3Cb@trunk.invalid<"]);
}

#[test]
fn rfc4662_a_list_on_another_shard_obeys_its_members_and_shows_them_its_watchers() {
    let mut shards: [World; 5] = settings(Some(Handling::Allow)).shards();
    let [bob, team] = ["bob@example.com", "team@example.com"]
        .map(|aor| shards.iter().position(|w| w.core.owns_aor(aor)).unwrap());
    assert_ne!(bob, team);
    let decide = |shards: &mut [World], rules: Vec<Rule>| {
        shards.iter_mut().for_each(|w| bob_decides(w, rules.clone()));
        exchange(shards);
    };
    shards.iter_mut().for_each(has_read_all);
    decide(&mut shards, Vec::new());
    register(&mut shards[bob], Who::B);
    subscribes(&mut shards[bob], Who::B, "bob", "Event: presence.winfo\n");
    next(&mut shards[bob], Who::B);
    subscribes(&mut shards[team], Who::C, "team", "Event: presence\nSupported: eventlist\n");
    exchange(&mut shards);
    let member = |state| format!("sip:+4930123@example.com\"><instance id=\"1\" state=\"{state}");
    let (state, body) = next(&mut shards[team], Who::C);
    has(&body, &[&member("pending"), "entity=\"sip:carol@"]);
    assert!(state == "active" && !body.contains("open"), "{body}");
    has(&next(&mut shards[bob], Who::B).1, &["status=\"pending\"", "sip:carol@"]);

    for (handling, wanted) in [
        (Handling::PoliteBlock, "<basic>closed</basic>".to_owned()),
        (Handling::Allow, "<basic>open</basic>".to_owned()),
        (Handling::Block, member("terminated\" reason=\"rejected")),
    ] {
        decide(&mut shards, carol(handling));
        let (state, body) = next(&mut shards[team], Who::C);
        has(&body, &[&wanted]);
        assert!(state == "active" && body.contains("open") == (handling == Handling::Allow));
    }
    assert!(!next(&mut shards[bob], Who::B).1.contains("carol"));
}

#[test]
fn a_pending_watcher_shows_at_other_nodes_and_stays_pending_when_its_node_dies() {
    let [mut first, mut second] = [1, 2].map(|number| {
        let without_rules = Some(Handling::Confirm);
        let mut settings = office(Policy { without_rules, replicated: true, ..Policy::default() });
        settings.node = Some(number);
        settings.seed = u8::try_from(number).unwrap();
        let mut w = settings.begin();
        has_read_all(&mut w);
        w
    });
    subscribes(&mut second, Who::B, "bob", "Event: presence.winfo\n");
    next(&mut second, Who::B);
    subscribes(&mut first, Who::C, "bob", PRESENCE);
    next(&mut first, Who::C);
    let rows = first.rows.clone();
    replicate(&mut first, &mut second, false);
    has(&next(&mut second, Who::B).1, &["status=\"pending\"", "sip:carol@"]);
    first.rows = rows;
    replicate(&mut first, &mut second, true);
    assert_eq!(next(&mut second, Who::C), without_body("pending"));
    bob_decides(&mut second, carol(Handling::Allow));
    assert_eq!(next(&mut second, Who::C).0, "active");
}

#[test]
fn rfc4826_only_its_user_watches_a_personal_list_and_the_members_rules_apply() {
    const LIST: &str = "Event: presence\nSupported: eventlist\n";
    let carol_lists = |w: &mut World, members: Option<&[&str]>| {
        let members_of = |_: &str| Some(members?.iter().map(|it| Box::from(*it)).collect());
        let lists = vec![PersonalLists::of("carol@example.com", members_of)];
        give(w, RuleChanges { lists, ..RuleChanges::default() });
    };
    let mut w = begin(carol(Handling::Allow));
    carol_lists(&mut w, Some(&[]));
    says(&mut w, Who::B, "SUBSCRIBE", "carol+presence", LIST);
    w.expect(Who::B, "403");
    subscribes(&mut w, Who::C, "carol+presence", LIST);
    let (_, body) = next(&mut w, Who::C);
    assert!(body.contains("fullState=\"true\"") && !body.contains("<resource"), "{body}");

    carol_lists(&mut w, Some(&["bob@example.com"]));
    has(&next(&mut w, Who::C).1, &["sip:bob@example.com", "<basic>open</basic>"]);
    bob_decides(&mut w, carol(Handling::Block));
    has(&next(&mut w, Who::C).1, &["reason=\"rejected\""]);
    carol_lists(&mut w, None);
    assert!(next(&mut w, Who::C).0.starts_with("terminated"));
}
