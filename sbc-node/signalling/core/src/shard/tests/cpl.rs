//! CPL scripts of users (RFC 3880), and the steering of calls that they use.

use std::collections::BTreeSet;
use std::sync::Arc;

use sbc_cpl_script::{ScriptTable, compile};
use sbc_queue_types::{RingGroup, RingOrder};

use super::basic::{SDP_B, sdp};
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::consult::{Reply, ServiceQuery};
use crate::contract::{AttemptCause, ComponentCommand, Input, SharedState};
use crate::guard::OverLimit;
use crate::registrar::UserSettings;
use crate::routing::{CallLimits, CallerLimit, CallsBy, Redirects, RouteTarget};
use crate::sip::{HeaderName, Message};

const MOBILE: &str = "+4915112345";
const BARRED: &str = "+49900123";

fn settings() -> Settings {
    let mut settings = hoster();
    settings.calls.cpl_zone = Some(Arc::default());
    settings.routes.insert(0, route(prefixes(&["+49900"]), RouteTarget::Reject(403)));
    settings
}

fn begin_with(settings: Settings, services: Services, scripts: &[(Phone, String)]) -> Centre {
    let mut c = Centre::begin_with(settings, services);
    store(&mut c.h.w, scripts);
    c
}

pub(super) fn store(w: &mut World, scripts: &[(Phone, String)]) {
    let table = ScriptTable::default();
    for (phone, actions) in scripts {
        let compiled = compile(&format!("<cpl>{actions}</cpl>"), &mut |_| Ok(Arc::default()));
        table.set(phone.0, Some(compiled.unwrap().script));
    }
    w.order(ComponentCommand::Share(SharedState::new(Arc::new(table))));
}

fn begin(scripts: &[(Phone, String)]) -> Centre {
    begin_with(settings(), Services::default(), scripts)
}

fn incoming(phone: Phone, nodes: &str) -> (Phone, String) {
    (phone, format!("<incoming>{nodes}</incoming>"))
}

fn outgoing(phone: Phone, nodes: &str) -> (Phone, String) {
    (phone, format!("<outgoing>{nodes}</outgoing>"))
}

/// Adds these numbers and names of `a.example`, or URIs, to the location set before a node.
fn at(targets: &[&str], node: &str) -> String {
    targets.iter().rev().fold(node.to_owned(), |inner, target| {
        let url =
            if target.contains(':') { (*target).into() } else { format!("sip:{target}@a.example") };
        format!("<location url='{url}'>{inner}</location>")
    })
}

fn instead(target: &str, node: &str) -> String {
    format!("<remove-location>{}</remove-location>", at(&[target], node))
}

fn own_phones(node: &str) -> String {
    format!("<lookup source='registration'><success>{node}</success></lookup>")
}

/// A proxy node whose outputs reject with statuses that tell them apart.
fn telling_proxy(attributes: &str) -> String {
    format!(
        "<proxy {attributes}><busy><reject status='491'/></busy><noanswer><reject status='492'/></noanswer>\
         <failure><reject status='493'/></failure></proxy>"
    )
}

fn offers(c: &Centre) -> [usize; 3] {
    [A100, A101, A102].map(|phone| c.offers(phone))
}

#[track_caller]
fn final_response(c: &Centre, who: Who) -> Message {
    let is_final = |it: &Message| it.status() >= Some(200) && it.cseq().unwrap().method == "INVITE";
    received(&c.h.w, who).into_iter().rfind(is_final).unwrap_or_else(|| panic!("{}", c.h.w.ladder))
}

#[track_caller]
fn assert_refused(c: &mut Centre, status: u16) {
    assert_eq!(final_response(c, Who::A).status(), Some(status), "{}", c.h.w.ladder);
    c.assert_empty();
}

#[track_caller]
fn carrier_invite(c: &Centre) -> Message {
    c.h.carrier_got().unwrap_or_else(|| panic!("the carrier is not called\n{}", c.h.w.ladder))
}

