//! The gateway's side of a SIP dialog with the core. The core is the only peer, so there are no routes
//! and no forks.
//!
//! Our Contact holds the call's first id and the parameters for the bot. The core replicates it with the dialog, and
//! its re-INVITE after a takeover brings them to the next node's gateway.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use sbc_bot_types::{BotSettings, NotCalled, OutgoingCall, Parameters};
use sbc_sip::sip::value::FromValue as _;
use sbc_sip::sip::{self, Builder, HeaderName, Message, Method, NameAddr, Scheme, UriRef};

use super::consultation::WarmTransferId;
use super::invite::{headers, numbers, with_numbers};
use super::{Refusal, Setup};
use crate::sbc::NewCall;

const PARAMETER_BYTES_MAX: usize = 1_024;
const ALLOW: &str = "INVITE, ACK, CANCEL, BYE, NOTIFY, OPTIONS, INFO";
const URI_BYTES_MAX: usize = 256;
/// The CSeq of an outgoing call's INVITE.
const FIRST_SEQ: u32 = 1;
/// RFC 3261 §17.1.1.1: T1, and 64 times that.
const REPEAT_EVERY: Duration = Duration::from_millis(500);
pub(super) const REPEAT_FOR: Duration = Duration::from_secs(32);

/// The party that the second call of a transfer presents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) number: String,
    /// The display name in its form for From, or empty.
    pub(super) name: String,
}

impl Caller {
    /// RFC 3323 §4.1.1.3.
    pub(super) fn anonymous() -> Caller {
        Caller { number: "anonymous".to_owned(), name: "\"Anonymous\"".to_owned() }
    }
}

pub(super) struct Dialog {
    pub(super) parameters: Parameters,
    /// Set for a consultation call. The Contact holds it too.
    pub(super) transfer_id: Option<WarmTransferId>,
    peer: SocketAddr,
    contact: String,
    call_id: String,
    tag: String,
    local: String,
    remote: String,
    /// Empty until an outgoing call has its answer.
    pub(super) remote_tag: String,
    target: String,
    seq: u32,
}

impl Dialog {
    /// `invite` begins the dialog, or continues one of another node.
    pub(super) fn new(invite: &Message, setup: &Setup) -> Result<Dialog, Refusal> {
        const MALFORMED: Refusal = (400, "");
        let Setup { settings, call, seed, .. } = setup;
        let peer = settings.peer;
        let header = |name| invite.header(name).ok_or(MALFORMED);
        let tag = invite.to_tag().map_or_else(|| format!("{seed:x}"), str::to_owned);
        let (parameters, local) = match invite.to_tag() {
            Some(_) => (resumed(invite).ok_or((481, ""))?, header(HeaderName::To)?.to_owned()),
            None => {
                (parameters(invite, settings), format!("{};tag={tag}", header(HeaderName::To)?))
            }
        };
        let transfer_id = invite.to_tag().and_then(|_| transfer_id(invite));
        Ok(Dialog {
            contact: contact(peer, call, &parameters, transfer_id.as_ref()),
            parameters,
            transfer_id,
            peer,
            call_id: header(HeaderName::CallId)?.to_owned(),
            tag,
            local,
            remote: header(HeaderName::From)?.to_owned(),
            remote_tag: invite.from_tag().to_owned(),
            target: invite.contact().ok().flatten().ok_or(MALFORMED)?.uri_str.to_owned(),
            // Begin at the core's CSeq. It jumps at each takeover, so it is above the former gateway's.
            seq: invite.cseq().map_err(|_| MALFORMED)?.number,
        })
    }

