//! A hoster with a bot, on which one cell of the matrix is played. The owner is of `a.example`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_queue_types::{Queue, QueuePlan, RingGroup, RingOrder};

use super::super::basic::{SDP_A, SDP_B, b_request, sdp};
use super::super::centre::{Centre, Services, address};
use super::super::hoster::*;
use super::super::screening;
use super::super::scripts::{Verdict, script};
use super::super::world::*;
use super::{Rule, Scenario, row};
use crate::consult::{Decision, Destination, Reply, ServiceQuery};
use crate::contract::{
    AdoptMode, CallState, CallSummary, Cdr, EndCause, EndedBy, Input, LegSummary, ShardCore,
};
use crate::guard::{FraudProfile, Guard, GuardConfig, OverLimit, Threshold};
use crate::media::{AudioCodec, Latch, Side};
use crate::net::{Flow, INTERNAL, InterfaceId};
use crate::registrar::Users;
use crate::routing::{
    CallLimits, Caller, CallerLimit, CallsBy, Claims, Permit, RouteConfig, RouteMatch, RouteTarget,
    ScreenAction, ScreenConditions, SessionTimerPolicy, Transfers, TrunkConfig,
};
use crate::rules::{Name, Part};
use crate::script::{Hook, Source};
use crate::sip::{HeaderName, Message, Method};
use crate::user_id::UserId;

pub(super) const NUMBER: &str = "+4989777";
/// A number at the carrier that no rule is about.
pub(super) const OTHER_NUMBER: &str = "+4989111";
pub(super) const EMERGENCY: &str = "112";
pub(super) const SLOT: &str = "701";
/// The number of the carrier's callers.
const CALLER: &str = "+4989555";
pub(super) const BOT: &str = "800";
/// The script sends a call that fails with this status to the target.
pub(super) const REROUTED: u16 = 485;

const GATEWAY_INTERFACE: InterfaceId = InterfaceId(2);
const RING: Duration = Duration::from_secs(4);
const DURATION: Duration = Duration::from_secs(6);
/// The rules that an emergency call meets together.
const OBSTACLES: [Rule; 4] = [Rule::UserLimit, Rule::Fraud, Rule::Credit, Rule::Screening];
/// RFC 4028 §5 allows no shorter one.
const SESSION: Duration = Duration::from_secs(90);
const TRUNK_CALLS_MAX: u32 = 2;

/// The party that must be the owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Party {
    User,
    /// The ring group or the queue 600.
    Service,
    Carrier,
    /// The trunk of the bot and of the gateway to SMS.
    Gateway,
}

impl Party {
    fn user(self) -> Option<&'static str> {
        match self {
            Party::User => Some(A100.0),
            Party::Service => Some("600@a.example"),
            Party::Carrier | Party::Gateway => None,
        }
    }

    /// The user that rules for users name. A trunk must pass them.
    fn subject(self) -> &'static str {
        self.user().unwrap_or(A100.0)
    }

    fn account(self) -> &'static str {
        match self {
            Party::User | Party::Service => self.subject(),
            Party::Carrier => "pbx",
            Party::Gateway => "two",
        }
    }

    /// The number that it presents.
    fn number(self) -> &'static str {
        match self {
            Party::User => "+4930111100",
            Party::Service => "+4930111600",
            Party::Carrier => CALLER,
            Party::Gateway => BOT,
        }
    }
}

pub(super) struct Stage {
    pub(super) c: Centre,
    way: Scenario,
    pub(super) rule: Option<Rule>,
    owner: Party,
    /// The target, with its domain if that is not the owner's.
    pub(super) to: &'static str,
    /// The calls that fill a limit.
    permits: Vec<Permit>,
    /// The number of requests that the bot has sent.
    requests: u32,
}

impl Stage {
    pub(super) fn played(way: Scenario, rule: Option<Rule>) -> Stage {
        let mut stage = Stage::new(way, rule);
        (row(way).play)(&mut stage);
        stage.settle();
        stage
    }

