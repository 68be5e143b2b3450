//! A user that is removed loses its registrations and subscriptions, and leaves nothing to the next one.

use std::sync::Arc;

use super::hoster::*;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::presence::{Policy, PresenceUpdate};
use crate::registrar::{UserSettings, Users};
use crate::sip::{HeaderName, Message};

fn with_presence() -> Settings {
    Settings { presence: Some(Arc::new(Policy::default())), ..hoster() }
}

/// Applies `settings`, without the user of `removed`.
fn configure(h: &mut Hoster, mut settings: Settings, removed: Option<Phone>) {
    let mut registrar = h.registrar.clone();
    let mut users = Users::default();
    for (name, user) in
        registrar.users.iter().filter(|(name, _)| removed.is_none_or(|r| r.0 != *name))
    {
        users.insert(name, user.clone());
    }
    registrar.users = Arc::new(users);
    settings.registrar = Some(registrar);
    h.w.input(Input::Configure(Arc::new(settings.config(h.w.now))));
}

fn lock(h: &mut Hoster, phone: Phone) {
    let mut users = Users::default();
    for (name, user) in h.registrar.users.iter() {
        let mut user = user.clone();
        user.md5.take_if(|_| name == phone.0);
        users.insert(name, user);
    }
    h.registrar.users = Arc::new(users);
    h.plan(Default::default());
}

/// Answers the NOTIFYs to the phones of `b.example`, and returns their Subscription-States.
fn notified(h: &mut Hoster) -> Vec<String> {
    h.w.ms(200);
    let notifies = h.w.all(Who::C).into_iter().filter(|m| m.has(HeaderName::SubscriptionState));
    let state = |notify: Message| {
        h.w.answer(Who::C, &notify, 200, "", "");
        notify.header(HeaderName::SubscriptionState).unwrap().to_owned()
    };
    notifies.map(state).collect()
}

#[test]
fn rfc6665_4_2_2_subscriptions_of_and_to_a_removed_user_end() {
    for (removed, ends) in [
        (B100, &["terminated;reason=rejected"][..]),
        (B101, &["terminated;reason=noresource"]),
        (A100, &[]),
    ] {
        let mut h = Hoster::begin(with_presence());
        B100.sends_as(&mut h.w, ANONYMOUS, "SUBSCRIBE", "sip:101@b.example", "Event: dialog\n");
        assert_eq!(notified(&mut h).len(), 1);
        configure(&mut h, with_presence(), Some(removed));
        assert_eq!(notified(&mut h), ends, "{removed:?}");
    }
}

#[test]
fn a_locked_user_loses_its_phones_and_subscriptions_but_not_its_watchers() {
    let mut h = Hoster::begin(with_presence());
    B100.sends(&mut h.w, "SUBSCRIBE", "sip:101@b.example", "Event: dialog\n");
    B101.sends(&mut h.w, "SUBSCRIBE", "sip:100@b.example", "Event: dialog\n");
    assert_eq!(notified(&mut h).len(), 2);
    lock(&mut h, B100);
    assert_eq!(notified(&mut h), ["terminated;reason=rejected"]);
    B101.calls(&mut h.w, "sip:100@b.example");
    assert_eq!(B101.status(&h.w), Some(480));
}

#[test]
fn a_locked_user_makes_no_call_by_a_transfer() {
    for (locked, status) in [(B100, 403), (B101, 202)] {
        let mut h = Hoster::begin(hoster());
        let invite = h.talks(B100);
        lock(&mut h, locked);
        B100.refers(&mut h.w, &invite, "sip:+4989777@b.example");
        assert_eq!(B100.status(&h.w), Some(status), "{}", h.w.ladder);
        assert_eq!(h.carrier_got().is_some(), status == 202, "{}", h.w.ladder);
    }
}

