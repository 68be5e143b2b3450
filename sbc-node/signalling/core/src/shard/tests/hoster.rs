//! A hoster with two tenants, for tests: the phones of `a.example` are at B, those of `b.example` at C,
//! and A is a trusted carrier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sbc_queue_types::{
    Address, Queue, QueueCommand, QueueOutcome, QueuePlan, RingGroup, RingOrder,
};

use super::basic::{SDP_A, SDP_B, sdp};
use super::users;
use super::world::*;
use crate::contract::{ComponentCommand, Config, Control, Dial, Input, ShardCore};
use crate::digest::{Account, Algorithm, Answerer};
use crate::fixtures;
use crate::media::Side;
use crate::registrar::{User, UserSettings, Users};
use crate::routing::{RouteConfig, RouteMatch, RouteTarget, Transfers, UserMatch};
use crate::sip::{HeaderName, Message};

pub(super) const ANONYMOUS: &str = "\"Anonymous\" <sip:anonymous@anonymous.invalid>";

/// Both tenants have the users 100 to 102, with the numbers +4930111… and +4940222…. User 102 has
/// no caller ID, and 101 has a short alias: 200 and 300. All calls are routed to the phones, except
/// calls from phones to external numbers.
pub(super) fn hoster() -> Settings {
    let mut settings = users::settings(true);
    settings.has_waiting_room = true;
    settings.pbx.trusted = true;
    settings.one.transfers = Transfers::CarryOut;
    settings.one.peers[0].host = "a.example".into();
    settings.two.peers = vec![peer("192.0.2.77")];
    settings.two.enabled = false;
    settings.routes = vec![
        route(prefixes(&["+4930111", "+4940222"]), to("one")),
        route(RouteMatch { trunks: vec!["one".into()], ..prefixes(&["+"]) }, to("pbx")),
        route(RouteMatch::default(), to("one")),
    ];
    let registrar = settings.registrar.as_mut().unwrap();
    let mut policy = (*registrar.policy).clone();
    policy.domains = vec!["a.example".into(), "b.example".into()];
    policy.tenants = true;
    policy.auth.as_mut().unwrap().realm = "a.example".into();
    policy.codes.always = Some("21".into());
    registrar.policy = Arc::new(policy);
    let mut users = Users::default();
    for (domain, prefix, short) in [("a.example", "+4930111", 200), ("b.example", "+4940222", 300)]
    {
        for name in ["100", "101", "102"] {
            let aor = format!("{name}@{domain}");
            let user = User {
                md5: Some(Algorithm::Md5.ha1(name, domain, domain).into()),
                aors: vec![aor.as_str().into()],
                caller_id: (name != "102").then(|| format!("{prefix}{name}").into()),
                ..User::default()
            };
            assert!(users.insert(&aor, user));
            assert!(users.alias(&format!("{prefix}{name}@{domain}"), &aor));
        }
        assert!(users.alias(&format!("{short}@{domain}"), &format!("101@{domain}")));
    }
    registrar.users = Arc::new(users);
    settings
}

/// Adds the pickup codes `*8` and `**`.
pub(super) fn with_pickup(mut settings: Settings) -> Settings {
    let codes = &mut Arc::make_mut(&mut settings.registrar.as_mut().unwrap().policy).codes;
    codes.pickup = Some("*8".into());
    codes.directed_pickup = Some("**".into());
    settings
}

/// Gives user 100 of both tenants a shared line with two keys.
pub(super) fn with_shared_lines(mut settings: Settings) -> Settings {
    let users = &mut settings.registrar.as_mut().unwrap().users;
    let mut shared = Users::default();
    for (name, user) in users.iter() {
        let appearances = if name.starts_with("100@") { 2 } else { 0 };
        assert!(shared.insert(name, User { appearances, ..user.clone() }));
    }
    users.aliases().for_each(|(alias, aor)| assert!(shared.alias(alias, aor)));
    *users = Arc::new(shared);
    settings
}

/// Gives a single shard the messages that it has sent to itself.
pub(super) fn pass_on(w: &mut World) {
    while !w.shards.is_empty() {
        let (_, input) = w.shards.remove(0);
        w.input(input);
    }
}

pub(super) fn route(matches: RouteMatch, target: RouteTarget) -> RouteConfig {
    fixtures::route("route", matches, target)
}

pub(super) fn to(trunk: &str) -> RouteTarget {
    RouteTarget::To(trunk.into())
}

pub(super) fn prefixes(prefixes: &[&str]) -> RouteMatch {
    let ruri = Some(UserMatch::Prefix(prefixes.iter().map(|prefix| (*prefix).into()).collect()));
    RouteMatch { ruri, ..RouteMatch::default() }
}