fn carrier_responds(c: &mut Centre, status: u16) {
    let invite = carrier_invite(c);
    c.h.w.answer(
        Who::A,
        &invite,
        status,
        "mobile",
        &if status == 200 { sdp(SDP_B) } else { String::new() },
    );
    c.settle();
}

#[test]
fn a_script_rejects_a_withheld_number_with_its_own_words_and_leaves_other_calls_alone() {
    let script = "<address-switch field='origin' subfield='user'><address is='anonymous'>\
                  <reject status='reject' reason='Say who you are'/></address></address-switch>";
    let mut c = begin(&[incoming(A100, script)]);
    c.h.carrier_calls(A100, "Privacy: id\n");
    assert!(final_response(&c, Who::A).as_bytes().starts_with(b"SIP/2.0 603 Say who you are\r\n"));
    c.h.set(A100, UserSettings { busy: Some("101".into()), ..UserSettings::default() });
    let caller = c.caller("100");
    c.responds(A100, 486);
    c.takes(A101, &caller);
    assert_eq!(offers(&c), [1, 1, 0]);
}

#[test]
fn a_script_does_not_run_without_the_section() {
    let mut c =
        begin_with(hoster(), Services::default(), &[incoming(A100, "<reject status='busy'/>")]);
    let caller = c.caller("100");
    c.takes(A100, &caller);
}

#[test]
fn a_rejection_cannot_challenge_the_caller_or_fake_an_overload() {
    for (written, sent) in [(407, 403), (503, 500)] {
        let mut c = begin(&[incoming(A100, &format!("<reject status='{written}'/>"))]);
        c.caller("100");
        assert_refused(&mut c, sent);
    }
}

#[test]
fn rfc3880_6_1_1_the_response_of_a_target_chooses_the_output() {
    for (first, phone) in
        [(own_phones(&telling_proxy("")), A100), (at(&["101"], &telling_proxy("")), A101)]
    {
        for (status, output) in [(486, 491), (600, 491), (180, 492), (404, 493), (603, 493)] {
            let mut c = begin(&[incoming(A100, &first)]);
            // The script takes the place of the user's forwarding.
            c.h.set(A100, UserSettings { busy: Some("102".into()), ..UserSettings::default() });
            c.caller("100");
            c.responds(phone, status);
            c.wait_s(21);
            assert_eq!(c.offers(A102), 0);
            assert_refused(&mut c, output);
        }
    }
}

#[test]
fn after_its_timeout_a_call_leaves_the_phones_as_a_forwarding_of_the_user() {
    let proxy =
        format!("<proxy timeout='8'><noanswer>{}</noanswer></proxy>", at(&[MOBILE], "<proxy/>"));
    let mut c = begin(&[incoming(A100, &own_phones(&proxy))]);
    let caller = c.caller("100");
    let ringing = c.responds(A100, 180);
    assert!(!ringing.has(HeaderName::Diversion));
    c.wait_s(7);
    assert!(c.h.carrier_got().is_none());
    c.wait_s(1);
    assert_eq!(c.got(Who::B, ringing.call_id().unwrap(), "CANCEL").len(), 1);
    let diversion = carrier_invite(&c).header(HeaderName::Diversion).unwrap().to_owned();
    assert!(diversion.contains("+4930111100") && diversion.contains("no-answer"), "{diversion}");
    carrier_responds(&mut c, 200);
    c.hangs_up(&caller);
    c.assert_empty();
    assert_eq!(c.h.w.cdrs.last().unwrap().billing.user.as_deref(), Some(A100.0));
}

#[test]
fn the_phones_ring_again_after_another_target_and_the_caller_gets_the_best_failure() {
    let proxy =
        format!("<proxy><default>{}</default></proxy>", at(&["100"], "<proxy timeout='5'/>"));
    let mut c = begin(&[incoming(A100, &at(&["101"], &proxy))]);
    c.caller("100");
    c.responds(A101, 486);
    assert!(!c.responds(A100, 180).has(HeaderName::Diversion));
    c.wait_s(6);
    assert_refused(&mut c, 486);
}

