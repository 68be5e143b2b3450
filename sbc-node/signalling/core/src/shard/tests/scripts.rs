//! Hooks of a script in calls. The script here is a function in Rust; Lua is in `sbc-node`.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use sbc_base::secret::Secret;

use super::basic::*;
use super::transfer::CHALLENGE;
use super::world::*;
use crate::consult::{Decision, Destination, LookUp, Reply, ServiceQuery};
use crate::contract::{Input, ShardCore};
use crate::routing::Credential;
use crate::rules::{Name, Part};
use crate::script::{Hook, HookResult, Scene, Script, Source};
use crate::sip::{HeaderName, Method};

pub(super) type LookupResult = Result<Option<Box<str>>, Box<str>>;
type Act = dyn Fn(Hook, &mut Scene, Option<&LookupResult>) -> Verdict + Send + Sync;

pub(super) enum Verdict {
    Go(Decision),
    Ask(&'static str),
    Fail(Option<u16>),
}

struct Fake {
    act: Arc<Act>,
    events: Arc<Mutex<Vec<String>>>,
}

struct Running {
    fake: Arc<Act>,
    events: Arc<Mutex<Vec<String>>>,
    waiting: Option<(Hook, Scene)>,
}

impl std::fmt::Debug for Fake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fake")
    }
}

impl Source for Fake {
    fn begin(&self, _: Instant, _: u32) -> Result<Box<dyn Script>, String> {
        let (fake, events) = (Arc::clone(&self.act), Arc::clone(&self.events));
        Ok(Box::new(Running { fake, events, waiting: None }))
    }
}

impl Running {
    fn go(&mut self, hook: Hook, mut scene: Scene, found: Option<&LookupResult>) -> HookResult {
        match (self.fake)(hook, &mut scene, found) {
            Verdict::Go(decision) => HookResult::Done(Box::new(scene), decision),
            Verdict::Fail(status) => HookResult::Failed(status),
            Verdict::Ask(name) => {
                self.waiting = Some((hook, scene));
                HookResult::Waits(7, LookUp { name: name.into(), arguments: vec![] })
            }
        }
    }
}

impl Script for Running {
    fn has(&self, _: Hook) -> bool {
        true
    }
    fn run(&mut self, hook: Hook, scene: Scene) -> HookResult {
        self.go(hook, scene, None)
    }
    fn resume(&mut self, ticket: u64, found: LookupResult) -> HookResult {
        assert_eq!(ticket, 7);
        let (hook, scene) = self.waiting.take().unwrap();
        self.go(hook, scene, Some(&found))
    }
    fn forget(&mut self, _: u64) {
        self.waiting = None;
    }
    fn event(&mut self, name: &str, facts: &[(&str, String)]) {
        let facts: Vec<_> = facts.iter().map(|(_, value)| &**value).skip(1).collect();
        self.events.lock().push(format!("{name} {}", facts.join(" ")));
    }
    fn deadline(&self) -> Option<Instant> {
        None
    }
    fn tick(&mut self, _: Instant) {}
}

/// A script whose hooks are `act`.
pub(super) fn script(
    act: impl Fn(Hook, &mut Scene, Option<&LookupResult>) -> Verdict + Send + Sync + 'static,
) -> Arc<dyn Source> {
    Arc::new(Fake { act: Arc::new(act), events: Arc::default() })
}

fn scripted(
    act: impl Fn(Hook, &mut Scene, Option<&LookupResult>) -> Verdict + Send + Sync + 'static,
) -> (World, Arc<Mutex<Vec<String>>>) {
    let events = Arc::default();
    let mut settings = Settings::new();
    settings.script = Some(Arc::new(Fake { act: Arc::new(act), events: Arc::clone(&events) }));
    let mut w = settings.begin();
    w.core.start_script(w.now);
    (w, events)
}

pub(super) fn to(trunk: &str) -> Verdict {
    let to = trunk.into();
    Verdict::Go(Decision::Route(vec![Destination { to, ..Destination::default() }]))
}

const GO: Verdict = Verdict::Go(Decision::None);

