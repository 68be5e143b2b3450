//! Answers challenges of a trunk with its credentials (RFC 3261 §22). They are used only for the
//! realm that they belong to and only towards the trunk's own addresses. Each request is repeated
//! once, or a few times if only the nonce was stale.
//!
//! By its Contact and Record-Route, a peer chooses where in-dialog requests go. A stranger at that
//! address could send a challenge with the trunk's realm and a nonce of its own choice, so it gets
//! no answer.

use rand::Rng;

use super::wire;
use crate::b2bua::call::{Call, Exchange, Leg, Phase};
use crate::b2bua::env::{Cx, Purpose, Sent};
use crate::contract::Destination;
use crate::digest::{Account, Answerer, Challenge};
use crate::ids::{Branch, ShardHint};
use crate::media::Side;
use crate::routing::Trunk;
use crate::sip::{Builder, CSeq, HeaderName, List, Message, Method};
use bytes::Bytes;

/// The credentials for a challenge, and the header that they go into.
pub(crate) struct ChallengeAnswer {
    pub(crate) header: HeaderName,
    pub(crate) answerer: Answerer,
}

/// The maximum number of times that a request is repeated after challenges. Without a limit, a peer
/// that calls every nonce stale would get requests for ever.
pub(crate) const CHALLENGES_MAX: u8 = 3;

/// Finds the credentials for a challenge. `None` if there are none, or if they were refused before.
/// `tried` counts the challenges of this request that were answered.
pub(crate) fn answer_for(trunk: &Trunk, challenge: &Message, tried: u8) -> Option<ChallengeAnswer> {
    if trunk.config.users {
        // Its targets are phones, and phones do not get credentials from us.
        return None;
    }
    let proxy = challenge.status() == Some(407);
    let (name, header) = if proxy {
        (HeaderName::ProxyAuthenticate, HeaderName::ProxyAuthorization)
    } else {
        (HeaderName::WwwAuthenticate, HeaderName::Authorization)
    };
    let answerer = trunk.config.credentials.iter().find_map(|credential| {
        let account = Account {
            username: credential.username.to_string(),
            realm: Some(credential.realm.to_string()),
            password: credential.password.expose().to_owned(),
        };
        Answerer::choose(challenge.lines(name), &account).ok()
    })?;
    let again = tried == 0 || (tried < CHALLENGES_MAX && answerer.is_stale());
    again.then_some(ChallengeAnswer { header, answerer })
}

/// The reason why a trunk's challenge was not answered, as a phrase for operators.
pub(crate) fn why_unanswered(trunk: &Trunk, challenge: &Message) -> String {
    let names = [HeaderName::WwwAuthenticate, HeaderName::ProxyAuthenticate];
    let values = names.into_iter().flat_map(|name| challenge.lines(name));
    let mut realms: Vec<&str> =
        values.filter_map(|value| Challenge::parse(value).ok()).map(|c| c.realm).collect();
    realms.dedup();
    let own: Vec<&str> = trunk.config.credentials.iter().map(|c| &*c.realm).collect();
    let wanted = readable(&realms.join(", "));
    if realms.is_empty() {
        "the peer wants a password in a way that is not supported".to_owned()
    } else if realms.iter().any(|realm| own.contains(realm)) {
        format!("the peer refuses the user name or password for the realm \"{wanted}\"")
    } else if own.is_empty() {
        format!(
            "the peer wants a password for the realm \"{wanted}\": set `credentials` of the trunk"
        )
    } else {
        let own = own.join(", ");
        format!(
            "the peer wants a password for the realm \"{wanted}\", and the `credentials` of the trunk \
             are for \"{own}\""
        )
    }
}

/// Text of a peer without control characters, in a length that fits into a line.
fn readable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(100).collect()
}

/// Whether a request on this leg reaches the trunk itself. This is an address that is configured,
/// that the trunk's name resolved to, or that the leg's first request went to or came from.
pub(crate) fn reaches_trunk(cx: &Cx<'_>, leg: &Leg) -> bool {
    let ip = match wire::destination(&leg.hop) {
        Destination::Flow(flow) => flow.remote.ip(),
        Destination::Target { target, .. } => target.addr.ip(),
    };
    leg.origin == Some(ip) || cx.env.routing.is_address_of(&leg.trunk, ip)
}