    pub(super) fn new(way: Scenario, rule: Option<Rule>) -> Stage {
        let to = match (way, rule) {
            (Scenario::Park, Some(Rule::Emergency | Rule::LockedEmergency)) => EMERGENCY,
            (Scenario::Park | Scenario::Retrieval, Some(Rule::Isolation)) => "701@a.example",
            (Scenario::Park | Scenario::Retrieval, _) => SLOT,
            (Scenario::HeldCall, Some(Rule::Isolation)) => A100.0,
            (Scenario::HeldCall, _) => "100",
            (_, Some(Rule::Isolation)) => B101.0,
            (Scenario::Pickup, _) | (_, Some(Rule::OwnExtension)) => "101",
            (_, Some(Rule::Emergency | Rule::LockedEmergency)) => EMERGENCY,
            (_, _) => NUMBER,
        };
        Stage::with(way, rule, to)
    }

    pub(super) fn with(way: Scenario, rule: Option<Rule>, to: &'static str) -> Stage {
        Stage::on_node(1, way, rule, to)
    }

    fn on_node(seed: u8, way: Scenario, rule: Option<Rule>, to: &'static str) -> Stage {
        Stage::begin(Settings { seed, ..settings(way, to, rule) }, way, rule, to)
    }

    pub(super) fn begin(
        mut settings: Settings,
        way: Scenario,
        rule: Option<Rule>,
        to: &'static str,
    ) -> Stage {
        let owner = row(way).owner;
        if let Some(rule) = rule {
            configure(&mut settings, rule, owner, to);
        }
        let c = Centre::begin_with(settings, services(way, to));
        Stage { c, way, rule, owner, to, permits: Vec::new(), requests: 0 }
    }

    pub(super) fn ladder(&self) -> &str {
        &self.c.h.w.ladder
    }

    pub(super) fn uri(&self) -> String {
        let to = self.to;
        if to.contains('@') { format!("sip:{to}") } else { format!("sip:{to}@10.0.0.9") }
    }

    /// The phone that parks or retrieves a call. Only `a.example` has such a call, so the other tenant tries it.
    pub(super) fn phone_at_slot(&self) -> Phone {
        if self.rule == Some(Rule::Isolation) { B100 } else { A100 }
    }

    /// Puts the part of the rule in force that would hinder the calls before the owner's act.
    pub(super) fn arm(&mut self) {
        match self.rule {
            Some(Rule::Emergency) => OBSTACLES.into_iter().for_each(|rule| self.arm_rule(rule)),
            Some(Rule::LockedEmergency) => self.arm_rule(Rule::Lock),
            Some(rule) => self.arm_rule(rule),
            None => {}
        }
    }

    fn arm_rule(&mut self, rule: Rule) {
        let (w, subject) = (&self.c.h.w, self.owner.subject());
        let routing = &w.core.env.routing;
        let fill =
            |caller| routing.admit_call(w.now, &caller, true, &mut Claims::default()).unwrap();
        match rule {
            Rule::UserLimit | Rule::EachUserLimit | Rule::TenantLimit => {
                self.permits.push(fill(Caller { user: Some(subject), ..Caller::default() }));
            }
            Rule::NumberLimit => {
                self.permits.push(fill(Caller { number: self.to, ..Caller::default() }))
            }
            Rule::TrunkLimit => {
                let trunk = routing.table().trunk_by_name("pbx").map(|trunk| &**trunk);
                self.permits.extend(
                    (0..TRUNK_CALLS_MAX).map(|_| fill(Caller { trunk, ..Caller::default() })),
                );
            }
            Rule::Fraud => {
                let guard = w.config.guard.as_ref().unwrap();
                assert!(
                    guard.call_started(w.now, 1_000_000, self.owner.account(), self.to).is_none()
                );
            }
            Rule::Screening => {
                let (rule, _) = routing.table().screening().counts().next().unwrap();
                rule.when
                    .list
                    .as_ref()
                    .unwrap()
                    .replace(screening::numbers(&[self.owner.number()]));
            }
            Rule::Lock | Rule::Removal => self.shut_out(subject, rule == Rule::Removal),
            _ => {}
        }
    }

