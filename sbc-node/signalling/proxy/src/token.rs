//! The proxy's state in messages, under its signature: branches, and the tokens in Via, Record-Route and
//! Path.
//!
//! A token is base64url of a first byte with version and flags, its fields, and 64 bits of SipHash-2-4.
//! Dialogs and registrations outlive an update, so every later release must read these layouts:
//!
//! | token | fields | also signed |
//! |---|---|---|
//! | Via | flow; responder; port for responses, if it is another; loop fingerprint, if a route chose the target; siblings, if it may have any | branch, Call-ID, whether it is a REGISTER |
//! | Record-Route | caller, callee; the caller's own port, if any | Call-ID, the caller's tag |
//! | Path | phone; the registrar's trunk; the phone's own port, if any | |
//!
//! Ids differ between nodes, so a token names interfaces, listeners and trunks by hashes, its *marks*.

use std::hash::Hasher as _;
use std::net::{IpAddr, SocketAddr};

use data_encoding::BASE64URL_NOPAD;
use siphasher::sip::SipHasher24;
use smallvec::SmallVec;

use crate::contract::ProxyKey;
use crate::net::{ConnId, Flow, Listener, Target, Transport};
use crate::sip::{HeaderName, Message, Method, NameAddr, Out, Via, WriteValue, has_cookie};

/// The parameter of our Via that holds its token.
pub(super) const VIA_PARAM: &str = "pxy";
/// The parameter that has the sender's Request-URI in base64url, if the token has siblings and To has another
/// URI. The loop fingerprint vouches for it.
const URI_PARAM: &str = "pxu";
/// A user part of this length in a Route for the proxy is taken for a token.
pub(super) const ROUTE_TOKEN_MIN: usize = 24;

const VERSION: u8 = 0x10;
const FLAGS: u8 = 0x0f;
const STATELESS: u8 = 1;
/// Of a route token.
const PATH: u8 = 2;
const ADJACENT: u8 = 4;
/// Of a Via token.
const REPLY_PORT: u8 = 2;
const AUTHORIZATION: u8 = 4;
const PROXY_AUTHORIZATION: u8 = 8;
/// In the byte of the siblings, above their number.
const SUCCESSOR: u8 = 0x80;

/// The first byte of a flow has the position of its transport in this list, and the two flags below.
const TRANSPORTS: [Transport; 6] = [
    Transport::Udp,
    Transport::Tcp,
    Transport::Tls,
    Transport::Ws,
    Transport::Wss,
    Transport::Sctp,
];
const IPV6: u8 = 0x10;
const CONNECTED: u8 = 0x20;

const BYTES_MAX: usize = 96;
type Fields = SmallVec<u8, BYTES_MAX>;

/// Keeps a hash for one purpose from serving another.
#[derive(Clone, Copy)]
enum Purpose {
    Via = 1,
    Dialog = 2,
    Path = 3,
    Request = 4,
    Branch = 5,
    Loop = 6,
    Tag = 7,
    Name = 8,
    Trace = 9,
    Host = 10,
    Repeat = 11,
    Party = 12,
    Cancel = 13,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct TrunkMark([u8; 6]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SocketMark {
    pub(super) interface: [u8; 2],
    pub(super) listener: [u8; 2],
}

/// A flow as every node can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FlowMark {
    pub(super) socket: SocketMark,
    pub(super) transport: Transport,
    pub(super) remote: SocketAddr,
    /// No other process has a connection with this id.
    pub(super) conn: Option<ConnId>,
}

/// The next hops for a party.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// Only its flow (RFC 5626 §5.3).
    Flow,
    /// The flow that it has opened, and the addresses of its trunk.
    Source,
    /// As the peer of its trunk with this index, which a route has chosen.
    Peer(u8),
}

impl Reach {
    pub(super) fn peer(index: usize) -> Reach {
        Reach::Peer(u8::try_from(index).unwrap_or(u8::MAX).min(u8::MAX - 2))
    }
}

/// The next hop on one side of a dialog or a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Party {
    pub(super) flow: FlowMark,
    pub(super) trunk: TrunkMark,
    pub(super) reach: Reach,
    /// The port at which a sender has said that it listens, if its flow has another one.
    pub(super) own_port: Option<u16>,
}

