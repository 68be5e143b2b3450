//! Our requests in a dialog, and their repetition: with credentials after 401 and 407 (RFC 3261 §22),
//! with a longer session interval after 422 (RFC 4028 §7.3). A request may meet these in any order,
//! and each repetition keeps what the earlier ones have added.

use std::fmt;
use std::time::Instant;

use bytes::Bytes;
use rand::Rng;

use super::InviteDialog;
use super::session::min_se;
use crate::digest::Answerer;
use crate::ids::Branch;
use crate::routing::Trunk;
use crate::sip::{self, Builder, CSeq, HeaderName, Limits, List, Message, Method};
use crate::transaction::ClientId;

/// The maximum number of times in a row that a request is repeated after challenges. Without a limit,
/// a peer that calls every nonce stale would get requests for ever.
pub const CHALLENGES_MAX: u8 = 3;
/// The maximum number of repetitions of a request for all reasons together.
pub(super) const RETRIES_MAX: u8 = 8;

/// The credentials for a challenge, and the header that they go into.
pub struct ChallengeAnswer {
    pub header: HeaderName,
    pub answerer: Answerer,
}

impl fmt::Debug for ChallengeAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChallengeAnswer").field("header", &self.header).finish_non_exhaustive()
    }
}

/// The header with the challenges of a 401 or 407, and the header that answers them.
fn challenge_headers(challenge: &Message) -> (HeaderName, HeaderName) {
    match challenge.status() {
        Some(407) => (HeaderName::ProxyAuthenticate, HeaderName::ProxyAuthorization),
        _ => (HeaderName::WwwAuthenticate, HeaderName::Authorization),
    }
}

/// Finds the credentials for a challenge. `None` if there are none, or if they were refused before.
/// `tried` counts the challenges of this request that were answered.
pub fn answer_for(trunk: &Trunk, challenge: &Message, tried: u8) -> Option<ChallengeAnswer> {
    if trunk.config.users {
        // Its targets are phones, and phones do not get credentials from us.
        return None;
    }
    let (name, header) = challenge_headers(challenge);
    let answerer = trunk.config.credentials.iter().find_map(|credential| {
        let ha1 = |algorithm, realm: &str| credential.ha1(algorithm, realm);
        Answerer::with_ha1(challenge.lines(name), &credential.username, ha1).ok()
    })?;
    // A second challenge means a wrong password, unless it only says that the nonce was stale.
    let again = tried == 0 || (tried < CHALLENGES_MAX && answerer.is_stale());
    again.then_some(ChallengeAnswer { header, answerer })
}

/// The repetitions of one request so far.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    count: u8,
    /// The challenges of one kind that were answered since the request last got further.
    challenges: u8,
    /// The credentials for a proxy and for the peer, the latest last.
    answers: Vec<ChallengeAnswer>,
}

impl Retries {
    /// Continues after the [`Retries::challenges`] of another node.
    pub(crate) fn restored(challenges: u8) -> Retries {
        Retries { count: challenges, challenges, answers: Vec::new() }
    }

    pub(crate) fn challenges(&self) -> u8 {
        self.challenges
    }

    /// Takes a final failure of the request. Returns whether the request is to be sent again.
    pub(crate) fn take(
        &mut self,
        dialog: &mut InviteDialog,
        trunk: &Trunk,
        failure: &Message,
    ) -> bool {
        if self.count >= RETRIES_MAX {
            return false;
        }
        match failure.status() {
            Some(401 | 407) => {
                // A challenge of the other kind shows that the last credentials were accepted.
                let (_, header) = challenge_headers(failure);
                let is_further = self.answers.last().is_some_and(|last| last.header != header);
                let tried = if is_further { 0 } else { self.challenges };
                let Some(answer) = answer_for(trunk, failure, tried) else { return false };
                self.answers.retain(|known| known.header != header);
                self.answers.push(answer);
                self.challenges = tried + 1;
            }
            // A 422 also shows that the credentials were accepted. Each proxy on the path may want a longer
            // interval (RFC 4028 §8.1).
            Some(422) if dialog.raise_min_se(min_se(failure)) => self.challenges = 0,
            _ => return false,
        }
        self.count += 1;
        true
    }

    /// Counts a retry after a 500 for an out-of-order CSeq. Returns whether the limit of retries allows it.
    fn take_overtaking(&mut self) -> bool {
        let may_repeat = self.count < RETRIES_MAX;
        self.count += u8::from(may_repeat);
        may_repeat
    }

    /// Writes the credentials of the next repetition.
    pub(crate) fn authorize(
        &mut self,
        out: &mut Builder,
        (method, uri): (&Method, &str),
        body: &[u8],
        rng: &mut impl Rng,
    ) {
        for answer in &mut self.answers {
            answer.write(out, (method, uri), body, rng);
        }
    }
}

impl ChallengeAnswer {
    /// Writes the credentials into a request, in place of any others of their kind.
    pub(crate) fn write(
        &mut self,
        out: &mut Builder,
        (method, uri): (&Method, &str),
        body: &[u8],
        rng: &mut impl Rng,
    ) {
        let cnonce = format!("{:016x}", rng.next_u64());
        let value = self.answerer.authorize(method.as_str(), uri, body, &cnonce);
        out.remove(self.header).header(self.header, &value);
    }
}