#[test]
fn a_script_changes_routes_and_follows_a_call() {
    let (mut w, events) = scripted(|hook, scene, _| {
        match hook {
            Hook::Request => {
                assert_eq!(&*scene.trunk, "pbx");
                scene.draft.set_user(Name::RequestUri, "+1").unwrap();
                scene.draft.set_display(Name::From, "Boss").unwrap();
                scene.vars.insert("seen".into(), "request".into());
                return to("two");
            }
            Hook::Branch => {
                let seen = scene.vars.get("seen").unwrap().clone();
                scene.draft.set("X-Seen", &seen).unwrap();
            }
            Hook::Reply => scene.draft.set("User-to-User", "seen").unwrap(),
            Hook::Local => scene.draft.set("X-Local", "yes").unwrap(),
            Hook::Failure | Hook::Error | Hook::Other => {}
        }
        GO
    });
    w.a_invites(&sdp(SDP_A));
    let invite = w.expect(Who::C, "INVITE sip:+1@");
    assert_eq!(invite.other("X-Seen"), Some("request"));
    assert_eq!(invite.from().unwrap().display_raw, "\"Boss\"");
    w.answer(Who::C, &invite, 200, "c", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.other("User-to-User"), Some("seen"));
    a_acks(&mut w, &ok);
    w.expect(Who::C, "ACK");
    let id = w.core.calls().next().unwrap().id;
    w.input(Input::Command(crate::contract::Command::Hangup(id)));
    for who in [Who::A, Who::C] {
        let bye = w.expect(who, "BYE");
        assert_eq!(bye.other("X-Local"), Some("yes"));
        w.answer(who, &bye, 200, "", "");
    }
    w.assert_clean();
    let events = events.lock().clone();
    assert_eq!(events[0], "answered pbx two");
    assert!(events[1].starts_with("ended sip:+4989555@"), "{events:?}");
}

#[test]
fn a_script_chooses_another_trunk_after_a_failure_and_may_end_the_call() {
    let (mut w, _) = scripted(|hook, scene, _| match (hook, scene.failure) {
        (Hook::Request, _) => to("one"),
        (Hook::Failure, Some(486)) => {
            scene.draft.set_user(Name::RequestUri, "voicemail").unwrap();
            to("two")
        }
        (Hook::Failure, Some(404)) => {
            Verdict::Go(Decision::Reject { status: 604, reason: "No Mailbox".into() })
        }
        _ => GO,
    });
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 486, "b", "");
    let invite = w.expect(Who::C, "INVITE sip:voicemail@");
    w.answer(Who::C, &invite, 404, "c", "");
    w.expect(Who::A, "604 No Mailbox");
    w.assert_clean();
}

#[test]
fn a_script_passes_over_a_target() {
    let (mut w, _) = scripted(|hook, scene, _| match hook {
        Hook::Branch if &*scene.trunk == "one" => {
            Verdict::Go(Decision::Reject { status: 503, reason: "".into() })
        }
        _ => GO,
    });
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::C, "INVITE");
    w.nothing(Who::B);
}

#[test]
fn a_call_waits_while_the_script_looks_something_up() {
    let (mut w, _) = scripted(|hook, scene, found| match (hook, found) {
        (Hook::Request, None) => {
            scene.draft.set("Subject", "kept").unwrap();
            Verdict::Ask("blocked")
        }
        (Hook::Request, Some(Ok(Some(reason)))) => {
            assert_eq!(scene.draft.values("Subject").next(), Some("kept"));
            assert_eq!(Name::From.part(Part::User, &scene.draft), "+4989555");
            Verdict::Go(Decision::Reject { status: 403, reason: reason.clone() })
        }
        _ => GO,
    });
    w.a_invites(&sdp(SDP_A));
    let (id, query) = w.service_queries.pop_front().unwrap();
    assert_eq!(query, ServiceQuery::LookUp(LookUp { name: "blocked".into(), arguments: vec![] }));
    w.input(Input::Answered { id, reply: Reply::Found(Ok(Some("spam".into()))) });
    w.expect(Who::A, "403 spam");
    w.assert_clean();
}