/// A token of Record-Route or Path, in the direction of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RouteToken {
    pub(super) sender: TrunkMark,
    /// `None` in a Path.
    pub(super) sender_flow: Option<FlowMark>,
    pub(super) sender_reach: Reach,
    pub(super) receiver: Party,
    pub(super) is_stateless: bool,
    is_from_caller: bool,
    /// No other element has recorded itself between the token before and this one.
    is_adjacent: bool,
}

impl RouteToken {
    pub(super) fn is_path(&self) -> bool {
        self.sender_flow.is_none()
    }

    /// Whether a request may go straight on to the receiver of the next token in its Route. Otherwise a party
    /// could leave out the server between the two.
    pub(super) fn leads_to(&self, next: &RouteToken) -> bool {
        let later = if self.is_from_caller { next } else { self };
        later.is_adjacent
            && self.is_from_caller == next.is_from_caller
            && !self.is_path()
            && !next.is_path()
    }
}

/// The headers with credentials that a request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Credentials(u8);

impl Credentials {
    pub(super) fn of(request: &Message) -> Credentials {
        let own = flag(request.has(HeaderName::Authorization), AUTHORIZATION);
        Credentials(own | flag(request.has(HeaderName::ProxyAuthorization), PROXY_AUTHORIZATION))
    }

    pub(super) fn has_any(self) -> bool {
        self.0 & (AUTHORIZATION | PROXY_AUTHORIZATION) != 0
    }

    pub(super) fn has(self, name: HeaderName) -> bool {
        let bit =
            if name == HeaderName::Authorization { AUTHORIZATION } else { PROXY_AUTHORIZATION };
        self.0 & bit != 0
    }
}

/// The next hop of a request. Everybody behind it sees our Via too, but only it may respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Responder {
    pub(super) trunk: TrunkMark,
    /// See [`Signer::host`].
    pub(super) host: [u8; 4],
}

/// The other branches of an INVITE, as far as they are known when one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Siblings {
    /// The number of targets that ring at once, with this one. Max-Breadth keeps it below 128.
    pub(super) at_once: u8,
    /// The proxy may cancel this branch and go on to another.
    pub(super) has_successor: bool,
    /// See [`short_fingerprint`]. No target can make up further transactions for one token.
    pub(super) fingerprint: u32,
}

/// All that a response needs without a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ViaToken {
    /// The flow of the request.
    pub(super) flow: FlowMark,
    pub(super) responder: Responder,
    /// The port for a response over UDP (RFC 3261 §18.2.2).
    pub(super) reply_port: u16,
    pub(super) loop_fingerprint: Option<u32>,
    /// Only with a loop fingerprint.
    pub(super) siblings: Option<Siblings>,
    pub(super) credentials: Credentials,
    pub(super) is_stateless: bool,
}

/// A token with its signature, ready to be written.
pub(super) struct Sealed(Fields);

impl Sealed {
    pub(super) fn text(&self) -> String {
        BASE64URL_NOPAD.encode(&self.0)
    }
}

impl WriteValue for Sealed {
    fn write_value(&self, out: &mut Out<'_>) {
        let mut text = [0; BYTES_MAX / 3 * 4];
        if let Some(text) = text.get_mut(..BASE64URL_NOPAD.encode_len(self.0.len())) {
            out.str(BASE64URL_NOPAD.encode_mut_str(&self.0, text));
        }
    }
}

/// A token as it came, split but not yet verified.
struct Unsealed {
    bytes: [u8; BYTES_MAX],
    signed_len: usize,
    signature: u64,
}

impl Unsealed {
    fn read(text: &str) -> Option<Unsealed> {
        let mut bytes = [0; BYTES_MAX];
        let all = bytes.get_mut(..BASE64URL_NOPAD.decode_len(text.len()).ok()?)?;
        BASE64URL_NOPAD.decode_mut(text.as_bytes(), all).ok()?;
        let (signed, signature) = all.split_last_chunk::<8>()?;
        if signed.first()? & !FLAGS != VERSION {
            return None;
        }
        let signed_len = signed.len();
        let signature = u64::from_be_bytes(*signature);
        Some(Unsealed { bytes, signed_len, signature })
    }

    fn signed(&self) -> &[u8] {
        self.bytes.get(..self.signed_len).unwrap_or_default()
    }
}

/// Signs and verifies with the key that all nodes share. It has no `Debug`, which would show the key.
#[derive(Clone, Copy)]
pub(super) struct Signer(SipHasher24);