#[test]
fn phones_a_colleague_and_a_mobile_ring_at_once() {
    for winner in [A100, A101] {
        let mut c = begin(&[incoming(
            A100,
            &own_phones(&at(&["101", &format!("tel:{MOBILE}")], "<proxy/>")),
        )]);
        let caller = c.caller("100");
        assert_eq!(offers(&c), [1, 1, 0], "{}", c.h.w.ladder);
        carrier_responds(&mut c, 180);
        c.takes(winner, &caller);
        assert_eq!(c.got(Who::A, carrier_invite(&c).call_id().unwrap(), "CANCEL").len(), 1);
        c.hangs_up(&caller);
        c.assert_empty();
    }
}

#[test]
fn each_location_of_a_sequence_rings_for_the_timeout() {
    let mut c = begin(&[incoming(
        A100,
        &at(&["102", "101"], &telling_proxy("ordering='sequential' timeout='5'")),
    )]);
    c.caller("100");
    c.responds(A102, 180);
    c.wait_s(4);
    assert_eq!(offers(&c), [0, 0, 1]);
    c.wait_s(2);
    c.responds(A101, 180);
    c.wait_s(5);
    assert_refused(&mut c, 492);
}

#[test]
fn a_removed_phone_does_not_ring_and_neither_does_one_that_is_not_to_be_disturbed() {
    let contact = format!("sip:100.a.example@{}", Who::B.addr());
    let without =
        format!("<remove-location location='{contact}'>{}</remove-location>", telling_proxy(""));
    for (nodes, do_not_disturb, status) in [(without, false, 493), (telling_proxy(""), true, 491)] {
        let mut c = begin(&[incoming(A100, &own_phones(&nodes))]);
        c.h.set(A100, UserSettings { do_not_disturb, ..UserSettings::default() });
        c.caller("100");
        assert_eq!(offers(&c), [0; 3]);
        assert_refused(&mut c, status);
    }
}

#[test]
fn no_node_reaches_a_barred_number_or_the_extension_of_another_tenant() {
    for target in [BARRED, "sip:101@b.example"] {
        let together = at(&["102"], "<proxy/>");
        for node in ["<proxy/>", "<redirect/>", &together, &own_phones("<proxy/>")] {
            let mut c = begin(&[incoming(A100, &at(&[target], node))]);
            c.caller("100");
            c.wait_s(200);
            assert!(c.h.carrier_got().is_none() && c.offers(B101) == 0, "{target} {node}");
            let status = final_response(&c, Who::A).status();
            assert!(matches!(status, Some(404 | 408 | 480)), "{target} {node}: {status:?}");
            c.assert_empty();
        }
    }
}

#[test]
fn a_redirection_goes_to_the_caller_only_if_it_costs_the_user_nothing() {
    let contacts = |c: &Centre, who| {
        let response = final_response(c, who);
        let contacts = Vec::from_iter(response.values(HeaderName::Contact)).join(", ");
        format!("{} {contacts}", response.status().unwrap())
    };
    let home = "<location url='sip:me@home.example' priority='0.25'><redirect permanent='yes'/></location>";
    let mut c = begin(&[incoming(A100, home), incoming(A101, &at(&["102"], "<redirect/>"))]);
    c.caller("100");
    assert_eq!(contacts(&c, Who::A), "301 <sip:me@home.example>;q=0.250");
    c.dials(A100, "101");
    assert_eq!(contacts(&c, Who::B), "302 <sip:102@a.example>");
    // A carrier cannot dial an extension.
    let caller = c.caller("101");
    c.takes(A102, &caller);

    let scripts =
        [incoming(A100, &at(&[MOBILE], "<redirect/>")), incoming(A101, &own_phones("<redirect/>"))];
    let mut c = begin(&scripts);
    c.caller("100");
    assert!(carrier_invite(&c).request_uri_str().contains(MOBILE));
    let mut passing = settings();
    passing.one.redirects = Redirects::Pass;
    let mut c = begin_with(passing, Services::default(), &scripts);
    c.caller("100");
    assert_eq!(contacts(&c, Who::A), format!("302 <sip:{MOBILE}@a.example>"));
    // The address of a phone is never shown.
    let caller = c.caller("101");
    c.takes(A101, &caller);
}