#[test]
fn a_script_that_fails_stops_no_call_unless_the_operator_wants_that() {
    for (status, wanted) in [(None, None), (Some(500), Some("500"))] {
        let (mut w, _) = scripted(move |_, _, _| Verdict::Fail(status));
        w.a_invites(&sdp(SDP_A));
        match wanted {
            Some(answer) => drop(w.expect(Who::A, answer)),
            None => drop(w.expect(Who::B, "INVITE")),
        }
    }
}

#[test]
fn a_script_sees_international_numbers_and_may_write_those_of_the_source() {
    let act = |hook, scene: &mut Scene, _: Option<&LookupResult>| {
        let called = Name::RequestUri.part(Part::User, &scene.draft).into_owned();
        match hook {
            Hook::Request => {
                assert_eq!(
                    (&*called, &*Name::From.part(Part::User, &scene.draft)),
                    ("+4930123", "+4989555")
                );
                scene.draft.set_user(Name::RequestUri, "030124").unwrap();
            }
            Hook::Failure => {
                assert_eq!(called, "+4930124");
                return to("two");
            }
            _ => {}
        }
        GO
    };
    let mut settings = Settings::new();
    settings.script = Some(Arc::new(Fake { act: Arc::new(act), events: Arc::default() }));
    settings.pbx.translate_in = vec![crate::routing::Translation {
        fields: vec![],
        when: vec![],
        pattern: regex::Regex::new("^0([1-9].*)$").unwrap(),
        replace: "+49$1".into(),
    }];
    let mut w = settings.begin();
    w.core.start_script(w.now);
    let invite = invite_text(&mut w, &sdp(SDP_A)).replace("+49", "0");
    w.says(Who::A, &invite);
    let invite = w.expect(Who::B, "INVITE sip:+4930124@");
    w.answer(Who::B, &invite, 486, "b", "");
    w.expect(Who::C, "INVITE sip:+4930124@");
}

#[test]
fn a_script_gives_one_target_its_own_form_of_the_numbers() {
    let (mut w, _) = scripted(|hook, scene, _| {
        if hook == Hook::Branch && &*scene.trunk == "one" {
            let called = Name::RequestUri.part(Part::User, &scene.draft).into_owned();
            scene.draft.set_user(Name::RequestUri, &format!("9{called}")).unwrap();
            scene.draft.set_user(Name::From, "100").unwrap();
        }
        GO
    });
    w.a_invites(&sdp(SDP_A));
    let invite = w.expect(Who::B, "INVITE sip:9+4930123@");
    // The repeated INVITE is changed once, not twice.
    w.answer(Who::B, &invite, 422, "b", "Min-SE: 3600\n");
    w.expect(Who::B, "ACK sip:9+4930123@");
    let invite = w.expect(Who::B, "INVITE sip:9+4930123@");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    w.a_confirms();
    w.input(Input::Command(crate::contract::Command::HangupAll));
    let bye = w.expect(Who::B, "BYE");
    assert!(bye.from().unwrap().uri_str.starts_with("sip:100@"), "{bye:?}");
    assert_eq!(&*w.cdrs[0].billing.number, "9+4930123");
}

#[test]
fn rfc3261_22_4_credentials_name_the_request_uri_of_the_script() {
    let mut settings = Settings::new();
    let password = Secret::new("secret");
    settings.one.credentials = vec![Credential {
        realm: "carrier".into(),
        username: "sbc".into(),
        password,
        is_ha1: false,
    }];
    settings.script = Some(script(|hook, scene, _| {
        if hook == Hook::Branch {
            scene.draft.set_user(Name::RequestUri, "030123").unwrap();
        }
        GO
    }));
    let mut w = settings.begin();
    w.core.start_script(w.now);
    w.a_invites(&sdp(SDP_A));
    let first = w.expect(Who::B, "INVITE sip:030123@");
    w.answer(Who::B, &first, 407, "b", CHALLENGE);
    w.expect(Who::B, "ACK");
    let second = w.expect(Who::B, "INVITE sip:030123@");
    let credentials = second.header(HeaderName::ProxyAuthorization).unwrap();
    let uri = format!("uri=\"{}\"", second.request_uri_str());
    assert!(credentials.contains(&uri), "{credentials}");
}

