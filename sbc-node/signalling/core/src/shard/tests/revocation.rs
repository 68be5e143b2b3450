//! A new password, a lock or a removal ends a user's subscriptions and publications, also those that
//! arrive from another node or from before a restart.

use std::sync::Arc;

use super::hoster::*;
use super::presence_limits::replicate;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::digest::Algorithm;
use crate::presence::{Policy, Value};
use crate::registrar::{User, Users};
use crate::sip::{HeaderName, Message};

const PUBLICATION: &str = "Event: presence\nContent-Type: application/pidf+xml\n\n<presence>\
    <tuple id='d'><status><basic>open</basic></status><note>Desk</note></tuple></presence>";
const REJECTED: &str = "terminated;reason=rejected";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Password,
    Lock,
    Removal,
}

const CHANGES: [Change; 3] = [Change::Password, Change::Lock, Change::Removal];

fn node(number: u16) -> Hoster {
    let mut settings = hoster();
    settings.presence = Some(Arc::new(Policy { replicated: true, ..Policy::default() }));
    settings.node = Some(number);
    settings.seed = u8::try_from(number).unwrap();
    Hoster::begin(settings)
}

fn set_users(h: &mut Hoster, users: Arc<Users>) {
    h.registrar.users = users;
    h.plan(Default::default());
}

/// Replaces or removes the entry of one user.
fn edit(h: &mut Hoster, name: &str, edited: impl Fn(User) -> Option<User>) {
    let mut users = Users::default();
    for (key, user) in h.registrar.users.iter() {
        let user = if key == name { edited(user.clone()) } else { Some(user.clone()) };
        assert!(user.is_none_or(|user| users.insert(key, user)));
    }
    set_users(h, Arc::new(users));
}

fn apply(h: &mut Hoster, phone: Phone, change: Change) {
    edit(h, phone.0, |user| match change {
        Change::Password => Some(User { md5: Some("0".repeat(32).into()), ..user }),
        Change::Lock => Some(User { md5: None, ..user }),
        Change::Removal => None,
    });
}

/// Answers the NOTIFYs that the phones of `b.example` get in the next two seconds, and returns them.
fn notifies(h: &mut Hoster) -> Vec<Message> {
    let mut all = Vec::new();
    for _ in 0..10 {
        h.w.ms(200);
        for notify in h.w.all(Who::C).into_iter().filter(|m| m.has(HeaderName::SubscriptionState)) {
            h.w.answer(Who::C, &notify, 200, "", "");
            all.push(notify);
        }
    }
    all
}

fn states(h: &mut Hoster) -> Vec<String> {
    let state = |notify: &Message| notify.header(HeaderName::SubscriptionState).unwrap().to_owned();
    notifies(h).iter().map(state).collect()
}

/// Lets a phone watch the calls of 101, and returns the 200.
fn watches(h: &mut Hoster, phone: Phone) -> Message {
    let from = "<sip:100@b.example>";
    phone.sends_as(&mut h.w, from, "SUBSCRIBE", "sip:101@b.example", "Event: dialog\n");
    let ok = received(&h.w, Who::C).pop().unwrap();
    assert_eq!((ok.status(), states(h).len()), (Some(200), 1), "{}", h.w.ladder);
    ok
}

/// The status of a refresh. A node asks the others about a dialog that it lacks, and none has it.
fn refresh(h: &mut Hoster, ok: &Message) -> Option<u16> {
    in_dialog(&mut h.w, Who::C, ok, "SUBSCRIBE", "Event: dialog\nExpires: 600\n");
    if let Some((_, flow, data)) = h.w.elsewhere.pop() {
        h.w.input(Input::Here { flow, data });
    }
    B100.status(&h.w)
}

/// Whether a new watcher of 100 sees the note of [`PUBLICATION`].
fn shows_note(h: &mut Hoster) -> bool {
    B101.sends(&mut h.w, "SUBSCRIBE", "sip:100@b.example", "Event: presence\nExpires: 0\n");
    notifies(h).iter().any(|notify| String::from_utf8_lossy(notify.body()).contains("Desk"))
}

#[test]
fn rfc6665_4_2_2_a_subscription_ends_at_once_and_its_last_notify_has_no_state() {
    for change in CHANGES {
        let mut h = node(1);
        let ok = watches(&mut h, B100);
        apply(&mut h, A100, change);
        assert_eq!(states(&mut h), [""; 0], "another user has changed");
        h.w.rows.clear();
        apply(&mut h, B100, change);
        let [last] = &notifies(&mut h)[..] else { panic!("{change:?}\n{}", h.w.ladder) };
        assert_eq!(last.header(HeaderName::SubscriptionState), Some(REJECTED));
        assert!(last.body().is_empty());
        assert!(h.w.rows.iter().any(|row| matches!(row.value, Value::Watcher { held: None, .. })));
        assert_eq!(refresh(&mut h, &ok), Some(481), "{change:?}");
    }
}