#[test]
fn the_302_of_a_phone_is_followed_or_given_to_the_script() {
    let to_script =
        format!("<proxy><redirection>{}</redirection></proxy>", at(&["102"], "<proxy/>"));
    for (proxy, rung) in [("<proxy/>", [1, 1, 0]), (&to_script, [1, 1, 1])] {
        let mut c = begin(&[incoming(A100, &own_phones(proxy))]);
        let caller = c.caller("100");
        let invite = c.invite(A100);
        c.h.w.answer(Who::B, &invite, 302, "phone", "Contact: <sip:101@a.example>\n");
        c.settle();
        assert_eq!(offers(&c), rung);
        c.takes(A101, &caller);
    }
}

#[test]
fn scripts_that_name_each_other_end() {
    let scripts = [(A100, "101"), (A101, "102"), (A102, "100")];
    let mut c = begin(&scripts.map(|(phone, next)| incoming(phone, &at(&[next], "<proxy/>"))));
    c.caller("100");
    assert_eq!(offers(&c), [0; 3]);
    assert_refused(&mut c, 480);
}

#[test]
fn a_call_has_a_bounded_number_of_targets() {
    let mut script = "<subaction id='0'/>".to_owned();
    for id in 1..=100 {
        let proxy = format!("<proxy><default><sub ref='{}'/></default></proxy>", id - 1);
        script += &format!("<subaction id='{id}'>{}</subaction>", at(&["101"], &proxy));
    }
    let mut c = begin(&[(A100, script + "<incoming><sub ref='100'/></incoming>")]);
    c.caller("100");
    for _ in 0..32 {
        c.responds(A101, 486);
    }
    assert_eq!(c.offers(A101), 32);
    assert_refused(&mut c, 486);
}

#[test]
fn the_timeout_and_the_outputs_of_a_script_cover_the_script_of_its_target() {
    let outer = incoming(A100, &at(&["101"], &telling_proxy("timeout='5'")));
    let mut c = begin(&[outer.clone(), incoming(A101, &at(&["102"], "<proxy timeout='30'/>"))]);
    c.caller("100");
    c.responds(A102, 180);
    c.wait_s(6);
    assert_refused(&mut c, 492);
    let mut c = begin(&[outer, incoming(A101, "<reject status='busy'/>")]);
    c.caller("100");
    assert_refused(&mut c, 491);
}

#[test]
fn the_script_of_a_member_can_only_leave_it_out_of_its_group() {
    let ring = std::time::Duration::from_secs(10);
    let members = addresses(&["100", "101"]);
    let groups = vec![("500", RingGroup { members, order: RingOrder::All, ring, fallback: None })];
    let scripts =
        [incoming(A100, "<reject status='reject'/>"), incoming(A101, &at(&["102"], "<proxy/>"))];
    let mut c = begin_with(settings(), Services { groups, ..Services::default() }, &scripts);
    let caller = c.caller("500");
    assert_eq!(offers(&c), [0, 1, 0]);
    c.takes(A101, &caller);
}

#[test]
fn a_call_that_moves_while_a_target_rings_is_still_answered() {
    for targets in [&["101"][..], &["100", "101"]] {
        let services = Services { address_group: 1, ..Services::default() };
        let mut c =
            begin_with(settings(), services, &[incoming(A100, &at(targets, &telling_proxy("")))]);
        let caller = c.caller("100");
        c.responds(A101, 180);
        c.moves();
        c.takes(A101, &caller);
        c.hangs_up(&caller);
        c.assert_empty();
    }
}