/// The phone of a user, by its address of record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Phone(pub(super) &'static str);

pub(super) const A100: Phone = Phone("100@a.example");
pub(super) const A101: Phone = Phone("101@a.example");
pub(super) const A102: Phone = Phone("102@a.example");
pub(super) const B100: Phone = Phone("100@b.example");
pub(super) const B101: Phone = Phone("101@b.example");

impl Phone {
    pub(super) fn who(self) -> Who {
        if self.0.ends_with("a.example") { Who::B } else { Who::C }
    }

    /// The address of a name in this phone's domain.
    fn beside(self, name: &str) -> Address {
        format!("{name}@{}", self.0.split_once('@').unwrap().1).into()
    }

    fn contact(self) -> String {
        self.contact_at(self.who())
    }

    fn contact_at(self, who: Who) -> String {
        format!("sip:{}@{}", self.0.replace('@', "."), who.addr())
    }

    /// Sends a request outside dialogs and answers its challenge.
    pub(super) fn sends(self, w: &mut World, method: &str, uri: &str, rest: &str) {
        self.sends_as(w, &format!("<sip:{}>", self.0), method, uri, rest);
    }

    pub(super) fn sends_as(self, w: &mut World, from: &str, method: &str, uri: &str, rest: &str) {
        self.sends_at(w, (self.who(), from), method, uri, rest);
    }

    /// Sends a request from the address of `who`, and answers its challenge. Returns the Call-ID.
    pub(super) fn sends_at(
        self,
        w: &mut World,
        (who, from): (Who, &str),
        method: &str,
        uri: &str,
        rest: &str,
    ) -> String {
        let (name, domain) = self.0.split_once('@').unwrap();
        let to = if method == "REGISTER" { format!("sip:{}", self.0) } else { uri.to_owned() };
        let call_id = w.branch();
        let send = |w: &mut World, seq: u32, credentials: &str| {
            let text = format!(
                "{method} {uri} SIP/2.0\nVia: SIP/2.0/UDP {};branch={};rport\nMax-Forwards: 70\n\
                 From: {from};tag=phone\nTo: <{to}>\nCall-ID: {call_id}\nCSeq: {seq} {method}\n\
                 Contact: <{}>\n{credentials}{rest}",
                who.addr(),
                w.branch(),
                self.contact_at(who)
            );
            w.says(who, &text);
        };
        send(w, 1, "");
        let Some(reply) = received(w, who).pop() else { return call_id };
        let (challenge, header) = match reply.status() {
            Some(401) => (HeaderName::WwwAuthenticate, "Authorization"),
            Some(407) => (HeaderName::ProxyAuthenticate, "Proxy-Authorization"),
            _ => return call_id,
        };
        let account = Account { username: name.into(), realm: None, password: domain.into() };
        let mut answerer = Answerer::choose(reply.values(challenge), &account).unwrap();
        send(w, 2, &format!("{header}: {}\n", answerer.authorize(method, uri, b"", "cn")));
        call_id
    }

    pub(super) fn calls(self, w: &mut World, uri: &str) {
        self.sends(w, "INVITE", uri, &sdp(SDP_A));
    }

    /// The last request outside dialogs that the phone has got.
    pub(super) fn got(self, w: &World) -> Option<Message> {
        let is_new = |m: &Message| m.request_uri_str() == self.contact() && m.to_tag().is_none();
        received(w, self.who()).into_iter().rfind(|m| m.is_request() && is_new(m))
    }

    /// Answers the last INVITE, and returns it.
    pub(super) fn answers(self, w: &mut World) -> Message {
        let invite = self.got(w).unwrap_or_else(|| panic!("{self:?} is not called\n{}", w.ladder));
        let rest = format!("Contact: <{}>\n{}", self.contact(), sdp(SDP_B));
        w.answer(self.who(), &invite, 200, "phone", &rest);
        invite
    }

    /// Sends a REFER in the dialog of an INVITE that the phone has answered.
    pub(super) fn refers(self, w: &mut World, invite: &Message, uri: &str) {
        let text = format!(
            "REFER {} SIP/2.0\nVia: SIP/2.0/UDP {};branch={};rport\nMax-Forwards: 70\n\
             From: {};tag=phone\nTo: {}\nCall-ID: {}\nCSeq: 1 REFER\nContact: <{}>\nRefer-To: <{uri}>\n",
            invite.contact().unwrap().unwrap().uri_str,
            self.who().addr(),
            w.branch(),
            invite.header(HeaderName::To).unwrap(),
            invite.header(HeaderName::From).unwrap(),
            invite.call_id().unwrap(),
            self.contact()
        );
        w.says(self.who(), &text);
    }

