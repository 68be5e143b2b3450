//! A hoster with ring groups, queues and park slots, and their real dispatcher, for tests. Its peers
//! answer everything but the INVITE of a new call by themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use sbc_queue_types::{Address, Queue, QueueOutcome, QueuePlan, RingGroup};
use sbc_queues::{AgentState, Dispatcher, Input as QueueInput, Output};

use super::basic::{SDP_A, SDP_B, sdp};
use super::hoster::*;
use super::switchboard::Lines;
use super::world::*;
use crate::call_id::CallId;
use crate::contract::{
    CallState, CallSummary, Cdr, Command, ComponentCommand, GroupChange, HandOverRound, Input,
    MediaReport, ShardCore,
};
use crate::media::{Digit, Play, Side};
use crate::sip::{HeaderName, Message, Method};

pub(super) struct Centre {
    pub(super) h: Hoster,
    dispatcher: Dispatcher,
    rows: sbc_table::Memory,
    pub(super) lines: Lines,
}

/// The groups, queues and slots of `a.example`, by their names.
#[derive(Default)]
pub(super) struct Services {
    pub(super) groups: Vec<(&'static str, RingGroup)>,
    pub(super) queues: Vec<(&'static str, Queue)>,
    pub(super) pickup_groups: Vec<Vec<Address>>,
    /// The group of the SBC's addresses, if they float.
    pub(super) address_group: u32,
}

pub(super) fn address(name: &str) -> Address {
    format!("{name}@a.example").into()
}

pub(super) fn addresses(names: &[&str]) -> Vec<Address> {
    names.iter().map(|name| address(name)).collect()
}

impl Centre {
    /// Each service also has the number +4930111NAME.
    pub(super) fn begin(services: Services) -> Centre {
        Centre::begin_with(hoster(), services)
    }

    pub(super) fn begin_with(
        settings: Settings,
        Services { groups, queues, pickup_groups, address_group }: Services,
    ) -> Centre {
        let mut settings = Settings { presence: Some(Arc::default()), ..with_pickup(settings) };
        settings.groups = [address_group; 2];
        let registrar = settings.registrar.as_mut().unwrap();
        let codes = &mut Arc::make_mut(&mut registrar.policy).codes;
        (codes.agent_login, codes.agent_pause) = (Some("45".into()), Some("46".into()));
        let users = Arc::make_mut(&mut registrar.users);
        for name in groups.iter().map(|it| it.0).chain(queues.iter().map(|it| it.0)) {
            let number = format!("+4930111{name}");
            assert!(users.insert_service(&address(name), &address(name), Some((*number).into())));
            assert!(users.alias(&address(&number), &address(name)));
        }
        let plan = Arc::new(QueuePlan::new(by_address(groups), by_address(queues), &pickup_groups));
        registrar.queues = Arc::clone(&plan);
        let mut centre = Centre {
            lines: Lines::new(settings.seed),
            h: Hoster::begin(settings),
            dispatcher: Dispatcher::new(1),
            rows: Default::default(),
        };
        centre.h.w.for_queues.push(QueueInput::Configure(plan));
        centre.settle();
        centre
    }

    pub(super) fn now_ms(&self) -> u64 {
        1_000_000 + u64::try_from((self.h.w.now - self.h.w.t0).as_millis()).unwrap()
    }

    /// Lets the shard, the dispatcher and the peers act until none has anything to do.
    pub(super) fn settle(&mut self) {
        for _ in 0..100 {
            pass_on(&mut self.h.w);
            let inputs = std::mem::take(&mut self.h.w.for_queues);
            self.dispatcher.handle(self.now_ms(), inputs);
            while let Some(output) = self.dispatcher.poll() {
                self.carry_out(output);
            }
            let has_acted = self.lines.turn(&mut self.h.w) | self.react();
            if !has_acted && self.h.w.for_queues.is_empty() && self.h.w.shards.is_empty() {
                return;
            }
        }
        panic!("it never comes to rest\n{}", self.h.w.ladder);
    }

    fn carry_out(&mut self, output: Output) {
        let w = &mut self.h.w;
        match output {
            Output::Write(write) => {
                self.rows.write(0, write);
                w.for_queues.push(QueueInput::Rows(self.rows.updates(0)));
            }
            Output::Command(call, order) => {
                w.order(ComponentCommand::Queue(CallId(call.0), order));
            }
            Output::Sign(sign) => w.order(ComponentCommand::Sign(sign)),
            Output::Event(_) => {}
        }
    }

    /// Returns whether a peer has got anything.
    fn react(&mut self) -> bool {
        let w = &mut self.h.w;
        let all = [Who::A, Who::B, Who::C].map(|who| (who, w.all(who)));
        for (who, message) in all.iter().flat_map(|(who, all)| all.iter().map(|it| (*who, it))) {
            match (message.status(), message.cseq().unwrap().method) {
                (Some(200), "INVITE") => in_dialog(w, who, message, "ACK", ""),
                (Some(_), _) | (None, "ACK") => {}
                (None, "INVITE") if message.to_tag().is_none() => {}
                (None, "INVITE") => {
                    w.answer(
                        who,
                        message,
                        200,
                        "",
                        &sdp(if who == Who::A { SDP_A } else { SDP_B }),
                    );
                }
                (None, method) => {
                    w.answer(who, message, 200, "phone", "");
                    if method == "CANCEL" {
                        let is_its = |it: &Message| it.call_id() == message.call_id();
                        let invite = received(w, who).into_iter().find(is_its).unwrap();
                        w.answer(who, &invite, 487, "phone", "");
                    }
                }
            }
        }
        all.iter().any(|(_, messages)| !messages.is_empty())
    }

    pub(super) fn wait_s(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.h.w.ms(250);
            self.settle();
        }
    }

    /// Address group 1 sets out for another node, and comes back.
    pub(super) fn moves(&mut self) {
        let w = &mut self.h.w;
        assert_eq!(w.core.hand_over(w.now, &mut w.anchor, &[1], HandOverRound::Last), 0);
        w.ms(1);
        w.input(Input::Command(Command::Group { group: 1, change: GroupChange::Held }));
        self.settle();
        // The node's next sweep finds that no other node has the calls that have ended.
        self.h.w.for_queues.push(QueueInput::Vanished(self.dispatcher.suspects(|_| true)));
        self.settle();
    }

    /// The carrier calls a service. Returns the Call-ID.
    pub(super) fn caller(&mut self, name: &str) -> String {
        self.h.w.ms(5);
        let call_id = self.h.carrier_dials(&format!("sip:+4930111{name}@10.0.0.9"), "");
        self.settle();
        call_id
    }

    pub(super) fn dials(&mut self, phone: Phone, user: &str) -> Option<u16> {
        let domain = phone.0.split_once('@').unwrap().1;
        phone.sends(&mut self.h.w, "INVITE", &format!("sip:{user}@{domain}"), &sdp(SDP_B));
        self.settle();
        let responses = received(&self.h.w, phone.who()).into_iter();
        responses
            .filter(|it| it.cseq().unwrap().method == "INVITE")
            .filter_map(|it| it.status())
            .next_back()
    }

    /// The INVITEs of the calls that a phone has got.
    fn invites(&self, phone: Phone) -> Vec<Message> {
        let name = phone.0.replace('@', ".");
        let mut all = received(&self.h.w, phone.who());
        all.retain(|it| it.is_request() && it.method() == Some(&Method::Invite));
        all.retain(|it| it.to_tag().is_none() && it.request_uri_str().contains(&name));
        all.dedup_by(|one, other| one.call_id() == other.call_id());
        all
    }

    pub(super) fn offers(&self, phone: Phone) -> usize {
        self.invites(phone).len()
    }

    #[track_caller]
    pub(super) fn invite(&self, phone: Phone) -> Message {
        let last = self.invites(phone).pop();
        last.unwrap_or_else(|| panic!("{phone:?} is not called\n{}", self.h.w.ladder))
    }

    /// A phone responds to its last INVITE. Returns that.
    pub(super) fn responds(&mut self, phone: Phone, status: u16) -> Message {
        let invite = self.invite(phone);
        let rest = if status == 200 { sdp(SDP_B) } else { String::new() };
        self.h.w.answer(phone.who(), &invite, status, "phone", &rest);
        self.settle();
        invite
    }

    /// A phone answers, and is connected with this caller.
    #[track_caller]
    pub(super) fn takes(&mut self, phone: Phone, caller: &str) -> Message {
        let invite = self.responds(phone, 200);
        assert_eq!(self.partner(caller).as_deref(), invite.call_id().ok(), "{}", self.h.w.ladder);
        invite
    }

    pub(super) fn hangs_up(&mut self, caller: &str) {
        self.sends_bye(caller);
        self.settle();
    }

    pub(super) fn sends_bye(&mut self, caller: &str) {
        let is_ok = |it: &Message| it.call_id() == Ok(caller) && it.status() == Some(200);
        let ok = received(&self.h.w, Who::A).into_iter().find(is_ok).unwrap();
        in_dialog(&mut self.h.w, Who::A, &ok, "BYE", "");
    }

    fn call(&self, caller: &str) -> Option<CallSummary> {
        let mut calls = self.h.w.core.calls();
        calls.find(|call| call.a.leg.call_id == caller && call.state == CallState::Up)
    }

    /// The Call-ID of the party that a caller talks to; `None` while it waits.
    pub(super) fn partner(&self, caller: &str) -> Option<String> {
        let b = self.call(caller)?.b?.leg;
        (&*b.trunk != "(queues)").then_some(b.call_id)
    }

    fn play(&self, caller: &str) -> Option<Play> {
        let port = self.h.w.anchor.port((self.call(caller)?.media?, 0, Side::A))?;
        port.processing.play.clone()
    }

    #[track_caller]
    pub(super) fn assert_hears(&self, caller: &str, sound: Option<&str>) {
        let heard = self.play(caller).map(|play| play.sound);
        assert_eq!(heard.as_deref(), sound, "{}", self.h.w.ladder);
    }

    pub(super) fn sound_ends(&mut self, caller: &str) {
        let session = self.call(caller).unwrap().media.unwrap();
        let began_ms = self.play(caller).unwrap().began_ms;
        let report = MediaReport::Played { side: Side::A, began_ms };
        self.h.w.input(Input::MediaReport { session, report });
        self.settle();
    }

    pub(super) fn presses(&mut self, caller: &str, key: char) {
        let session = self.call(caller).unwrap().media.unwrap();
        let port = self.h.w.anchor.port((session, 0, Side::A)).unwrap();
        assert_eq!(port.processing.dtmf_use, media_types::DtmfUse::Report);
        let report = MediaReport::Digit { side: Side::A, digit: Digit::new(key, 120).unwrap() };
        self.h.w.input(Input::MediaReport { session, report });
        self.wait_s(1);
    }

    /// The messages with this method or status that have gone to a dialog.
    pub(super) fn got(&self, who: Who, call_id: &str, what: &str) -> Vec<Message> {
        let is_wanted = |it: &Message| match it.status() {
            Some(status) => status.to_string() == what,
            None => it.cseq().unwrap().method == what,
        };
        let all = received(&self.h.w, who).into_iter();
        all.filter(|it| it.call_id() == Ok(call_id) && is_wanted(it)).collect()
    }

    pub(super) fn watches(&mut self, phone: Phone, name: &str) {
        let uri = format!("sip:{}", address(name));
        phone.sends(&mut self.h.w, "SUBSCRIBE", &uri, "Event: dialog\n");
        self.settle();
    }

    /// Whether the last NOTIFY of BLF has a dialog in this state.
    pub(super) fn shows(&mut self, state: &str) -> bool {
        self.wait_s(2);
        let is_blf =
            |it: &Message| it.header(HeaderName::Event) == Some("dialog") && it.is_request();
        let notify = received(&self.h.w, Who::B).into_iter().rfind(is_blf);
        let notify = notify.unwrap_or_else(|| panic!("no NOTIFY\n{}", self.h.w.ladder));
        String::from_utf8_lossy(notify.body()).contains(&format!(">{state}</state>"))
    }

    /// The stages of the callers in all queues.
    pub(super) fn stages(&self) -> Vec<&'static str> {
        let callers = self.dispatcher.queues(self.now_ms()).into_iter().flat_map(|it| it.callers);
        callers.map(|caller| caller.stage.as_str()).collect()
    }