    pub(super) fn outgoing(
        new: &NewCall,
        call: &OutgoingCall,
        settings: &BotSettings,
        tag: u64,
    ) -> Result<Dialog, NotCalled> {
        let OutgoingCall { to, caller, .. } = call;
        let (peer, sbc) = (new.path.peer, new.sbc.ip());
        let mut parameters = check_call(call)?;
        add_fitting(&mut parameters, unless_fixed(settings.sip_headers.clone(), settings));
        let target = uri_at(to, &sbc.to_string());
        Ok(Dialog {
            contact: contact(peer, &new.id, &parameters, None),
            parameters,
            transfer_id: None,
            peer,
            call_id: new.call_id.clone(),
            tag: format!("{tag:x}"),
            local: format!("<sip:{}@{}>;tag={tag:x}", sip::escape_user(caller), peer.ip()),
            remote: format!("<{target}>"),
            remote_tag: String::new(),
            target,
            seq: FIRST_SEQ,
        })
    }

    /// Makes an outgoing call the consultation call of a [target](is_target).
    pub(super) fn start_consultation(
        &mut self,
        call: &str,
        to: &str,
        name: &str,
        transfer_id: &WarmTransferId,
    ) {
        if !name.is_empty() {
            self.local = format!("{name} {}", self.local);
        }
        self.target = self.uri_of(to);
        self.remote = format!("<{}>", self.target);
        self.contact = contact(self.peer, call, &self.parameters, Some(transfer_id));
        self.transfer_id = Some(transfer_id.clone());
    }

    /// The name by which the gateway finds this call.
    pub(super) fn address(&self) -> &str {
        if self.remote_tag.is_empty() { &self.call_id } else { &self.remote_tag }
    }

    /// The number at which the bot was called, or from which it has called.
    pub(super) fn own_number(&self) -> Option<String> {
        let uri = NameAddr::from_value(&self.local).ok()?.uri().ok()?;
        Some(uri.user_decoded().into_owned()).filter(|number| !number.is_empty())
    }

    /// The party that the bot talks with; `None` if its URI has no user.
    pub(super) fn other_party(&self) -> Option<Caller> {
        let party = NameAddr::from_value(&self.remote).ok()?;
        let number = party.uri().ok()?.user_decoded().into_owned();
        (!number.is_empty()).then(|| Caller { number, name: party.display_raw.to_owned() })
    }

    /// This dialog as the value of Target-Dialog (RFC 4538 §7).
    pub(super) fn as_target(&self) -> String {
        format!("{};local-tag={};remote-tag={}", self.call_id, self.remote_tag, self.tag)
    }

    /// This dialog as the value of Replaces in a URI (RFC 3891 §6.1). Its parts are hexadecimal digits.
    pub(super) fn as_replaced(&self) -> String {
        format!("{}%3Bto-tag%3D{}%3Bfrom-tag%3D{}", self.call_id, self.remote_tag, self.tag)
    }

    /// The INVITE of an outgoing call, and its CSeq.
    pub(super) fn invite(&self, headers: &Parameters, sdp: &str) -> (Bytes, u32) {
        let (mut out, seq) = self.in_first_transaction(&Method::Invite);
        out.header(HeaderName::Contact, &self.contact).header(HeaderName::Allow, ALLOW);
        for (name, value) in headers {
            out.other(name, value);
        }
        (out.finish_with("application/sdp", sdp.as_bytes()), seq)
    }

    /// Begins that INVITE or its CANCEL, and returns its CSeq.
    pub(super) fn in_first_transaction(&self, method: &Method) -> (Builder, u32) {
        (self.head(method, FIRST_SEQ, FIRST_SEQ, &self.remote), FIRST_SEQ)
    }

    /// Takes the 2xx to that INVITE (RFC 3261 §12.1.2).
    pub(super) fn confirm(&mut self, ok: &Message) {
        ok.header(HeaderName::To).unwrap_or_default().clone_into(&mut self.remote);
        ok.to_tag().unwrap_or_default().clone_into(&mut self.remote_tag);
        if let Ok(Some(contact)) = ok.contact() {
            contact.uri_str.clone_into(&mut self.target);
        }
    }

    /// RFC 3261 §17.1.1.3: only the ACK of a failure belongs to the INVITE's transaction.
    pub(super) fn ack(&self, response: &Message) -> Bytes {
        let branch = if response.status() >= Some(300) { FIRST_SEQ } else { 0 };
        let to = response.header(HeaderName::To).unwrap_or(&self.remote);
        self.head(&Method::Ack, FIRST_SEQ, branch, to).finish()
    }

