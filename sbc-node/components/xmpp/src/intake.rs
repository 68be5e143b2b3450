//! Takes the requests of the core, on any node, and answers them once their rows have had their effect.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_contract::sip::{self, HeaderName, Message, Method, Params};
use sbc_runtime::ports::Origin;
use sbc_runtime::timers::Timers;
use sbc_table::Write;

use crate::address::{Jid, Pair};
use crate::availability::{Availability, PIDF};
use crate::contract::Output;
use crate::errors::Refusal;
use crate::rows::{Notice, QueuedRequest, REQUEST_TTL, RemoteDialog, SubscriptionState, Watcher};
use crate::shared::Shared;
use crate::subscribers::Subscribers;
use crate::text::Text;

/// Enough for a takeover, and less than the sender's timer F.
const ANSWER_WITHIN_MS: u64 = 15_000;
/// A repetition of a request may cross its response.
const REMEMBER_FOR: Duration = Duration::from_secs(2);
const PENDING_MAX: usize = 10_000;
const EXPIRES_MIN_S: u32 = 60;
const EXPIRES_MAX_S: u32 = 3_600;
/// The time in which the server has to answer a poll.
const POLL_MS: u64 = 3_000;
/// The row of a subscription outlasts it, for its last NOTIFY.
const LINGER_MS: u64 = 60_000;
/// The bytes of the headers that a row repeats.
const DIALOG_BYTES_MAX: usize = 2_048;

#[derive(Default)]
pub(crate) struct Intake {
    /// By branch, as the timers are.
    pending: BTreeMap<String, Pending>,
    timers: Timers<String>,
    /// The branches of the requests that wait, by the names of their rows.
    by_row: BTreeMap<String, String>,
    serial: u32,
    is_stopped: bool,
}

enum Pending {
    Waiting(Box<OpenRequest>),
    Answered(Bytes),
}

struct OpenRequest {
    origin: Origin,
    request: Message,
    work: Work,
}

enum Work {
    /// The holder has to carry out the queued request with this key.
    QueuedRequest(String),
    /// The row with this tag has to be written.
    Watcher { tag: String, expires_s: u32 },
}

/// The next step for a request.
enum Step {
    Answer(u16),
    Write(Write, Work),
}

impl Intake {
    /// `subscribers` is there if this node has the connection.
    pub(crate) fn receive(
        &mut self,
        shared: &mut Shared,
        subscribers: Option<&mut Subscribers>,
        origin: Origin,
        request: &Message,
    ) {
        let branch = request.branch().to_owned();
        match self.pending.get(&branch) {
            Some(Pending::Waiting(_)) => return,
            Some(Pending::Answered(response)) => {
                return shared.out.push_back(Output::Response(origin, response.clone()));
            }
            None => {}
        }
        let step = match request.method() {
            Some(Method::Ack) | None => return,
            Some(Method::Options | Method::Cancel) => Ok(Step::Answer(200)),
            Some(Method::Message | Method::Subscribe | Method::Notify)
                if !shared.membership.has_lease
                    || self.is_stopped
                    || self.pending.len() >= PENDING_MAX =>
            {
                Err((503, ""))
            }
            Some(Method::Message) => self.take_message(shared, request),
            Some(Method::Subscribe) => self.take_subscribe(shared, request),
            Some(Method::Notify) => self.take_notify(shared, subscribers, request),
            Some(_) => Err((405, "")),
        };
        let answer = match step {
            Ok(Step::Write(write, work)) => {
                self.by_row.insert(write.name.clone(), branch.clone());
                self.timers.set(&branch, shared.now + Duration::from_millis(ANSWER_WITHIN_MS));
                let waiting = OpenRequest { origin, request: request.clone(), work };
                self.pending.insert(branch, Pending::Waiting(Box::new(waiting)));
                return shared.write(write);
            }
            Ok(Step::Answer(status)) => (status, ""),
            Err(refusal) => refusal,
        };
        if request.method() == Some(&Method::Message) && answer.0 >= 300 {
            shared.counts.to_xmpp.count(answer.0);
        }
        let response = response(request, answer, "xmpp").finish();
        shared.out.push_back(Output::Response(origin, response));
    }

    /// Takes the end of the last write of a name.
    pub(crate) fn written(&mut self, shared: &mut Shared, name: &str, is_applied: bool) {
        let pending = self.by_row.get(name).and_then(|branch| self.pending.get(branch));
        let Some(Pending::Waiting(waiting)) = pending else { return };
        match waiting.work {
            _ if !is_applied => self.answer(shared, name, 503),
            Work::Watcher { .. } => self.answer(shared, name, 200),
            Work::QueuedRequest(_) => {}
        }
    }