impl Signer {
    pub(super) fn new(key: &ProxyKey) -> Signer {
        Signer(SipHasher24::new_with_key(&head(key.expose())))
    }

    /// The keyed hash of texts and bytes for one purpose. Each text ends with 0xff, which UTF-8 never contains,
    /// so different inputs with the same number of texts never give the same stream.
    fn hash(&self, purpose: Purpose, texts: &[&str], bytes: &[u8]) -> u64 {
        let mut hasher = self.0;
        hasher.write(&[purpose as u8]);
        for text in texts {
            hasher.write(text.as_bytes());
            hasher.write(&[0xff]);
        }
        hasher.write(bytes);
        hasher.finish()
    }

    fn seal(&self, purpose: Purpose, texts: &[&str], mut fields: Fields) -> Sealed {
        let signature = self.hash(purpose, texts, &fields);
        fields.extend_from_slice_copy(&signature.to_be_bytes());
        Sealed(fields)
    }

    fn verifies(&self, purpose: Purpose, texts: &[&str], token: &Unsealed) -> bool {
        self.hash(purpose, texts, token.signed()) == token.signature
    }

    pub(super) fn trunk(&self, name: &str) -> TrunkMark {
        TrunkMark(head(&self.hash(Purpose::Name, &[name], &[]).to_be_bytes()))
    }

    /// The mark of a registrar that a relay has reached, and that belongs to no trunk.
    pub(super) fn trunkless_host(&self, ip: IpAddr) -> TrunkMark {
        TrunkMark(head(&self.hash(Purpose::Name, &["host:"], &self.host(ip)).to_be_bytes()))
    }

    pub(super) fn socket(&self, interface: &str, listener: &Listener) -> SocketMark {
        let mut address = Fields::new();
        put_address(&mut address, listener.local);
        SocketMark {
            interface: head(&self.hash(Purpose::Name, &[interface], &[]).to_be_bytes()),
            listener: head(&self.hash(Purpose::Name, &[""], &address).to_be_bytes()),
        }
    }

    pub(super) fn host(&self, ip: IpAddr) -> [u8; 4] {
        let ip = match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        head(&self.hash(Purpose::Host, &[], &ip.octets()).to_be_bytes())
    }

    /// A secret number that a request shares with its retransmissions alone.
    pub(super) fn repeat_fingerprint(&self, request: &Message, source: IpAddr) -> u64 {
        let [via, from, asserted, cseq] =
            [HeaderName::Via, HeaderName::From, HeaderName::PAssertedIdentity, HeaderName::CSeq]
                .map(|name| request.header(name).unwrap_or(""));
        let texts = [via, from, asserted, call_id(request), cseq, request.request_uri_str()];
        self.hash(Purpose::Repeat, &texts, &self.host(source))
    }

    /// A secret number that a request shares with its retransmissions, its CANCEL and the ACK of its
    /// failure (RFC 3261 §16.11).
    pub(super) fn request_fingerprint(&self, request: &Message) -> u64 {
        let method = match request.method() {
            None | Some(Method::Ack | Method::Cancel) => &Method::Invite,
            Some(method) => method,
        };
        let (host, port) = request.via().map_or(("", 0), |via| (via.host, via.port.unwrap_or(0)));
        let [a, b, c, d] = request.cseq().map_or(0, |cseq| cseq.number).to_be_bytes();
        let [e, f] = port.to_be_bytes();
        let branch = request.branch();
        // The branch of an RFC 2543 peer need not be unique.
        let uri = if has_cookie(branch) { "" } else { request.request_uri_str() };
        let texts = [branch, host, call_id(request), method.as_str(), uri];
        self.hash(Purpose::Request, &texts, &[a, b, c, d, e, f])
    }

    /// A secret number that an INVITE shares with its CANCEL by the same flow, whichever host their Vias name.
    pub(super) fn cancel_fingerprint(&self, request: &Message, flow: &Flow) -> u64 {
        let mut fields = Fields::new();
        put_address(&mut fields, flow.remote);
        fields.push(code_of(flow.transport));
        fields.extend(request.cseq().map_or(0, |cseq| cseq.number).to_be_bytes());
        self.hash(Purpose::Cancel, &[request.branch(), call_id(request)], &fields)
    }