    pub(super) fn response(&self, request: &Message, status: u16, reason: &str) -> Builder {
        sip::response(request, status, reason, Some(&self.tag), None)
    }

    pub(super) fn ringing(&self, invite: &Message) -> Bytes {
        let mut ringing = self.response(invite, 180, "");
        ringing.header(HeaderName::Contact, &self.contact);
        ringing.finish()
    }

    pub(super) fn answer(&self, invite: &Message, sdp: &str) -> Bytes {
        let mut ok = self.response(invite, 200, "");
        ok.header(HeaderName::Contact, &self.contact);
        ok.header(HeaderName::Allow, ALLOW);
        ok.finish_with("application/sdp", sdp.as_bytes())
    }

    /// Begins our next request, and returns its CSeq.
    pub(super) fn request(&mut self, method: &Method) -> (Builder, u32) {
        self.seq += 1;
        (self.head(method, self.seq, self.seq, &self.remote), self.seq)
    }

    fn head(&self, method: &Method, seq: u32, branch: u32, to: &str) -> Builder {
        let Dialog { peer, tag, .. } = self;
        let mut out = Builder::request(method, &self.target);
        let via = format_args!("SIP/2.0/UDP {peer};branch=z9hG4bK{tag}.{branch}");
        out.header(HeaderName::Via, via);
        out.header(HeaderName::MaxForwards, "70");
        out.header(HeaderName::From, &self.local);
        out.header(HeaderName::To, to);
        out.header(HeaderName::CallId, &self.call_id);
        out.header(HeaderName::CSeq, format_args!("{seq} {}", method.as_str()));
        out
    }

    /// The REFER for a URI, and its CSeq.
    pub(super) fn refer(&mut self, uri: &str, headers: &Parameters) -> (Bytes, u32) {
        let (mut out, seq) = self.request(&Method::Refer);
        out.header(HeaderName::Contact, &self.contact);
        out.header(HeaderName::ReferTo, format_args!("<{uri}>"));
        for (name, value) in headers {
            out.other(name, value);
        }
        (out.finish(), seq)
    }

    /// The URI of a [target](is_target).
    pub(super) fn uri_of(&self, to: &str) -> String {
        uri_at(to, UriRef::parse(&self.target).map_or("invalid", |uri| uri.host()))
    }
}

/// Returns the parameters that the bot gets for a call that it may make.
pub(crate) fn check_call(call: &OutgoingCall) -> Result<Parameters, NotCalled> {
    let OutgoingCall { to, caller, headers, .. } = call;
    if !is_target(to) || !is_number(caller) {
        return Err(NotCalled::Number);
    }
    let context = call.parameters.clone().into_iter().chain(headers.clone()).collect();
    let parameters = with_numbers(context, caller.clone(), to.clone());
    if !is_context(headers) || !fits(&parameters) {
        return Err(NotCalled::Headers);
    }
    Ok(parameters)
}

/// Whether a bot may call or transfer to this: a number, a user, a user with its domain, or a URI.
pub(super) fn is_target(to: &str) -> bool {
    is_number(to) || is_uri(to)
}

/// The headers of a URI could replace another dialog (RFC 3891), so it must have none.
fn is_uri(to: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"?<>\"\\".contains(&byte);
    to.len() <= URI_BYTES_MAX
        && to.bytes().all(is_plain)
        && UriRef::parse(to).is_ok_and(|uri| uri.scheme() != Scheme::Other)
}

/// The URI of a [target](is_target). A number or a user without a domain is at the SBC.
fn uri_at(to: &str, sbc: &str) -> String {
    if is_uri(to) {
        return to.to_owned();
    }
    let (user, host) = to.rsplit_once('@').filter(is_address).unwrap_or((to, sbc));
    format!("sip:{}@{host}", sip::escape_user(user))
}

/// Whether the parts of a target are those of `100@b.example`.
fn is_address((user, domain): &(&str, &str)) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-');
    !user.is_empty() && !domain.is_empty() && domain.chars().all(is_plain)
}