    /// The last final response that a phone of this tenant has got.
    pub(super) fn status(self, w: &World) -> Option<u16> {
        last_status(w, self.who())
    }
}

/// A running hoster whose phones are registered.
pub(super) struct Hoster {
    pub(super) w: World,
    pub(super) registrar: crate::contract::RegistrarConfig,
}

/// Every way in which a user makes the SBC call somebody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Dial,
    DialAnonymously,
    Forward,
    ForwardBusy,
    Redirect,
    Transfer,
    TransferByApi,
    ClickToDial,
    /// The user's address is that of a ring group or a queue, with the target in this role.
    Member,
    GroupFallback,
    Agent,
    QueueFallback,
}

impl Cause {
    pub(super) const ALL: [Cause; 12] = [
        Cause::Dial,
        Cause::DialAnonymously,
        Cause::Forward,
        Cause::ForwardBusy,
        Cause::Redirect,
        Cause::Transfer,
        Cause::TransferByApi,
        Cause::ClickToDial,
        Cause::Member,
        Cause::GroupFallback,
        Cause::Agent,
        Cause::QueueFallback,
    ];
}

impl Hoster {
    pub(super) fn begin(settings: Settings) -> Hoster {
        let registrar = settings.registrar.clone().unwrap();
        let mut w = settings.begin();
        w.core.start_script(w.now);
        for phone in [A100, A101, A102, B100, B101] {
            let domain = phone.0.split_once('@').unwrap().1;
            phone.sends(&mut w, "REGISTER", &format!("sip:{domain}"), "");
            assert_eq!(phone.status(&w), Some(200));
        }
        w.seen.clear();
        Hoster { w, registrar }
    }

    pub(super) fn set(&self, phone: Phone, settings: UserSettings) {
        self.registrar.settings.set(phone.0, Some(settings)).unwrap();
    }

    /// The carrier calls the public number of a user.
    pub(super) fn carrier_calls(&mut self, phone: Phone, headers: &str) {
        let prefix = if phone.who() == Who::B { "+4930111" } else { "+4940222" };
        let uri = format!("sip:{prefix}{}@10.0.0.9", phone.0.split_once('@').unwrap().0);
        self.carrier_dials(&uri, headers);
    }

    /// Returns the Call-ID.
    pub(super) fn carrier_dials(&mut self, uri: &str, headers: &str) -> String {
        let branch = self.w.branch();
        let text = format!(
            "INVITE {uri} SIP/2.0\nVia: SIP/2.0/UDP 10.0.0.1:5060;branch={branch}\nMax-Forwards: 70\n\
             From: <sip:+4989555@10.0.0.1>;tag=carrier\nTo: <{uri}>\nCall-ID: {branch}\nCSeq: 1 INVITE\n\
             Contact: <sip:carrier@10.0.0.1>\n{headers}{}",
            sdp(SDP_A)
        );
        self.w.says(Who::A, &text);
        branch
    }

    /// Sets up a call from the carrier to a user. Returns the INVITE that the phone has got.
    pub(super) fn talks(&mut self, phone: Phone) -> Message {
        self.carrier_calls(phone, "");
        let invite = phone.answers(&mut self.w);
        acknowledge(&mut self.w, Who::A);
        invite
    }

    /// The user of `phone` causes a call to a URI. Where the feature takes no URI, it gets the user
    /// part and host.
    pub(super) fn causes(&mut self, phone: Phone, cause: Cause, uri: &str) {
        let target = uri.split([':', ';']).nth(1).unwrap();
        match cause {
            Cause::Dial => phone.calls(&mut self.w, uri),
            Cause::DialAnonymously => {
                let rest = format!("P-Preferred-Identity: <sip:{}>\n{}", phone.0, sdp(SDP_A));
                phone.sends_as(&mut self.w, ANONYMOUS, "INVITE", uri, &rest);
            }
            Cause::Forward => {
                self.set(phone, UserSettings { always: Some(target.into()), ..Default::default() });
                self.carrier_calls(phone, "");
            }
            Cause::ForwardBusy => {
                self.set(phone, UserSettings { busy: Some(target.into()), ..Default::default() });
                self.carrier_calls(phone, "");
                let invite = phone.got(&self.w).unwrap();
                self.w.answer(phone.who(), &invite, 486, "phone", "");
            }
            Cause::Redirect => {
                self.carrier_calls(phone, "");
                let invite = phone.got(&self.w).unwrap();
                self.w.answer(phone.who(), &invite, 302, "phone", &format!("Contact: <{uri}>\n"));
            }
            Cause::Transfer => {
                let invite = self.talks(phone);
                phone.refers(&mut self.w, &invite, uri);
            }
            Cause::TransferByApi => {
                self.talks(phone);
                let call = self.w.core.calls().next().unwrap().id;
                self.w.control(call, &Control::Connect { stays: Side::B, to: uri.into() }).unwrap();
            }
            Cause::ClickToDial => {
                if self.w.dial(&Dial { user: phone.0.into(), to: target.into() }).is_ok() {
                    phone.answers(&mut self.w);
                }
            }
            Cause::Member | Cause::GroupFallback | Cause::Agent | Cause::QueueFallback => {
                let to = if target.contains('@') { target.into() } else { phone.beside(target) };
                self.serves_as(phone, cause, to);
            }
        }
    }