    /// The unique part of the branch by which a request goes to one address of a trunk.
    pub(super) fn branch(
        &self,
        request_fingerprint: u64,
        trunk: TrunkMark,
        target: &Target,
    ) -> u64 {
        let mut fields = Fields::from(request_fingerprint.to_be_bytes());
        fields.extend_from_slice_copy(&trunk.0);
        fields.push(code_of(target.transport));
        put_address(&mut fields, target.addr);
        self.hash(Purpose::Branch, &[], &fields)
    }

    /// A hash of all that decides the targets of a request. It is the same again after a loop, and differs
    /// after a spiral (RFC 5393 §4.2).
    pub(super) fn loop_fingerprint(
        &self,
        request: &Message,
        source: &str,
        next_route: &str,
    ) -> u32 {
        let from = request.from().map_or("", |from| from.uri_str);
        let to = request.to().map_or("", |to| to.uri_str);
        let texts = [request.request_uri_str(), source, from, to, next_route];
        u32::from_be_bytes(head(&self.hash(Purpose::Loop, &texts, &[]).to_be_bytes()))
    }

    /// A secret number for the party whose token has this flow, in a request of either party.
    pub(super) fn party_fingerprint(&self, request: &Message, flow: &FlowMark) -> u64 {
        let mut fields = Fields::new();
        put_flow(&mut fields, flow);
        self.hash(Purpose::Party, &[call_id(request)], &fields)
    }

    /// A secret number for one dialog of a party, equal in both directions. It includes both tags, because
    /// every phone that has rung knows the party's token, but not both tags.
    pub(super) fn dialog_fingerprint(&self, request: &Message, party_fingerprint: u64) -> u64 {
        let from = request.from_tag();
        let to = request.to_tag().unwrap_or("");
        self.hash(Purpose::Party, &[from.min(to), from.max(to)], &party_fingerprint.to_be_bytes())
    }

    /// The number in the To tag of the proxy's own responses. The ACK of one has the same.
    pub(super) fn tag(&self, request: &Message) -> u64 {
        self.hash(Purpose::Tag, &[request.branch(), call_id(request)], &[])
    }

    /// The id of the ladder that a message belongs to.
    pub(super) fn ladder(&self, message: &Message) -> u64 {
        self.hash(Purpose::Trace, &[call_id(message)], &[])
    }

    /// Encodes and signs the token for our Via, in the layout of the table at the top of this file.
    pub(super) fn seal_via(&self, token: &ViaToken, branch: &str, request: &Message) -> Sealed {
        let has_port = token.reply_port != token.flow.remote.port();
        let flags = flag(token.is_stateless, STATELESS) | flag(has_port, REPLY_PORT);
        let mut fields = Fields::from([VERSION | flags | token.credentials.0]);
        put_flow(&mut fields, &token.flow);
        fields.extend_from_slice_copy(&token.responder.trunk.0);
        fields.extend_from_slice_copy(&token.responder.host);
        if has_port {
            fields.extend_from_slice_copy(&token.reply_port.to_be_bytes());
        }
        if let Some(fingerprint) = token.loop_fingerprint {
            fields.extend_from_slice_copy(&fingerprint.to_be_bytes());
            if let Some(Siblings { at_once, has_successor, fingerprint }) = token.siblings {
                fields.push(at_once | flag(has_successor, SUCCESSOR));
                fields.extend_from_slice_copy(&fingerprint.to_be_bytes());
            }
        }
        self.seal(Purpose::Via, &via_texts(branch, request), fields)
    }

    /// `None` unless we have written the topmost Via of the message.
    pub(super) fn open_top_via(&self, message: &Message) -> Option<ViaToken> {
        self.open_via(&message.via().ok()?, message.branch(), message)
    }

    /// `None` unless we have written this Via of the message, which has `branch`.
    pub(super) fn open_via(
        &self,
        via: &Via<'_>,
        branch: &str,
        message: &Message,
    ) -> Option<ViaToken> {
        let token = Unsealed::read(via.params.get(VIA_PARAM)?)?;
        if !self.verifies(Purpose::Via, &via_texts(branch, message), &token) {
            return None;
        }
        let mut reader = Reader(token.signed());
        let [flags] = reader.take()?;
        let flow = reader.flow()?;
        let responder = Responder { trunk: TrunkMark(reader.take()?), host: reader.take()? };
        let reply_port = match flags & REPLY_PORT {
            0 => flow.remote.port(),
            _ => u16::from_be_bytes(reader.take()?),
        };
        let loop_fingerprint = reader.take().map(u32::from_be_bytes);
        let siblings = reader.take::<5>().map(|[byte, fingerprint @ ..]| Siblings {
            at_once: byte & !SUCCESSOR,
            has_successor: byte & SUCCESSOR != 0,
            fingerprint: u32::from_be_bytes(fingerprint),
        });
        Some(ViaToken {
            flow,
            responder,
            reply_port,
            loop_fingerprint,
            siblings,
            credentials: Credentials(flags & (AUTHORIZATION | PROXY_AUTHORIZATION)),
            is_stateless: flags & STATELESS != 0,
        })
    }