    pub(crate) fn request_changed(&mut self, shared: &mut Shared, key: &str) {
        let name = shared.queued_requests.name(key);
        if self.by_row.contains_key(&name)
            && let Some(QueuedRequest::Done(status)) = shared.queued_requests.get(key)
        {
            self.answer(shared, &name, status);
        }
    }

    pub(crate) fn work(&mut self, shared: &mut Shared) {
        while let Some(branch) = self.timers.pop_due(shared.now) {
            let name = match self.pending.get(&branch) {
                Some(Pending::Waiting(waiting)) => match &waiting.work {
                    Work::QueuedRequest(key) => shared.queued_requests.name(key),
                    Work::Watcher { tag, .. } => shared.watchers.name(tag),
                },
                Some(Pending::Answered(_)) | None => {
                    self.pending.remove(&branch);
                    continue;
                }
            };
            self.answer(shared, &name, 504);
        }
        debug_assert_eq!(self.pending.len(), self.timers.count(), "a request has no timer");
        debug_assert!(self.by_row.len() <= self.pending.len(), "a row has lost its request");
    }

    /// Answers all requests that wait, and refuses further ones.
    pub(crate) fn stop(&mut self, shared: &mut Shared) {
        self.is_stopped = true;
        for name in Vec::from_iter(self.by_row.keys().cloned()) {
            self.answer(shared, &name, 504);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.deadline()
    }

    /// Answers the request that waits for the row with this name.
    fn answer(&mut self, shared: &mut Shared, name: &str, status: u16) {
        let Some(branch) = self.by_row.remove(name) else { return };
        let Some(Pending::Waiting(waiting)) = self.pending.remove(&branch) else { return };
        let OpenRequest { origin, request, work } = *waiting;
        let out = match work {
            Work::QueuedRequest(key) => {
                shared.write(shared.queued_requests.delete(&key));
                response(&request, (status, ""), "xmpp")
            }
            Work::Watcher { tag, expires_s } => {
                let mut out = response(&request, (status, ""), &tag);
                if status == 200 {
                    out.header(HeaderName::Contact, format!("<sip:{}>", shared.config.peer));
                    out.header(HeaderName::Expires, expires_s);
                }
                out
            }
        };
        if request.method() == Some(&Method::Message) {
            shared.counts.to_xmpp.count(status);
        }
        let data = out.finish();
        shared.out.push_back(Output::Response(origin, data.clone()));
        self.timers.set(&branch, shared.now + REMEMBER_FOR);
        self.pending.insert(branch, Pending::Answered(data));
    }

    fn take_message(&mut self, shared: &Shared, request: &Message) -> Result<Step, Refusal> {
        let pair = Pair::of_request(request, &shared.config)?;
        let Some(text) = Text::of_request(request)? else { return Ok(Step::Answer(200)) };
        if shared.is_down {
            return Err((503, "No XMPP Server"));
        }
        let until_ms = shared.now_ms + ANSWER_WITHIN_MS;
        self.queue_request(shared, &QueuedRequest::Message { pair, text, until_ms })
    }

    /// A presence server behind the SBC sends its NOTIFY to any node.
    fn take_notify(
        &mut self,
        shared: &mut Shared,
        subscribers: Option<&mut Subscribers>,
        request: &Message,
    ) -> Result<Step, Refusal> {
        let notice = notice(request).ok_or((481, ""))?;
        if let Some(subscribers) = subscribers {
            return Ok(Step::Answer(subscribers.notified(shared, notice)));
        }
        // The dialogs of a former holder have ended with its connection.
        let sender = notice.tag.split('-').next().and_then(|node| node.parse().ok());
        if sender.is_none() || sender != shared.holder() {
            return Err((481, ""));
        }
        self.queue_request(shared, &QueuedRequest::Notify(notice))
    }

    fn queue_request(&mut self, shared: &Shared, queued: &QueuedRequest) -> Result<Step, Refusal> {
        if shared.queued_requests.room() <= shared.open_writes() {
            return Err((503, ""));
        }
        self.serial = (self.serial + 1) % 1_000_000;
        let key = format!("{:013}-{:06}-{}", shared.now_ms, self.serial, shared.node);
        Ok(Step::Write(
            shared.queued_requests.put(&key, queued, REQUEST_TTL),
            Work::QueuedRequest(key),
        ))
    }

    fn take_subscribe(&self, shared: &mut Shared, request: &Message) -> Result<Step, Refusal> {
        let expires_s = expires(request)?;
        let (tag, mut watcher) = match request.to_tag() {
            Some(tag) => (tag.to_owned(), self.renewed_watcher(shared, request, tag)?),
            None => (shared.new_tag(), Self::new_watcher(shared, request, expires_s == 0)?),
        };
        let lifetime_ms = if watcher.is_poll { POLL_MS } else { u64::from(expires_s) * 1_000 };
        watcher.node = shared.node;
        watcher.until_ms = shared.now_ms + lifetime_ms;
        let ttl = Duration::from_millis(lifetime_ms + LINGER_MS);
        let write = shared.watchers.put(&tag, &watcher, Some(ttl));
        Ok(Step::Write(write, Work::Watcher { tag, expires_s }))
    }

    fn renewed_watcher(
        &self,
        shared: &Shared,
        request: &Message,
        tag: &str,
    ) -> Result<Watcher, Refusal> {
        if self.by_row.contains_key(&shared.watchers.name(tag)) {
            return Err((500, "Request Pending"));
        }
        let is_it = |it: &Watcher| Some(&it.dialog) == remote_dialog(request).as_ref();
        shared.watchers.get(tag).filter(|it| is_it(it) && !it.is_poll).ok_or((481, ""))
    }

    fn new_watcher(shared: &Shared, request: &Message, is_poll: bool) -> Result<Watcher, Refusal> {
        let event = request.header(HeaderName::Event).unwrap_or("");
        if main_value(event) != "presence" {
            return Err((489, ""));
        }
        let is_read = |it| matches!(&*main_value(it), PIDF | "application/*" | "*/*");
        if request.has(HeaderName::Accept) && !request.values(HeaderName::Accept).any(is_read) {
            return Err((406, ""));
        }
        let pair = Pair::of_request(request, &shared.config)?;
        if shared.watchers.room() <= shared.open_writes() {
            return Err((503, "Too Many Subscriptions"));
        }
        let (Ok(from), Ok(to), Ok(uri), Some(dialog)) =
            (request.from(), request.to(), request.request_uri(), remote_dialog(request))
        else {
            return Err((400, ""));
        };
        if from.uri_str.len() + to.uri_str.len() + event.len() > DIALOG_BYTES_MAX {
            return Err((513, ""));
        }
        let host = match uri.user_decoded().contains(['*', '@']) {
            true => shared.config.sip_domain.clone(),
            false => Jid::parse(&pair.contact).domain,
        };
        Ok(Watcher {
            pair,
            node: shared.node,
            dialog,
            local: to.uri_str.to_owned(),
            remote: from.uri_str.to_owned(),
            event: event.to_owned(),
            entity: format!("sip:{}@{host}", uri.user().unwrap_or("")),
            began_ms: shared.now_ms,
            until_ms: shared.now_ms,
            is_poll,
        })
    }
}

/// A value without its parameters, in lower case.
fn main_value(value: &str) -> String {
    value.split(';').next().unwrap_or("").trim().to_ascii_lowercase()
}

fn expires(request: &Message) -> Result<u32, Refusal> {
    match request.number(HeaderName::Expires).map_err(|_| (400, ""))? {
        Some(1..EXPIRES_MIN_S) => Err((423, "")),
        wanted => Ok(wanted.unwrap_or(EXPIRES_MAX_S).min(EXPIRES_MAX_S)),
    }
}

fn remote_dialog(request: &Message) -> Option<RemoteDialog> {
    let call_id = request.call_id().ok()?.to_owned();
    Some(RemoteDialog { call_id, tag: request.from_tag().to_owned() })
}

fn notice(request: &Message) -> Option<Notice> {
    let value = request.header(HeaderName::SubscriptionState)?;
    let params = Params(value.split_once(';').map_or("", |(_, params)| params));
    let reason = params.get("reason").map(str::to_ascii_lowercase);
    let (state, seconds) = match (&*main_value(value), reason.as_deref()) {
        ("active", _) => {
            (SubscriptionState::Active(Availability::of_pidf(request.body())), "expires")
        }
        ("terminated", Some("noresource")) => (SubscriptionState::NoResource, "expires"),
        ("terminated", Some("rejected")) => (SubscriptionState::Rejected, "expires"),
        ("terminated", _) => (SubscriptionState::Interrupted, "retry-after"),
        _ => (SubscriptionState::Pending, "expires"),
    };
    Some(Notice {
        tag: request.to_tag()?.to_owned(),
        dialog: remote_dialog(request)?,
        seq: request.cseq().ok()?.number,
        state,
        seconds: params.get(seconds).and_then(|it| it.parse().ok()),
    })
}

fn response(request: &Message, (status, reason): Refusal, tag: &str) -> sip::Builder {
    let mut out = sip::response(request, status, reason, Some(tag), None);
    match status {
        405 => _ = out.header(HeaderName::Allow, "MESSAGE, SUBSCRIBE, NOTIFY, OPTIONS"),
        406 => _ = out.header(HeaderName::Accept, PIDF),
        415 => {
            out.header(HeaderName::Accept, "text/plain, message/cpim");
            out.header(HeaderName::AcceptEncoding, "identity");
        }
        423 => _ = out.header(HeaderName::MinExpires, EXPIRES_MIN_S),
        489 => _ = out.header(HeaderName::AllowEvents, "presence"),
        _ => {}
    }
    out
}
