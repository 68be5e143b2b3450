//! Every form of a user's address reaches the presence server, so none bypasses its rules.

use std::sync::Arc;

use regex::Regex;

use super::hoster::*;
use super::world::*;
use crate::presence::Policy;
use crate::routing::Translation;

/// Ways in which a phone of `b.example` can name its colleague 101.
const FORMS: [&str; 9] = [
    "sip:101@b.example",
    "sip:%31%30%31@b.example",
    "sip:101@pbx.invalid",
    "sip:+49-40-222101;cpc=ordinary@b.example;user=phone",
    "tel:+4940222101",
    "TEL:+49-40-222.101;isub=1",
    "tel:101;phone-context=b.example",
    "sip:040222101@b.example",
    "tel:040222101",
];

fn hoster_with_national_numbers() -> Hoster {
    let mut settings = Settings { presence: Some(Arc::new(Policy::default())), ..hoster() };
    settings.one.translate_in = vec![Translation {
        fields: Vec::new(),
        pattern: Regex::new("^0(.*)$").unwrap(),
        when: Vec::new(),
        replace: "+49$1".into(),
    }];
    Hoster::begin(settings)
}

#[test]
fn rfc3966_a_subscription_is_served_for_the_user_in_every_form_of_its_address() {
    for uri in FORMS {
        for (event, status) in
            [("presence", 200), ("reg", 403), ("presence.winfo", 403), ("as-feature-event", 403)]
        {
            let mut h = hoster_with_national_numbers();
            B100.sends(&mut h.w, "SUBSCRIBE", uri, &format!("Event: {event}\n"));
            assert_eq!(B100.status(&h.w), Some(status), "{uri} {event}\n{}", h.w.ladder);
            assert!(B101.got(&h.w).is_none(), "{uri} {event}\n{}", h.w.ladder);
            h.w.ms(200);
            let notify = received(&h.w, Who::C).into_iter().find(|it| it.is_request());
            let is_online = notify.is_some_and(|it| it.body().windows(6).any(|w| w == b">open<"));
            assert_eq!(is_online, status == 200, "{uri} {event}\n{}", h.w.ladder);
        }
    }
}

#[test]
fn nobody_publishes_for_a_colleague_in_any_form_of_its_address() {
    for uri in FORMS {
        let mut h = hoster_with_national_numbers();
        B100.sends(&mut h.w, "PUBLISH", uri, "Event: presence\n");
        assert_eq!(B100.status(&h.w), Some(403), "{uri}\n{}", h.w.ladder);
    }
}