#[test]
fn a_publication_is_deleted_at_once_and_its_watchers_are_notified() {
    for change in [Change::Password, Change::Lock] {
        let mut h = node(1);
        B100.sends(&mut h.w, "PUBLISH", "sip:100@b.example", PUBLICATION);
        B101.sends(&mut h.w, "SUBSCRIBE", "sip:100@b.example", "Event: presence\n");
        assert_eq!(notifies(&mut h).len(), 1);
        apply(&mut h, B100, change);
        let last = notifies(&mut h).pop().unwrap();
        let document = String::from_utf8_lossy(last.body());
        assert!(!document.contains("Desk"), "{document}");
        // A new password leaves the registration.
        assert_eq!(document.contains(">open<"), change == Change::Password, "{document}");
        let is_deleted = |value: &Value| matches!(value, Value::Publication { held: None, .. });
        assert!(h.w.rows.iter().any(|row| is_deleted(&row.value)));
    }
}

#[test]
fn other_changes_of_a_user_end_nothing() {
    let mut h = node(1);
    let ok = watches(&mut h, B100);
    B100.sends(&mut h.w, "PUBLISH", "sip:100@b.example", PUBLICATION);
    let sha256 = Algorithm::Sha256.ha1("100", "b.example", "b.example");
    edit(&mut h, B100.0, |user| {
        Some(User { sha256: Some(sha256.as_str().into()), caller_id: None, ..user })
    });
    assert_eq!(states(&mut h), [""; 0]);
    assert_eq!(refresh(&mut h, &ok), Some(200));
    assert!(shows_note(&mut h));
}

#[test]
fn users_that_share_an_address_lose_only_their_own_subscriptions() {
    let second = Phone("second@b.example");
    for changed in [B100, second] {
        let mut h = node(1);
        let mut users = Users::clone(&h.registrar.users);
        let md5 = Some(Algorithm::Md5.ha1("second", "b.example", "b.example").into());
        assert!(users.insert(second.0, User { md5, aors: vec![B100.0.into()], ..User::default() }));
        set_users(&mut h, Arc::new(users));
        let subscriptions = [B100, second].map(|phone| (phone, watches(&mut h, phone)));
        apply(&mut h, changed, Change::Password);
        assert_eq!(states(&mut h), [REJECTED]);
        for (phone, ok) in subscriptions {
            let status = if phone.0 == changed.0 { 481 } else { 200 };
            assert_eq!(refresh(&mut h, &ok), Some(status), "{phone:?}");
        }
    }
}

/// A node on which 100 has subscribed and published, and the 200 of the SUBSCRIBE.
fn node_with_state() -> (Hoster, Message) {
    let mut h = node(1);
    let ok = watches(&mut h, B100);
    B100.sends(&mut h.w, "PUBLISH", "sip:100@b.example", PUBLICATION);
    (h, ok)
}

#[test]
fn state_from_a_node_that_has_missed_the_change_has_no_effect() {
    for change in CHANGES {
        for is_gone in [false, true] {
            let (mut first, ok) = node_with_state();
            let mut next = node(2);
            apply(&mut next, B100, change);
            replicate(&mut first.w, &mut next.w, is_gone);
            assert_eq!(states(&mut next), [""; 0], "{change:?}");
            assert!(!shows_note(&mut next), "{change:?}");
            assert_eq!(refresh(&mut next, &ok), Some(481), "{change:?}");
        }
    }
}

#[test]
fn state_that_arrives_before_the_users_of_a_starting_node_resumes() {
    for change in CHANGES {
        let (mut first, ok) = node_with_state();
        let mut next = node(2);
        apply(&mut next, B100, change);
        replicate(&mut first.w, &mut next.w, true);
        set_users(&mut next, first.registrar.users.clone());
        let [state] = &states(&mut next)[..] else { panic!("{change:?}\n{}", next.w.ladder) };
        assert!(state.starts_with("active"), "{state}");
        assert!(shows_note(&mut next), "{change:?}");
        assert_eq!(refresh(&mut next, &ok), Some(200), "{change:?}");
    }
}

#[test]
fn an_inherited_subscription_ends_with_the_next_password_even_if_its_row_records_none() {
    for is_of_earlier_release in [false, true] {
        let (mut first, _) = node_with_state();
        for row in &mut first.w.rows {
            if let Value::Watcher { held: Some(held), .. } = &mut row.value {
                held.password.take_if(|_| is_of_earlier_release);
            }
        }
        let mut next = node(2);
        replicate(&mut first.w, &mut next.w, true);
        assert_eq!(states(&mut next).len(), 1);
        apply(&mut next, B100, Change::Password);
        assert_eq!(states(&mut next), [REJECTED]);
    }
}

#[test]
fn a_relayed_subscription_ends_and_cannot_be_restored_from_its_row() {
    for change in CHANGES {
        let mut h = node(1);
        B100.sends(
            &mut h.w,
            "SUBSCRIBE",
            "sip:+4989777@b.example",
            "Event: dialog\nExpires: 600\n",
        );
        let subscribe = h.carrier_got().unwrap();
        h.w.answer(Who::A, &subscribe, 200, "pbx", "Expires: 600\n");
        let record = h.w.subscriptions.pop().unwrap();
        for (changed, left) in [(A100, 1), (B100, 0)] {
            apply(&mut h, changed, change);
            assert_eq!(h.w.core.stats().subscriptions, left, "{change:?}");
            let mut next = node(2);
            apply(&mut next, changed, change);
            next.w.input(Input::AdoptSubscription(Box::new(record.clone())));
            assert_eq!(next.w.core.stats().subscriptions, left, "{change:?}");
        }
    }
}