#[test]
fn an_outgoing_script_screens_the_dialled_number() {
    let script = "<address-switch field='original-destination' subfield='tel'>\
                  <address subdomain-of='49151'><reject status='reject'/></address></address-switch>";
    let mut c = begin(&[outgoing(A100, script)]);
    assert_eq!(c.dials(A100, MOBILE), Some(603));
    assert!(c.h.carrier_got().is_none());
    c.dials(A100, "+4989123456");
    carrier_invite(&c);
}

#[test]
fn the_targets_of_an_outgoing_script_are_calls_of_its_user() {
    let fallback = format!("<proxy><failure>{}</failure></proxy>", at(&[MOBILE], "<proxy/>"));
    let mut c = begin(&[outgoing(A100, &fallback), outgoing(A101, &instead(BARRED, "<proxy/>"))]);
    assert_eq!(c.dials(A101, "102"), Some(403));
    c.dials(A100, BARRED);
    let invite = carrier_invite(&c);
    assert!(invite.request_uri_str().contains(MOBILE) && !invite.has(HeaderName::Diversion));
    assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some("+4930111100"));
    carrier_responds(&mut c, 200);
    assert_eq!(final_response(&c, Who::B).status(), Some(200));
}

#[test]
fn no_outgoing_script_refuses_or_diverts_an_emergency_call() {
    for nodes in
        ["<reject status='reject'/>", &instead("101", "<proxy/>"), &instead("101", "<redirect/>")]
    {
        let mut settings = settings();
        settings.admission.emergency = vec!["112".into()];
        settings.routes.insert(0, route(prefixes(&["112"]), to("pbx")));
        let mut c = begin_with(settings, Services::default(), &[outgoing(A100, nodes)]);
        c.dials(A100, "112");
        assert!(carrier_invite(&c).request_uri_str().starts_with("sip:112@"));
    }
}

#[test]
fn no_script_sends_a_call_to_an_emergency_number() {
    for node in ["<proxy/>", "<redirect/>"] {
        let mut settings = settings();
        settings.admission.emergency = vec!["112".into()];
        settings.routes.insert(0, route(prefixes(&["112"]), to("pbx")));
        settings.one.redirects = Redirects::Pass;
        let scripts = [incoming(A100, &at(&["112"], node))];
        let mut c = begin_with(settings, Services::default(), &scripts);
        c.caller("100");
        assert!(c.h.carrier_got().is_none(), "{}", c.h.w.ladder);
        assert_refused(&mut c, 480);

        store(&mut c.h.w, &[outgoing(A101, &instead("112", node))]);
        assert_eq!(c.dials(A101, MOBILE), Some(480), "{}", c.h.w.ladder);
    }
}

/// Grants all credit that is asked for. Returns the numbers, and for each whether a forwarder pays.
fn grant_credit(c: &mut Centre) -> Vec<(String, bool)> {
    let mut charges = Vec::new();
    while let Some((id, ServiceQuery::Credit(charge))) = c.h.w.service_queries.pop_front() {
        charges.push((charge.called.to_string(), charge.is_forwarder));
        c.h.w.input(Input::Answered { id, reply: Reply::Credited(Ok(())) });
    }
    c.settle();
    charges
}

#[test]
fn a_prepaid_user_pays_once_for_the_number_that_its_script_calls() {
    let begin = |script| {
        let mut settings = settings();
        settings.one.is_prepaid = true;
        begin_with(settings, Services::default(), &[script])
    };
    let mut c = begin(outgoing(A100, &instead(MOBILE, "<proxy/>")));
    c.dials(A100, "+4989123456");
    assert_eq!(grant_credit(&mut c), [(MOBILE.to_owned(), false)]);
    assert!(carrier_invite(&c).request_uri_str().contains(MOBILE));

    let mut c = begin(outgoing(A100, &instead("101", "<proxy/>")));
    c.h.set(A101, UserSettings { always: Some(MOBILE.into()), ..UserSettings::default() });
    c.dials(A100, "+4989123456");
    assert_eq!(grant_credit(&mut c), [("101".to_owned(), false), (MOBILE.to_owned(), true)]);

    let mut c = begin(incoming(A100, &at(&[MOBILE, "+4989123456", "101"], "<proxy/>")));
    c.caller("100");
    assert_eq!(grant_credit(&mut c), [(MOBILE.to_owned(), true)]);
    assert!(carrier_invite(&c).request_uri_str().contains(MOBILE));
    assert!(!c.h.w.ladder.to_string().contains("+4989123456"));
    assert_eq!(offers(&c), [0, 1, 0]);
}

