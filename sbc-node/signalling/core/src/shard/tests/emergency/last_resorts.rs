//! Servers that have asked for a pause or are down come after all others, and only for some requests.

use std::time::Duration;

use super::super::basic::{SDP_A, invite_text, sdp};
use super::super::hoster::received;
use super::super::scripts::{Verdict, script};
use super::super::world::*;
use super::stage::{ORDINARY, Stage};
use super::{Mode, State};
use crate::consult::Decision;
use crate::routing::{Destination, ProbePolicy};
use crate::script::Hook;

#[test]
fn rfc3261_21_5_4_a_pause_stops_only_ordinary_calls() {
    for mode in [Mode::Trunk, Mode::Proxy] {
        let mut s = Stage::new(mode, State::Healthy);
        s.caller_calls(ORDINARY);
        let invite = s.carriers_invite().unwrap();
        s.w.answer(Who::A, &invite, 503, "busy", "Retry-After: 300\n");
        s.w.advance(Duration::from_secs(60));
        for (method, uri, arrives) in [
            ("INVITE", ORDINARY, false),
            ("MESSAGE", ORDINARY, true),
            ("INVITE", "sip:112@example.com", true),
            ("INVITE", ORDINARY, false),
        ] {
            s.w.seen.clear();
            s.sends(s.flow, method, uri, "");
            assert_eq!(!received(&s.w, Who::A).is_empty(), arrives, "{mode:?} {method} {uri}");
        }
    }
}

#[test]
fn a_peer_that_is_down_gets_an_emergency_call_after_all_others_have_failed() {
    for is_scripted in [false, true] {
        let mut settings = Settings::new();
        settings.admission.emergency = vec!["112".into()];
        if is_scripted {
            let both =
                ["one", "two"].map(|to| Destination { to: to.into(), ..Destination::default() });
            settings.script = Some(script(move |hook, _, _| match hook {
                Hook::Request => Verdict::Go(Decision::Route(both.to_vec())),
                _ => Verdict::Go(Decision::None),
            }));
        }
        let mut w = settings.begin();
        w.core.start_script(w.now);
        let first = w.config.routing.trunk_by_name("one").unwrap();
        let policy = ProbePolicy { down_after: 1, ..ProbePolicy::default() };
        first.peer_health(0).unwrap().probed(&policy, false).unwrap();
        let invite = invite_text(&mut w, &sdp(SDP_A)).replace("+4930123", "112");
        w.says(Who::A, &invite);
        w.nothing(Who::B);
        let invite = w.expect(Who::C, "INVITE sip:112@");
        w.answer(Who::C, &invite, 503, "busy", "");
        w.expect(Who::B, "INVITE sip:112@");
    }
}

#[test]
fn a_trunk_that_the_configuration_disables_gets_no_emergency_call() {
    let mut settings = Settings::new();
    settings.admission.emergency = vec!["112".into()];
    settings.one.enabled = false;
    settings.two.enabled = false;
    let mut w = settings.begin();
    let invite = invite_text(&mut w, &sdp(SDP_A)).replace("+4930123", "112");
    w.says(Who::A, &invite);
    assert_eq!((w.cdrs[0].status, w.cdrs[0].attempts.len()), (500, 0));
}