    /// Locks or removes a user by a reload.
    pub(super) fn shut_out(&mut self, subject: &str, is_removed: bool) {
        let h = &mut self.c.h;
        let mut users = Users::default();
        for (key, user) in
            h.registrar.users.iter().filter(|(key, _)| !is_removed || *key != subject)
        {
            let mut user = user.clone();
            user.md5.take_if(|_| key == subject);
            users.insert(key, user);
        }
        for (alias, aor) in
            h.registrar.users.aliases().filter(|(_, aor)| !is_removed || *aor != subject)
        {
            users.alias(alias, aor);
        }
        h.registrar.users = Arc::new(users);
        h.plan(if is_removed { QueuePlan::default() } else { (*h.registrar.queues).clone() });
    }

    /// Lets all peers and services answer.
    pub(super) fn settle(&mut self) {
        self.c.settle();
        while let Some((id, query)) = self.c.h.w.service_queries.pop_front() {
            let reply = match query {
                ServiceQuery::Control { .. } => Reply::Controlled(refusal()),
                ServiceQuery::Credit(charge) => {
                    let is_owner =
                        charge.payer.user.as_ref().map(|it| it.aor()) == self.owner.user();
                    let is_refused = is_owner && *charge.called == *self.to;
                    Reply::Credited(if is_refused { Err(402) } else { Ok(()) })
                }
                _ => continue,
            };
            self.c.h.w.input(Input::Answered { id, reply });
            self.c.settle();
        }
    }