#[test]
fn the_cdr_shows_a_timeout_and_the_forwarding_after_it() {
    let proxy =
        format!("<proxy timeout='5'><noanswer>{}</noanswer></proxy>", instead("101", "<proxy/>"));
    let mut c = begin(&[incoming(A100, &own_phones(&proxy))]);
    c.caller("100");
    c.responds(A100, 180);
    c.wait_s(6);
    c.responds(A101, 486);
    assert_refused(&mut c, 486);
    let causes = Vec::from_iter(c.h.w.cdrs[0].attempts.iter().map(|it| it.cause.clone()));
    assert_eq!(causes, [Some(AttemptCause::NoAnswer), Some(AttemptCause::Forwarded), None]);
}

#[test]
fn the_target_of_a_followed_302_chooses_the_output() {
    let mut c = begin(&[incoming(A100, &own_phones(&telling_proxy("")))]);
    c.caller("100");
    let invite = c.invite(A100);
    c.h.w.answer(Who::B, &invite, 302, "phone", "Contact: <sip:101@a.example>\n");
    c.settle();
    c.responds(A101, 486);
    assert_refused(&mut c, 491);
}

#[test]
fn a_transferred_call_obeys_the_script_of_its_target_but_gets_no_302() {
    let mut c = begin(&[incoming(A101, &at(&["102"], "<redirect/>"))]);
    let invite = c.h.talks(A100);
    A100.refers(&mut c.h.w, &invite, "sip:101@a.example");
    c.wait_s(1);
    assert_eq!(offers(&c), [1, 0, 1]);
}

/// Settings in which each user may have one call.
fn with_limit() -> Settings {
    let mut settings = settings();
    settings.admission.callers.push(CallerLimit {
        name: "limit".into(),
        by: CallsBy::User(Vec::new()),
        limits: CallLimits { max_calls: Some(1), max_cps: None },
        over: OverLimit::Forbidden,
        retry_after_s: 1,
    });
    settings
}

#[test]
fn a_target_counts_once_in_the_limit_of_the_user_until_its_call_ends() {
    let carrier_calls = |c: &Centre| {
        let invites = received(&c.h.w, Who::A)
            .into_iter()
            .filter(|it| it.is_request() && it.to_tag().is_none());
        BTreeSet::from_iter(invites.map(|it| it.call_id().unwrap().to_owned())).len()
    };
    for targets in [&[MOBILE][..], &[MOBILE, BARRED], &[MOBILE, "+4915199999"], &["100", MOBILE]] {
        let script = incoming(A100, &at(targets, "<proxy/>"));
        let mut c = begin_with(with_limit(), Services::default(), &[script]);
        let caller = c.caller("100");
        carrier_responds(&mut c, 200);
        c.caller("100");
        assert_eq!(carrier_calls(&c), 1, "{targets:?}");
        c.hangs_up(&caller);
        c.caller("100");
        assert_eq!(carrier_calls(&c), 2, "{targets:?}");
    }
}

#[test]
fn a_steered_call_counts_for_its_caller_also_after_its_target_has_forwarded_it() {
    let script = outgoing(A100, "<proxy timeout='60'/>");
    let mut c = begin_with(with_limit(), Services::default(), &[script]);
    c.h.set(A101, UserSettings { always: Some("102".into()), ..UserSettings::default() });
    c.dials(A100, "101");
    c.responds(A102, 200);
    assert_eq!(c.dials(A100, MOBILE), Some(403));
    assert!(c.h.carrier_got().is_none());
}