    pub(super) fn state(&self, agent: Phone) -> AgentState {
        self.dispatcher.agent(self.now_ms(), &agent.0.into()).state
    }

    /// The outcome, the agent and the whole seconds of waiting in the CDR of a caller.
    #[track_caller]
    pub(super) fn visit(&self, caller: &str) -> (QueueOutcome, Option<Address>, u64) {
        let own = self.h.w.cdrs.iter().filter(|cdr| cdr.a.call_id == caller);
        let mut visits =
            own.filter_map(Cdr::queue).filter(|it| it.0.outcome != QueueOutcome::Offer);
        let (visit, wait_ms) = visits.next().unwrap_or_else(|| panic!("{:#?}", self.h.w.cdrs));
        (visit.outcome, visit.agent, wait_ms / 1_000)
    }

    #[track_caller]
    pub(super) fn assert_empty(&mut self) {
        self.wait_s(40);
        let w = &self.h.w;
        assert!(w.core.calls().next().is_none() && w.anchor.sessions.is_empty(), "{}", w.ladder);
        assert!(self.dispatcher.is_idle(), "{:#?}", self.dispatcher);
        assert!(self.lines.board.is_idle(), "{:#?}", self.lines.board);
    }
}

fn by_address<T>(all: Vec<(&str, T)>) -> BTreeMap<Address, T> {
    all.into_iter().map(|(name, it)| (address(name), it)).collect()
}