    pub(super) fn wait_s(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.settle();
            self.c.wait_s(1);
        }
        self.settle();
    }

    pub(super) fn gateway_says(&mut self, text: &str) {
        let flow = Flow { interface: GATEWAY_INTERFACE, local: INTERNAL, ..Who::C.flow() };
        self.c.h.w.input(Input::Here { flow, data: wire_form(text).into() });
    }

    pub(super) fn bot_invite(&self) -> Message {
        let is_for_bot = |it: &Message| is_new(it) && !it.request_uri_str().contains(".example");
        let invite = received(&self.c.h.w, Who::C).into_iter().rfind(is_for_bot);
        invite.unwrap_or_else(|| panic!("the bot is not called\n{}", self.ladder()))
    }

    pub(super) fn bot_answers(&mut self) {
        let invite = self.bot_invite();
        self.gateway_says(&response_text(Who::C, &invite, 200, "bot", &sdp(SDP_B)));
        self.settle();
    }

    /// Sends the REFER that the gateway writes for a target.
    pub(super) fn bot_transfers(&mut self, to: &str) {
        self.bot_requests("REFER", &format!("Refer-To: <{}>\n", bot_target(to)));
    }

    /// Sends a request in the dialog of the last call to the bot.
    pub(super) fn bot_requests(&mut self, method: &str, rest: &str) {
        self.requests += 1;
        let invite = self.bot_invite();
        let request = b_request(&mut self.c.h.w, &invite, "bot", method, self.requests, rest);
        self.gateway_says(&request.replace("192.0.2.1", "192.0.2.2"));
        self.settle();
    }

    /// Sends the INVITE with which the gateway begins a warm transfer of that call.
    pub(super) fn bot_briefs(&mut self, to: &str) {
        let (first, uri, branch) = (self.bot_invite(), bot_target(to), self.c.h.w.branch());
        self.gateway_says(&format!(
            "INVITE {uri} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.2:5060;branch={branch}\nMax-Forwards: 70\n\
             From: <sip:{BOT}@192.0.2.2>;tag=briefing\nTo: <{uri}>\nCall-ID: {branch}\nCSeq: 1 INVITE\n\
             Contact: <sip:bot@192.0.2.2>\nTarget-Dialog: {};local-tag={};remote-tag=bot\n{}",
            first.call_id().unwrap(),
            first.from_tag(),
            sdp(SDP_B)
        ));
        self.settle();
    }

    /// The request for the target that the carrier has got.
    pub(super) fn at_carrier(&self) -> Option<Message> {
        let is_for_target = |it: &Message| {
            (is_new(it) && it.request_uri_str().contains(self.to))
                || it.header(HeaderName::ReferTo).is_some_and(|to| to.contains(self.to))
        };
        received(&self.c.h.w, Who::A).into_iter().rfind(is_for_target)
    }

    pub(super) fn is_reached(&self) -> bool {
        let w = &self.c.h.w;
        match self.way {
            Scenario::Pickup => self.up().is_some(),
            Scenario::AttendedTransfer => self.has_call_with(None, Some(B100.0)),
            Scenario::Park => self.has_call_with(Some(&address(SLOT)), None),
            Scenario::Retrieval => self.has_call_with(Some(self.phone_at_slot().0), None),
            Scenario::HeldCall => {
                w.cdrs.iter().any(|cdr| cdr.ended_by == EndedBy::Sbc(EndCause::Transferred))
            }
            Scenario::FirstCall => A100.got(w).is_some(),
            Scenario::ForwardingCode => !w.settings.is_empty(),
            Scenario::Receipt => A100.got(w).is_some(),
            _ => self.at_carrier().is_some(),
        }
    }

    /// Whether a call is up between these users. `None` stands for the carrier.
    pub(super) fn has_call_with(&self, callee: Option<&str>, caller: Option<&str>) -> bool {
        let is = |leg: &LegSummary, user| leg.user.as_ref().map(UserId::aor) == user;
        self.c.h.w.core.calls().any(|call| {
            call.state == CallState::Up
                && is(&call.a, caller)
                && call.b.is_some_and(|b| is(&b, callee))
        })
    }

    /// Whether the way leads to a call that is there already, or to a slot, and not to the carrier.
    fn stays_inside(&self) -> bool {
        matches!(
            self.way,
            Scenario::Pickup | Scenario::Park | Scenario::Retrieval | Scenario::HeldCall
        )
    }

    fn reaches(&self, phone: Phone) -> bool {
        if self.stays_inside() { self.is_reached() } else { phone.got(&self.c.h.w).is_some() }
    }

    pub(super) fn up(&self) -> Option<CallSummary> {
        // The call to a third party is up beside the call that it watches.
        let up = self.c.h.w.core.calls().filter(|call| call.state == CallState::Up);
        up.min_by_key(|call| call.third_party.is_none())
    }

    pub(super) fn carrier_responds(&mut self, status: u16, rest: &str) -> Option<Message> {
        let invite = self.at_carrier().filter(|it| it.method() == Some(&Method::Invite))?;
        self.c.h.w.answer(Who::A, &invite, status, "target", rest);
        self.wait_s(1);
        Some(invite)
    }

    /// Lets the target answer. Returns its call, which is the only one then.
    pub(super) fn connect(&mut self) -> Option<CallSummary> {
        if !self.stays_inside() && self.way != Scenario::AttendedTransfer {
            self.carrier_responds(200, &sdp(SDP_A))?;
        }
        self.up()
    }

    fn has_ended(&self, call: &CallSummary, cause: EndCause) -> bool {
        let mut cdrs = self.c.h.w.cdrs.iter();
        cdrs.any(|cdr| cdr.call == call.id && cdr.ended_by == EndedBy::Sbc(cause))
    }

    pub(super) fn counted(&self) -> u64 {
        self.c.h.w.core.env.routing.table().caller_status().0[0].calls
    }

    /// Lets the call run out. Returns whether its CDR names the owner and the target.
    fn is_recorded(&mut self, call: &CallSummary) -> bool {
        // The clock of a successor is behind.
        self.wait_s(2 * DURATION.as_secs());
        self.c.h.w.cdrs.iter().filter(|cdr| cdr.call == call.id).any(|cdr| self.names_both(cdr))
    }

    fn names_both(&self, cdr: &Cdr) -> bool {
        // The first call of a click-to-dial shows the target as its caller.
        let has_target = match self.way {
            Scenario::FirstCall => cdr.from.contains(self.to),
            _ => *cdr.billing.number == *self.to,
        };
        cdr.billing.user.as_deref() == self.owner.user() && has_target
    }

    /// Whether a CDR has the party outside, and all that do have it in a field that `spellings_in` of the
    /// history reads.
    fn is_erasable(&self) -> bool {
        let number = if self.stays_inside() { CALLER } else { self.to };
        let is_found = |cdr: &Cdr| {
            let fields = [&*cdr.from, &*cdr.to, &*cdr.dialled, &*cdr.billing.number];
            let agent = cdr.billing.queue.as_ref().and_then(|visit| visit.agent.as_deref());
            let steps = cdr.billing.supervision.iter().flat_map(|it| &it.entries);
            let third_parties = steps.map(|step| &*step.party);
            fields.into_iter().chain(agent).chain(third_parties).any(|field| field.contains(number))
        };
        let mut own = self.c.h.w.cdrs.iter().filter(|cdr| format!("{cdr:?}").contains(number));
        own.next().is_some_and(is_found) && own.all(is_found)
    }

    /// Whether each party gets a refresh, and the call outlasts the interval.
    fn is_refreshed(&mut self, call: &CallSummary) -> bool {
        self.wait_s(1);
        let requests = |stage: &Stage, leg: &LegSummary| {
            let all = [Who::A, Who::B, Who::C].map(|who| {
                ["INVITE", "UPDATE"].map(|method| stage.c.got(who, &leg.leg.call_id, method).len())
            });
            all.as_flattened().iter().sum::<usize>()
        };
        let legs = [&call.a].into_iter().chain(&call.b);
        // The queues and the bot are inside the process, and their trunks have no timer.
        let legs =
            legs.filter(|leg| ![TrunkConfig::WAITING_ROOM, "two"].contains(&&*leg.leg.trunk));
        let before: Vec<_> = legs.map(|leg| (leg, requests(self, leg))).collect();
        for _ in 0..SESSION.as_secs() / 5 {
            self.c.h.w.ms(5_000);
            self.settle();
        }
        self.up().is_some() && before.iter().all(|(leg, count)| requests(self, leg) > *count)
    }

    /// A node that has taken the call over.
    pub(super) fn successor(&self) -> Stage {
        let id = self.up().unwrap().id;
        let record = self.c.h.w.records.iter().rfind(|record| record.id == id);
        let record = Box::new(record.unwrap().clone());
        let mut successor = Stage::on_node(2, self.way, self.rule, self.to);
        successor.c.h.w.input(Input::Adopt { record, mode: AdoptMode::Address });
        successor.settle();
        successor
    }

    /// Whether the rule has held in the situation that was played.
    pub(super) fn shows(&mut self, rule: Rule) -> bool {
        use Rule::*;
        match rule {
            TenantBarring | UserBarring | Script | Application | Lock | Removal | UserLimit
            | EachUserLimit | TenantLimit | NumberLimit | TrunkLimit | Fraud | Credit
            | Screening => !self.is_reached(),
            Emergency | LockedEmergency => self.is_reached(),
            RingTimeout if self.way == Scenario::FirstCall => {
                let invite = self.c.responds(A100, 180);
                self.wait_s(RING.as_secs() + 1);
                !self.c.got(Who::B, invite.call_id().unwrap(), "CANCEL").is_empty()
            }
            Cdr | Erasure if self.way == Scenario::FirstCall => {
                self.c.responds(A100, 486);
                self.c.h.w.cdrs.iter().any(|cdr| self.names_both(cdr)) && self.is_erasable()
            }
            Isolation => !self.reaches(B101),
            OwnExtension => self.reaches(A101),
            RingTimeout => self.carrier_responds(180, "").is_some_and(|invite| {
                self.wait_s(RING.as_secs());
                !self.c.got(Who::A, invite.call_id().unwrap(), "CANCEL").is_empty()
            }),
            MaxDuration => self.connect().is_some_and(|call| {
                self.wait_s(DURATION.as_secs() + 1);
                self.has_ended(&call, EndCause::DurationLimit)
            }),
            MediaTimeout => self.connect().is_some_and(|call| self.ends_in_silence(&call)),
            SessionTimer => self.connect().is_some_and(|call| self.is_refreshed(&call)),
            Count => self.connect().is_some() && self.counted() == 1,
            Takeover => self.connect().is_some_and(|call| {
                let mut successor = self.successor();
                // A parked call counts on no node. The CDR of a call that is picked up stays that of its caller.
                successor.counted() == u64::from(self.way != Scenario::Park)
                    && (row(self.way).passes_as == Scenario::Pickup || successor.is_recorded(&call))
            }),
            Cdr => self.connect().is_some_and(|call| self.is_recorded(&call)),
            Erasure => self.connect().is_some_and(|_| {
                self.wait_s(DURATION.as_secs() + 1);
                self.is_erasable()
            }),
        }
    }

    /// Whether the relay expects media of both parties, and its report of silence ends the call.
    fn ends_in_silence(&mut self, call: &CallSummary) -> bool {
        let session = call.media.unwrap();
        let is_expected = Side::BOTH.into_iter().all(|side| {
            let remote = self.c.h.w.anchor.port((session, 0, side)).and_then(|port| port.remote);
            remote.is_some_and(|it| {
                it.latch == Latch::Internal || (it.rtp.is_some() && it.sends && it.receives)
            })
        });
        self.c.h.w.input(Input::MediaTimeout { session });
        self.wait_s(1);
        is_expected && self.has_ended(call, EndCause::MediaTimeout)
    }
}