/// Our request in a dialog, until its final response.
#[derive(Debug)]
pub(crate) struct SentRequest {
    method: Method,
    seq: u32,
    client: ClientId,
    /// The request as it was sent last; `None` once it is cancelled.
    data: Option<Bytes>,
    retries: Retries,
    /// The end of the wait for a final response. Repetitions do not extend it.
    give_up_at: Option<Instant>,
}

impl SentRequest {
    pub(crate) fn new(method: Method, seq: u32, client: ClientId, data: Bytes) -> Self {
        let retries = Retries::default();
        SentRequest { method, seq, client, data: Some(data), retries, give_up_at: None }
    }

    pub(crate) fn method(&self) -> &Method {
        &self.method
    }

    pub(crate) fn is_invite(&self) -> bool {
        self.method == Method::Invite
    }

    pub(crate) fn seq(&self) -> u32 {
        self.seq
    }

    pub(crate) fn client(&self) -> ClientId {
        self.client
    }

    /// Limits the wait for a final response, unless it has a limit already.
    pub(crate) fn limit(&mut self, at: Instant) {
        if self.data.is_some() {
            self.give_up_at.get_or_insert(at);
        }
    }

    pub(crate) fn give_up_at(&self) -> Option<Instant> {
        self.give_up_at
    }

    /// The time at which an INVITE has to be given up. Its transaction has no such timeout (RFC 3261
    /// §17.1.1.2); those of other requests have.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.is_invite() { self.give_up_at } else { None }
    }

    /// The request is cancelled, and will not be repeated. Returns its transaction.
    pub(crate) fn cancel(&mut self) -> ClientId {
        self.data = None;
        self.give_up_at = None;
        self.client
    }

    /// The request as it was sent last, with its branch; `None` once it is cancelled.
    pub(crate) fn sent(&self) -> Option<(Message, Branch)> {
        let sent = sip::parse(self.data.clone()?, &Limits::NONE).ok()?;
        let branch = Branch::parse(sent.branch().as_bytes())?;
        Some((sent, branch))
    }

    /// The repetition that [`InviteDialog::retry`] wrote is sent.
    pub(crate) fn repeated(&mut self, client: ClientId) {
        self.client = client;
    }
}

impl InviteDialog {
    /// Takes a final failure of our request. Returns the request to send in its place, if the failure
    /// names a remedy that has not been tried.
    pub(crate) fn retry(
        &mut self,
        request: &mut SentRequest,
        trunk: &Trunk,
        failure: &Message,
        branch: &Branch,
        rng: &mut impl Rng,
    ) -> Option<Bytes> {
        let sent = sip::parse(request.data.clone()?, &Limits::NONE).ok()?;
        let is_of_interval = failure.status() == Some(422);
        let is_refresh = matches!(request.method, Method::Invite | Method::Update);
        let is_repeated = match failure.status() {
            // The sender of a PRACK may have our 200 already, so nobody else would repeat it.
            Some(500) if request.method == Method::Prack => {
                request.seq < self.local_seq && request.retries.take_overtaking()
            }
            Some(422 | 500) if !is_refresh => false,
            // RFC 3261 §12.2.2: the request was lost at first, and a later one has overtaken it.
            Some(500) => {
                request.seq < self.local_seq
                    && failure.header(HeaderName::RetryAfter).is_none()
                    && request.retries.take_overtaking()
            }
            _ => request.retries.take(self, trunk, failure),
        };
        if !is_repeated {
            return None;
        }
        request.seq = self.next_seq();
        let data = rewrite(&sent, branch, request.seq, |out| {
            if is_of_interval {
                out.remove(HeaderName::SessionExpires).remove(HeaderName::MinSe);
                self.write_session_request(out);
            }
            let line = (&request.method, sent.request_uri_str());
            request.retries.authorize(out, line, sent.body(), rng);
        });
        request.data = Some(data.clone());
        Some(data)
    }
}

/// Writes our request again as a new transaction (RFC 3261 §8.1.3.5). `change` edits its headers.
pub(crate) fn rewrite(
    request: &Message,
    branch: &Branch,
    seq: u32,
    change: impl FnOnce(&mut Builder),
) -> Bytes {
    let method = request.method().cloned().unwrap_or(Method::Bye);
    let mut out = Builder::request(&method, request.request_uri_str());
    for header in request.headers() {
        match header.id {
            HeaderName::Via => {
                let first = List::new(header.value).next().unwrap_or("");
                let (sent_by, _) = first.split_once(';').unwrap_or((first, ""));
                out.header(HeaderName::Via, (sent_by, ";branch=", &*branch.token(), ";rport"));
            }
            HeaderName::CSeq => {
                out.header(HeaderName::CSeq, CSeq { number: seq, method: method.as_str() });
            }
            HeaderName::ContentLength | HeaderName::ContentType => {}
            _ => {
                out.line(header);
            }
        }
    }
    change(&mut out);
    match request.header(HeaderName::ContentType) {
        Some(kind) if !request.body().is_empty() => out.finish_with(kind, request.body()),
        Some(_) | None => out.finish(),
    }
}