pub(crate) fn cnonce(cx: &mut Cx<'_>) -> String {
    format!("{:016x}", cx.ids().rng().next_u64())
}

/// Repeats a request outside dialogs with credentials for its challenge. `None` if there are none,
/// or if they were refused before.
pub(crate) fn answered(
    cx: &mut Cx<'_>,
    hint: ShardHint,
    trunk: &Trunk,
    challenge: &Message,
    request: &Message,
    tried: u8,
) -> Option<(Bytes, Branch)> {
    let cnonce = cnonce(cx);
    let mut answer = answer_for(trunk, challenge, tried)?;
    let method = request.method()?.as_str();
    let uri = request.request_uri_str();
    let value = answer.answerer.authorize(method, uri, request.body(), &cnonce);
    let seq = request.cseq().ok()?.number + 1;
    let branch = cx.ids().branch(hint);
    Some((again(request, &branch, seq, answer.header, &value), branch))
}

impl Call {
    /// A request inside the call was challenged. Returns the exchange when we cannot answer.
    pub(crate) fn authorize_exchange(
        &mut self,
        cx: &mut Cx<'_>,
        mut exchange: Box<Exchange>,
        message: &Message,
    ) -> Option<Box<Exchange>> {
        let cnonce = cnonce(cx);
        let branch = cx.ids().branch(self.hint);
        let to = exchange.to;
        let fork = exchange.fork;
        let Some(sent) = exchange.sent.take() else { return Some(exchange) };
        let Ok(request) = crate::sip::parse(sent, &cx.env.config.limits) else {
            return Some(exchange);
        };
        let key = self.key;
        if !self.leg_at(to, fork).is_some_and(|leg| reaches_trunk(cx, leg)) {
            cx.env.stats.credentials_withheld += 1;
            return Some(exchange);
        }
        let Some(leg) = self.leg_at_mut(to, fork) else { return Some(exchange) };
        let tried = exchange.challenges;
        let Some(mut answer) = answer_for(&leg.trunk, message, tried) else {
            return Some(exchange);
        };
        let seq = leg.dialog.next_seq();
        let dest = wire::destination(&leg.hop);
        let method = exchange.method.clone();
        let uri = request.request_uri_str();
        let value = answer.answerer.authorize(method.as_str(), uri, request.body(), &cnonce);
        let data = again(&request, &branch, seq, answer.header, &value);
        exchange.sent = Some(data.clone());
        let purpose = Purpose::Exchange { call: key, number: exchange.number };
        let sent = Sent { method, branch, dest, data, purpose, timeout: None };
        let Some(client) = cx.send(self.recipient(to), sent) else { return Some(exchange) };
        exchange.client = Some(client);
        exchange.client_seq = seq;
        exchange.challenges += 1;
        self.exchanges.push(exchange);
        None
    }

    /// Whether requests on a leg are kept, because the peer may challenge them.
    pub(crate) fn may_be_challenged(&self, side: Side, fork: u8) -> bool {
        self.leg_at(side, fork).is_some_and(|l| !l.trunk.config.credentials.is_empty())
            && !matches!(self.phase, Phase::Setup(_) if side == Side::A)
    }
}

/// Rebuilds our request with a new branch, the next CSeq and credentials.
fn again(request: &Message, branch: &Branch, seq: u32, name: HeaderName, value: &str) -> Bytes {
    let method = request.method().cloned().unwrap_or(Method::Bye);
    let mut out = Builder::request(&method, request.request_uri_str());
    let token = branch.token();
    for header in request.headers() {
        match header.id {
            HeaderName::Via => {
                let first = List::new(header.value).next().unwrap_or("");
                let (sent_by, _) = first.split_once(';').unwrap_or((first, ""));
                out.header(HeaderName::Via, (sent_by, ";branch=", &*token, ";rport"));
            }
            HeaderName::CSeq => {
                out.header(HeaderName::CSeq, CSeq { number: seq, method: method.as_str() });
            }
            HeaderName::ContentLength | HeaderName::ContentType => {}
            HeaderName::Authorization | HeaderName::ProxyAuthorization => {}
            _ => {
                out.line(header);
            }
        }
    }
    out.header(name, value);
    match request.header(HeaderName::ContentType) {
        Some(kind) if !request.body().is_empty() => out.finish_with(kind, request.body()),
        Some(_) | None => out.finish(),
    }
}