    /// The token for the dialogs that `request` creates.
    pub(super) fn seal_dialog(
        &self,
        request: &Message,
        caller: &Party,
        callee: &Party,
        is_stateless: bool,
    ) -> Sealed {
        let texts = [call_id(request), request.from_tag()];
        // If the topmost Record-Route is already ours, the request has spiralled back with no other element in
        // the route set between the two.
        let before = request.first::<NameAddr<'_>>(HeaderName::RecordRoute).ok().flatten();
        let before = before.and_then(|value| Unsealed::read(value.uri().ok()?.user()?));
        let is_adjacent = before.is_some_and(|it| self.verifies(Purpose::Dialog, &texts, &it));
        let flags = flag(is_stateless, STATELESS) | flag(is_adjacent, ADJACENT);
        let mut fields = Fields::from([VERSION | flags]);
        put_party(&mut fields, caller);
        put_party(&mut fields, callee);
        fields.extend(caller.own_port.into_iter().flat_map(u16::to_be_bytes));
        self.seal(Purpose::Dialog, &texts, fields)
    }

    /// The same flow gives the same token, so a refresh does not change its binding.
    pub(super) fn seal_path(
        &self,
        phone: &Party,
        registrar: TrunkMark,
        is_stateless: bool,
    ) -> Sealed {
        let mut fields = Fields::from([VERSION | PATH | flag(is_stateless, STATELESS)]);
        put_party(&mut fields, phone);
        fields.extend_from_slice_copy(&registrar.0);
        fields.extend(phone.own_port.into_iter().flat_map(u16::to_be_bytes));
        self.seal(Purpose::Path, &[], fields)
    }

    /// Whether we have written this token for a registration.
    pub(super) fn is_path(&self, text: &str) -> bool {
        Unsealed::read(text).is_some_and(|token| self.verifies(Purpose::Path, &[], &token))
    }

    /// `None` unless we have written this token: as a Path, or for the dialog of a request from `source`.
    pub(super) fn open_route(
        &self,
        text: &str,
        request: &Message,
        source: SocketAddr,
    ) -> Option<RouteToken> {
        let token = Unsealed::read(text)?;
        let mut reader = Reader(token.signed());
        let [flags] = reader.take()?;
        let is_stateless = flags & STATELESS != 0;
        let mut first = reader.party()?;
        if flags & PATH != 0 {
            let sender = TrunkMark(reader.take()?);
            first.own_port = reader.take().map(u16::from_be_bytes);
            let path = RouteToken {
                sender,
                sender_flow: None,
                sender_reach: Reach::Source,
                receiver: first,
                is_stateless,
                is_from_caller: false,
                is_adjacent: false,
            };
            return self.verifies(Purpose::Path, &[], &token).then_some(path);
        }
        let second = reader.party()?;
        first.own_port = reader.take().map(u16::from_be_bytes);
        let is_callers = |tag| self.verifies(Purpose::Dialog, &[call_id(request), tag], &token);
        let from_tag = request.from_tag();
        // Without a To tag it would be a new request that bypasses the routes.
        let to_tag = request.to_tag()?;
        // The signature covers the caller's tag, so the tag that verifies shows the direction of the request.
        let is_from_caller = if !is_callers(from_tag) {
            if !is_callers(to_tag) {
                return None;
            }
            false
        } else if from_tag == to_tag {
            // Some callees copy the caller's tag. The source address decides then.
            source != second.flow.remote && source.ip() == first.flow.remote.ip()
        } else {
            true
        };
        let (sender, receiver) = if is_from_caller { (first, second) } else { (second, first) };
        Some(RouteToken {
            sender: sender.trunk,
            sender_flow: Some(sender.flow),
            sender_reach: sender.reach,
            receiver,
            is_stateless,
            is_from_caller,
            is_adjacent: flags & ADJACENT != 0,
        })
    }
}