#[test]
fn a_removed_user_makes_no_call_by_a_transfer() {
    let mut h = Hoster::begin(hoster());
    let invite = h.talks(B100);
    configure(&mut h, hoster(), Some(B100));
    B100.refers(&mut h.w, &invite, "sip:+4989777@b.example");
    assert_eq!(B100.status(&h.w), Some(403), "{}", h.w.ladder);
    assert!(h.carrier_got().is_none(), "{}", h.w.ladder);
}

#[test]
fn a_relayed_subscription_of_a_removed_user_ends() {
    let mut h = Hoster::begin(hoster());
    B100.sends(&mut h.w, "SUBSCRIBE", "sip:+4989777@b.example", "Event: dialog\nExpires: 600\n");
    let subscribe = h.carrier_got().unwrap();
    h.w.answer(Who::A, &subscribe, 200, "pbx", "Expires: 600\n");
    assert_eq!(h.w.core.stats().subscriptions, 1);
    configure(&mut h, hoster(), Some(B100));
    assert_eq!(h.w.core.stats().subscriptions, 0);
}

#[test]
fn a_missing_user_loses_its_phones_and_keeps_its_messages_until_it_is_forgotten() {
    for is_forgotten in [false, true] {
        let mut h = Hoster::begin(with_presence());
        let absent = Phone("102@b.example");
        B100.sends(&mut h.w, "MESSAGE", "sip:102@b.example", "Content-Type: text/plain\n\nprivate");
        assert_eq!(B100.status(&h.w), Some(202));
        for removed in [Some(absent), Some(B101), None] {
            configure(&mut h, with_presence(), removed);
        }
        if is_forgotten {
            let update = Box::new(PresenceUpdate::Forget);
            h.w.input(Input::PresenceUpdate { aor: absent.0.into(), update });
        }
        absent.sends(&mut h.w, "REGISTER", "sip:b.example", "");
        h.w.ms(1_000);
        assert_eq!(absent.got(&h.w).is_none(), is_forgotten);
        B100.calls(&mut h.w, "sip:101@b.example");
        assert_eq!(B100.status(&h.w), Some(480));
    }
}

#[test]
fn calls_to_a_removed_user_are_not_forwarded() {
    let mut h = Hoster::begin(hoster());
    h.set(B101, UserSettings { always: Some("+4989777".into()), ..UserSettings::default() });
    configure(&mut h, hoster(), Some(B101));
    B100.calls(&mut h.w, "sip:101@b.example");
    assert_eq!(B100.status(&h.w), Some(480));
    assert!(h.carrier_got().is_none());
}

#[test]
fn a_user_whose_removal_was_not_seen_cannot_renew_its_subscription() {
    for (removed, status) in [(B100, 481), (A100, 200)] {
        let mut h = Hoster::begin(with_presence());
        B100.sends(&mut h.w, "SUBSCRIBE", "sip:101@b.example", "Event: dialog\n");
        let ok = received(&h.w, Who::C).into_iter().rfind(|m| m.status() == Some(200)).unwrap();
        // Without authentication, a user that loses its entry is not forgotten.
        let policy = h.registrar.policy.clone();
        Arc::make_mut(&mut h.registrar.policy).auth = None;
        configure(&mut h, with_presence(), Some(removed));
        h.registrar.policy = policy;
        configure(&mut h, with_presence(), Some(removed));
        let refresh = format!(
            "SUBSCRIBE {} SIP/2.0\nVia: SIP/2.0/UDP {};branch={};rport\nMax-Forwards: 70\n\
             From: {}\nTo: {}\nCall-ID: {}\nCSeq: 3 SUBSCRIBE\nEvent: dialog\n",
            ok.contact().unwrap().unwrap().uri_str,
            Who::C.addr(),
            h.w.branch(),
            ok.header(HeaderName::From).unwrap(),
            ok.header(HeaderName::To).unwrap(),
            ok.call_id().unwrap()
        );
        h.w.says(Who::C, &refresh);
        assert_eq!(B100.status(&h.w), Some(status), "{}", h.w.ladder);
    }
}