pub(super) fn is_number(number: &str) -> bool {
    (1..=64).contains(&number.len())
}

/// Whether a bot may add these headers. They cannot be those that the core acts on.
pub(super) fn is_context(headers: &Parameters) -> bool {
    let is_allowed = |(name, value): (&String, &String)| {
        let is_custom = name.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("X-"));
        (is_custom || name.eq_ignore_ascii_case("User-to-User"))
            && sip::is_token(name)
            && !value.contains(char::is_control)
    };
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    bytes <= PARAMETER_BYTES_MAX && headers.iter().all(is_allowed)
}

/// The numbers of a call to the bot, and those of its headers that fit.
fn parameters(invite: &Message, settings: &BotSettings) -> Parameters {
    let mut all = Parameters::new();
    add_fitting(&mut all, numbers(invite));
    add_fitting(&mut all, unless_fixed(headers(invite), settings));
    all
}

/// No header replaces a parameter of the trunk.
fn unless_fixed(mut headers: Parameters, settings: &BotSettings) -> Parameters {
    headers.retain(|name, _| !settings.parameters.contains_key(name));
    headers
}

/// Adds the new names that the Contact has room for, the shortest entries first.
fn add_fitting(all: &mut Parameters, more: Parameters) {
    let mut more = Vec::from_iter(more);
    more.retain(|(name, _)| !all.contains_key(name));
    more.sort_by_key(|(name, value)| name.len() + value.len());
    for (name, value) in more {
        all.insert(name.clone(), value);
        if !fits(all) {
            all.remove(&name);
        }
    }
}

/// Whether the Contact has room for these parameters.
pub(super) fn fits(parameters: &Parameters) -> bool {
    pack(parameters).len() <= PARAMETER_BYTES_MAX
}

fn pack(parameters: &Parameters) -> Vec<u8> {
    serde_json::to_vec(parameters).unwrap_or_default()
}

fn contact(
    peer: SocketAddr,
    call: &str,
    parameters: &Parameters,
    transfer_id: Option<&WarmTransferId>,
) -> String {
    let transfer_id = transfer_id.map(|WarmTransferId { caller, number, is_bridge }| {
        format!(";for={caller}.{number}{}", if *is_bridge { ";bridge=1" } else { "" })
    });
    let packed = BASE64URL_NOPAD.encode(&pack(parameters));
    format!("<sip:bot@{peer};call={call};p={packed}{}>", transfer_id.unwrap_or_default())
}

/// The id of the call in which the dialog of a re-INVITE has begun. Earlier releases did not store it.
pub(crate) fn first_call(invite: &Message) -> Option<&str> {
    invite.to_tag()?;
    invite.request_uri().ok()?.params().get("call")
}

fn transfer_id(invite: &Message) -> Option<WarmTransferId> {
    let (caller, number) = invite.request_uri().ok()?.params().get("for")?.rsplit_once('.')?;
    let is_bridge = invite.request_uri().ok()?.params().get("bridge").is_some();
    Some(WarmTransferId { caller: caller.to_owned(), number: number.parse().ok()?, is_bridge })
}

fn resumed(invite: &Message) -> Option<Parameters> {
    let packed = invite.request_uri().ok()?.params().get("p")?;
    serde_json::from_slice(&BASE64URL_NOPAD.decode(packed.as_bytes()).ok()?).ok()
}

/// A message that is repeated until it is answered, because the queue of a shard may be full.
pub(super) struct Repeated {
    pub(super) seq: u32,
    message: Bytes,
    at: Instant,
    until: Instant,
}

impl Repeated {
    pub(super) fn new(now: Instant, seq: u32, message: Bytes) -> Repeated {
        Repeated { seq, message, at: now + REPEAT_EVERY, until: now + REPEAT_FOR }
    }

    pub(super) fn due(&mut self, now: Instant) -> Option<Bytes> {
        (self.at <= now).then(|| {
            self.at = now + REPEAT_EVERY;
            self.message.clone()
        })
    }

    pub(super) fn has_timed_out(&self, now: Instant) -> bool {
        self.until <= now
    }
}