#[test]
fn a_script_looks_something_up_after_a_failure() {
    let script = |hook, scene: &mut Scene, found: Option<&LookupResult>| match (hook, found) {
        (Hook::Request, _) => to("one"),
        (Hook::Failure, None) => {
            let last = scene.tried.last().unwrap();
            assert!(matches!((&*last.trunk, last.status), ("one", 486) | ("two", 404)));
            scene.fields.insert("failed".into(), last.trunk.as_ref().into());
            Verdict::Ask("voicemail")
        }
        (Hook::Failure, Some(Ok(Some(_)))) => to("two"),
        _ => GO,
    };
    let failed = || {
        let (mut w, _) = scripted(script);
        let text = invite_text(&mut w, &sdp(SDP_A));
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 486, "b", "");
        w.expect(Who::B, "ACK");
        let (id, _) = w.service_queries.pop_front().unwrap();
        w.nothing(Who::C);
        (w, id, text)
    };
    let (mut w, id, _) = failed();
    w.input(Input::Answered { id, reply: Reply::Found(Ok(Some("yes".into()))) });
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 404, "c", "");
    w.expect(Who::C, "ACK");
    let (id, _) = w.service_queries.pop_front().unwrap();
    w.input(Input::Answered { id, reply: Reply::Found(Ok(None)) });
    w.expect(Who::A, "486");
    assert_eq!(&*w.cdrs[0].billing.fields["failed"], "two");

    // The caller gives up meanwhile.
    let (mut w, id, text) = failed();
    let cancel = text.replace("INVITE sip", "CANCEL sip").replace("101 INVITE", "101 CANCEL");
    w.says(Who::A, cancel.split("Content-Type").next().unwrap());
    w.ms(250);
    w.input(Input::Answered { id, reply: Reply::Found(Ok(Some("yes".into()))) });
    w.nothing(Who::C);
    assert_eq!(w.cdrs[0].status, 487);
}

#[test]
fn a_function_that_fails_leaves_the_variables_of_the_call() {
    let (mut w, _) = scripted(|hook, scene, _| match hook {
        Hook::Request => {
            scene.vars.insert("account".into(), "7".into());
            scene.fields.insert("account".into(), "7".into());
            GO
        }
        Hook::Failure => {
            assert_eq!(scene.vars.get("account").map(|text| &**text), Some("7"));
            Verdict::Go(Decision::Reject { status: 402, reason: "".into() })
        }
        _ => Verdict::Fail(None),
    });
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 503, "b", "");
    w.expect(Who::A, "402");
    assert_eq!(&*w.cdrs[0].billing.fields["account"], "7");
}

#[test]
fn a_script_sees_other_requests_too() {
    let (mut w, _) = scripted(|hook, scene, _| match (hook, scene.draft.message().method()) {
        (Hook::Other, Some(Method::Message)) => {
            scene.draft.set_user(Name::RequestUri, "+1").unwrap();
            scene.draft.set_display(Name::From, "Boss").unwrap();
            to("two")
        }
        (Hook::Other, _) => {
            Verdict::Go(Decision::Reject { status: 405, reason: "Not Here".into() })
        }
        (Hook::Request, _) => panic!("that is for calls"),
        (_, _) => GO,
    });
    let text = invite_text(&mut w, "").replace("INVITE", "MESSAGE");
    w.says(Who::A, &text);
    let message = w.expect(Who::C, "MESSAGE sip:+1@");
    assert_eq!(message.from().unwrap().display_raw, "\"Boss\"");
    w.answer(Who::C, &message, 200, "c", "");
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.from().unwrap().display_raw, "\"Alice\"", "as the sender wrote it");
    let text = invite_text(&mut w, "Event: presence\n").replace("INVITE", "PUBLISH");
    w.says(Who::A, &text);
    let refused = w.expect(Who::A, "405");
    assert!(refused.as_bytes().starts_with(b"SIP/2.0 405 Not Here"));
    w.assert_clean();
}