/// The half of a [request fingerprint](Signer::request_fingerprint) that a token shows.
pub(super) fn short_fingerprint(request_fingerprint: u64) -> u32 {
    u32::from_be_bytes(head(&request_fingerprint.to_be_bytes()))
}

/// The end of our Via from which [`uri_in`] reads the Request-URI; `None` if To has the same.
pub(super) fn uri_param(request: &Message) -> Option<String> {
    let uri = request.request_uri_str();
    let differs = request.to().ok()?.uri_str != uri;
    differs.then(|| format!(";{URI_PARAM}={}", BASE64URL_NOPAD.encode(uri.as_bytes())))
}

pub(super) fn uri_in(via: &Via<'_>) -> Option<String> {
    String::from_utf8(BASE64URL_NOPAD.decode(via.params.get(URI_PARAM)?.as_bytes()).ok()?).ok()
}

/// The guard learns from the responses to a REGISTER, so no other response may pass for one.
fn via_texts<'a>(branch: &'a str, message: &'a Message) -> [&'a str; 3] {
    [branch, call_id(message), if concerns(message, "REGISTER") { "REGISTER" } else { "" }]
}

/// Whether the CSeq of a valid message has this method. It is not parsed again.
pub(super) fn concerns(message: &Message, method: &str) -> bool {
    let number = message.header(HeaderName::CSeq).and_then(|cseq| cseq.strip_suffix(method));
    number.is_some_and(|number| number.ends_with([' ', '\t']))
}

fn call_id(message: &Message) -> &str {
    message.header(HeaderName::CallId).unwrap_or("")
}

fn flag(is_set: bool, bit: u8) -> u8 {
    if is_set { bit } else { 0 }
}

fn head<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or([0; N])
}

fn code_of(transport: Transport) -> u8 {
    (0..).zip(TRANSPORTS).find(|(_, own)| *own == transport).map_or(0, |(code, _)| code)
}

fn put_address(fields: &mut Fields, address: SocketAddr) {
    match address.ip() {
        IpAddr::V4(ip) => fields.extend_from_slice_copy(&ip.octets()),
        IpAddr::V6(ip) => fields.extend_from_slice_copy(&ip.octets()),
    }
    fields.extend_from_slice_copy(&address.port().to_be_bytes());
}

fn put_flow(fields: &mut Fields, flow: &FlowMark) {
    let flags = flag(flow.remote.is_ipv6(), IPV6) | flag(flow.conn.is_some(), CONNECTED);
    let SocketMark { interface: [a, b], listener: [c, d] } = flow.socket;
    fields.extend_from_slice_copy(&[code_of(flow.transport) | flags, a, b, c, d]);
    put_address(fields, flow.remote);
    if let Some(conn) = flow.conn {
        fields.extend_from_slice_copy(&conn.0.to_be_bytes());
    }
}

fn put_party(fields: &mut Fields, party: &Party) {
    put_flow(fields, &party.flow);
    fields.extend_from_slice_copy(&party.trunk.0);
    fields.push(match party.reach {
        Reach::Flow => 0,
        Reach::Source => 1,
        Reach::Peer(index) => index.saturating_add(2),
    });
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*head)
    }

    fn flow(&mut self) -> Option<FlowMark> {
        let [kind] = self.take()?;
        let transport = *TRANSPORTS.get(usize::from(kind & !(IPV6 | CONNECTED)))?;
        let socket = SocketMark { interface: self.take()?, listener: self.take()? };
        let ip = match kind & IPV6 {
            0 => IpAddr::from(self.take::<4>()?),
            _ => IpAddr::from(self.take::<16>()?),
        };
        let remote = SocketAddr::new(ip, u16::from_be_bytes(self.take()?));
        let conn = match kind & CONNECTED {
            0 => None,
            _ => Some(ConnId(u64::from_be_bytes(self.take()?))),
        };
        Some(FlowMark { socket, transport, remote, conn })
    }

    fn party(&mut self) -> Option<Party> {
        let flow = self.flow()?;
        let trunk = TrunkMark(self.take()?);
        let reach = match self.take::<1>()? {
            [0] => Reach::Flow,
            [1] => Reach::Source,
            [code] => Reach::Peer(code - 2),
        };
        Some(Party { flow, trunk, reach, own_port: None })
    }
}