fn bot_target(to: &str) -> String {
    if to.contains('@') { format!("sip:{to}") } else { format!("sip:{to}@{}", INTERNAL.ip()) }
}

fn is_new(message: &Message) -> bool {
    message.is_request() && message.to_tag().is_none() && message.method() != Some(&Method::Cancel)
}

fn refusal() -> Decision {
    Decision::Reject { status: 403, reason: "".into() }
}

pub(super) fn settings(way: Scenario, target: &'static str, rule: Option<Rule>) -> Settings {
    let mut settings =
        if way == Scenario::HeldCall { with_shared_lines(hoster()) } else { hoster() };
    settings.pbx.transfers = Transfers::CarryOut;
    settings.one.unsolicited_notify = true;
    if way == Scenario::PassedTransfer {
        settings.one.transfers = Transfers::Pass;
    }
    if way == Scenario::ThirdParty {
        let policy = crate::contract::SupervisionPolicy { ring: RING, ..Default::default() };
        settings.calls.supervision = Some(Arc::new(policy));
    }
    settings.two.interface = GATEWAY_INTERFACE;
    settings.two.enabled = true;
    settings.two.lead_to_bot(Who::C.addr(), AudioCodec::Pcma);
    settings.admission.emergency = vec![EMERGENCY.into()];
    settings.calls.ring_timeout = RING;
    settings.script = Some(operators_script(target, rule == Some(Rule::Script)));
    let own = [
        route(RouteMatch::default(), RouteTarget::Numbers),
        route(prefixes(&[BOT]), to("two")),
        route(prefixes(&["+4989", EMERGENCY]), to("pbx")),
    ];
    settings.routes.splice(0..0, own);
    settings
}