    /// Turns a user into a ring group or a queue, which sends the carrier's call to `to`.
    fn serves_as(&mut self, phone: Phone, cause: Cause, to: Address) {
        let ring = Duration::from_secs(20);
        let (mut groups, mut queues) = (BTreeMap::new(), BTreeMap::new());
        if matches!(cause, Cause::Member | Cause::GroupFallback) {
            // User 102 of `b.example` is offline, and `a.example` has no 103.
            let away = phone.beside(if phone.who() == Who::C { "102" } else { "103" });
            let (member, fallback) =
                if cause == Cause::Member { (to.clone(), None) } else { (away, Some(to.clone())) };
            let group = RingGroup { members: vec![member], order: RingOrder::All, ring, fallback };
            groups.insert(phone.0.into(), group);
        } else {
            queues.insert(phone.0.into(), Queue::new("music".into(), vec![to.clone()]));
        }
        let has_queue = !queues.is_empty();
        self.plan(QueuePlan::new(groups, queues, &[]));
        self.carrier_calls(phone, "");
        pass_on(&mut self.w);
        if has_queue {
            acknowledge(&mut self.w, Who::A);
            let (ring, outcome) = match cause {
                Cause::Agent => (Some(ring), QueueOutcome::Answered),
                _ => (None, QueueOutcome::Timeout),
            };
            let call = self.w.core.calls().next().unwrap().id;
            let order = QueueCommand::Call { serial: 1, to, ring, outcome };
            self.w.order(ComponentCommand::Queue(call, order));
        }
    }

    /// Puts other ring groups, queues and park slots in force.
    pub(super) fn plan(&mut self, plan: QueuePlan) {
        self.registrar.queues = Arc::new(plan);
        let config = Config { registrar: Some(self.registrar.clone()), ..(*self.w.config).clone() };
        self.w.input(Input::Configure(Arc::new(config)));
    }

    /// The last INVITE outside dialogs that the carrier has got.
    pub(super) fn carrier_got(&self) -> Option<Message> {
        received(&self.w, Who::A).into_iter().rfind(|m| m.is_request() && m.to_tag().is_none())
    }
}

/// Acknowledges the last 2xx to an INVITE that a peer has got.
pub(super) fn acknowledge(w: &mut World, who: Who) {
    let ok = received(w, who).into_iter().rfind(|m| m.status() == Some(200)).unwrap();
    in_dialog(w, who, &ok, "ACK", "");
}

/// Sends a request in the dialog that a peer's INVITE has made.
pub(super) fn in_dialog(w: &mut World, who: Who, ok: &Message, method: &str, rest: &str) {
    let seq = ok.cseq().unwrap().number + u32::from(method != "ACK");
    let text = format!(
        "{method} {} SIP/2.0\nVia: SIP/2.0/UDP {};branch={}\nMax-Forwards: 70\nFrom: {}\nTo: {}\n\
         Call-ID: {}\nCSeq: {seq} {method}\n{rest}",
        ok.contact().unwrap().unwrap().uri_str,
        who.addr(),
        w.branch(),
        ok.header(HeaderName::From).unwrap(),
        ok.header(HeaderName::To).unwrap(),
        ok.call_id().unwrap(),
    );
    w.says(who, &text);
}

pub(super) fn received(w: &World, who: Who) -> Vec<Message> {
    let all = w.seen.get(&who).into_iter().flatten();
    all.map(|data| crate::sip::parse(data.clone(), &Default::default()).unwrap()).collect()
}

pub(super) fn last_status(w: &World, who: Who) -> Option<u16> {
    received(w, who).iter().filter_map(Message::status).rfind(|status| *status >= 200)
}