fn operators_script(target: &'static str, bars: bool) -> Arc<dyn Source> {
    script(move |hook, scene, _| {
        let is_target = Name::RequestUri.part(Part::User, &scene.draft) == target;
        Verdict::Go(match hook {
            Hook::Request | Hook::Other if bars && is_target => refusal(),
            Hook::Failure if scene.failure == Some(REROUTED) && !is_target => {
                let to = if [NUMBER, EMERGENCY].contains(&target) { "pbx" } else { "one" }.into();
                let called = Some(target.into());
                Decision::Route(vec![Destination { to, called, ..Destination::default() }])
            }
            _ => Decision::None,
        })
    })
}

fn configure(settings: &mut Settings, rule: Rule, owner: Party, target: &'static str) {
    if rule == Rule::Emergency {
        return OBSTACLES.into_iter().for_each(|rule| configure(settings, rule, owner, target));
    }
    let subject = || vec![owner.subject().into()];
    let mut limit = |by| {
        let limits = CallLimits { max_calls: Some(1), max_cps: None };
        let over = OverLimit::Forbidden;
        settings.admission.callers.push(CallerLimit {
            name: "limit".into(),
            by,
            limits,
            over,
            retry_after_s: 1,
        });
    };
    let number = prefixes(&[target]);
    let barring = |matches| route(matches, RouteTarget::Reject(403));
    match rule {
        Rule::TenantBarring => {
            settings
                .routes
                .insert(0, barring(RouteMatch { tenants: vec!["a.example".into()], ..number }));
        }
        Rule::UserBarring => {
            settings.routes.insert(0, barring(RouteMatch { users: subject(), ..number }))
        }
        Rule::Application => {
            let plain = route(
                number,
                to(if [NUMBER, EMERGENCY].contains(&target) { "pbx" } else { "one" }),
            );
            settings.routes.insert(0, RouteConfig { control: Some("application".into()), ..plain });
        }
        Rule::UserLimit | Rule::Count | Rule::Takeover => limit(CallsBy::User(subject())),
        Rule::EachUserLimit => limit(CallsBy::User(Vec::new())),
        Rule::TenantLimit => limit(CallsBy::Domain(vec!["@a.example".into()])),
        Rule::NumberLimit => limit(CallsBy::Prefix(vec![target.into()])),
        Rule::TrunkLimit => settings.pbx.limits.max_calls = Some(TRUNK_CALLS_MAX),
        Rule::Fraud => {
            let concurrent = Threshold { warning: None, critical: Some(2) };
            let prefixes = vec![target.into()];
            let fraud =
                vec![FraudProfile { block: true, prefixes, concurrent, ..Default::default() }];
            let config = GuardConfig { fraud, ..GuardConfig::default() };
            settings.guard = Some(Arc::new(Guard::new(config, Instant::now())));
        }
        Rule::Credit => {
            settings.one.is_prepaid = true;
            settings.two.is_prepaid = true;
            settings.pbx.is_prepaid = owner == Party::Carrier;
        }
        Rule::Screening => {
            let listed = ScreenConditions { list: Some(Arc::default()), ..Default::default() };
            settings.screening = vec![screening::rule("dno", listed, ScreenAction::Refuse)];
        }
        Rule::SessionTimer => {
            let timer = SessionTimerPolicy { expires: SESSION, ..SessionTimerPolicy::default() };
            (settings.one.session_timer, settings.pbx.session_timer) = (timer, timer);
        }
        Rule::Script
        | Rule::Emergency
        | Rule::LockedEmergency
        | Rule::Erasure
        | Rule::Lock
        | Rule::Removal
        | Rule::Isolation
        | Rule::OwnExtension
        | Rule::RingTimeout
        | Rule::MaxDuration
        | Rule::MediaTimeout
        | Rule::Cdr => {}
    }
    if matches!(rule, Rule::MaxDuration | Rule::Takeover | Rule::Cdr | Rule::Erasure) {
        settings.calls.max_duration = Some(DURATION);
    }
}

/// The group or the queue 600, which calls the target in this way, or the slot.
fn services(way: Scenario, target: &str) -> Services {
    let target = if target.contains('@') { target.into() } else { address(target) };
    let away = address("103");
    let group = |member, fallback| {
        let group =
            RingGroup { members: vec![member], order: RingOrder::All, ring: RING, fallback };
        Services { groups: vec![("600", group)], ..Services::default() }
    };
    let queue = |queue| Services { queues: vec![("600", queue)], ..Services::default() };
    match way {
        Scenario::Member => group(target, None),
        Scenario::GroupFallback => group(away, Some(target)),
        Scenario::Offer => queue(Queue { ring: RING, ..Queue::new("music".into(), vec![target]) }),
        Scenario::Callback => queue(Queue::new("music".into(), vec![A100.0.into()])),
        Scenario::QueueFallback => {
            let wait_max = Duration::from_secs(1);
            queue(Queue {
                wait_max,
                fallback: Some(target),
                ..Queue::new("music".into(), vec![away])
            })
        }
        Scenario::Park | Scenario::Retrieval => {
            Services { queues: vec![(SLOT, Queue::slot("music".into()))], ..Services::default() }
        }
        _ => Services::default(),
    }
}
