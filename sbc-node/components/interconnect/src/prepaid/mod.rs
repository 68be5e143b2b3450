//! Prepaid calls by Diameter Ro: answers the core's question for credit, renews that credit, and ends a call
//! that has used it up.
//!
//! The core reports the calls. The node that has a call claims its row.

mod session;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::Sample;
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_config::interconnect::{OnFailure, PrepaidConfig};
use sbc_core::call_id::CallId;
use sbc_core::consult::{Charge, Question, Reply};
use sbc_core::contract::{ChargedCall, ComponentOrder, Input};
use sbc_core::sip::bare_user;
use sbc_diameter::{Application, Client, CreditAnswer, CreditRequest, SUCCESS, ServerRequest};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_files::time::unix_ms;
use sbc_policy::services::PendingQuestion;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::rows::{self, Rows};
use session::{NOT_APPLICABLE, Parties, Session};

const FOLDER: &str = "credit/call/";
const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_SEARCH: u64 = 4;
/// A leg that a transfer moves belongs to no call for a moment.
const ABSENT_MS: u64 = 1_000;
/// A change of the wall clock by this much is a jump, which must not count as talk time.
const JUMP_MS: i64 = 500;
const RETRY_MS: u64 = 2_000;
/// The last report of a call is given up after this time.
const LAST_REPORT_MS: u64 = 3_600_000;
const STOP_WITHIN: Duration = Duration::from_secs(2);
const SESSIONS_MAX: usize = 200_000;

pub(crate) struct Prepaid {
    rows: Arc<Rows>,
    shards: Arc<Shards>,
    runtime: Handle,
    /// The server, and the tasks that end with it.
    running: Mutex<Option<(Arc<Server>, JoinSet<()>)>>,
    calls: Mutex<HashMap<CallId, ChargedCall>>,
    /// By the name of their row.
    sessions: Mutex<HashMap<String, Entry>>,
    /// The reason why a connected peer has not answered the last request.
    failure: Mutex<Option<String>>,
    /// Requests that were granted, that were refused, and that had no answer.
    counts: [AtomicU64; 3],
}

pub(crate) struct Server {
    config: PrepaidConfig,
    client: Client,
}

struct Entry {
    session: Session,
    /// The value of its row.
    stored: Bytes,
    /// The session has changed in more than its open request.
    is_changed: bool,
    is_busy: bool,
    /// The last time that a shard had its call.
    seen_ms: u64,
    /// The open request may have reached the server.
    was_sent: bool,
    /// The time of the next try, if the open request has had no answer.
    retry_ms: Option<u64>,
}

impl Entry {
    fn new(session: Session, stored: Bytes) -> Entry {
        let was_sent = session.has_open_request();
        let seen_ms = unix_ms();
        Entry {
            session,
            stored,
            is_changed: true,
            is_busy: false,
            seen_ms,
            was_sent,
            retry_ms: None,
        }
    }
}

impl Prepaid {
    pub(crate) fn new(rows: Arc<Rows>, shards: Arc<Shards>, runtime: Handle) -> Prepaid {
        Prepaid {
            rows,
            shards,
            runtime,
            running: Mutex::default(),
            calls: Mutex::default(),
            sessions: Mutex::default(),
            failure: Mutex::default(),
            counts: Default::default(),
        }
    }

    fn server(&self) -> Option<Arc<Server>> {
        self.running.lock().as_ref().map(|(server, _)| Arc::clone(server))
    }

    pub(crate) fn prepare(
        &self,
        config: Option<&PrepaidConfig>,
        node: &str,
    ) -> anyhow::Result<Option<Arc<Server>>> {
        let Some(config) = config else { return Ok(None) };
        if let Some(known) = self.server().filter(|known| known.config == *config) {
            return Ok(Some(known));
        }
        let client = Client::new(&config.peers, node, Application::CreditControl)?;
        Ok(Some(Arc::new(Server { config: config.clone(), client })))
    }

    pub(crate) fn activate(self: &Arc<Self>, server: Option<Arc<Server>>) {
        if self.server().map(|it| Arc::as_ptr(&it)) == server.as_ref().map(Arc::as_ptr) {
            return;
        }
        *self.failure.lock() = None;
        if server.is_none() {
            let names: Vec<String> = self.sessions.lock().drain().map(|(name, _)| name).collect();
            let rows = Arc::clone(&self.rows);
            self.runtime
                .spawn(async move { join_all(names.iter().map(|it| rows.delete(it))).await });
        }
        *self.running.lock() = server.map(|server| {
            let mut task = JoinSet::new();
            let run = Arc::clone(self).run(Arc::clone(&server));
            task.spawn_on(supervised("prepaid calls", run), &self.runtime);
            (server, task)
        });
    }

    async fn run(self: Arc<Self>, server: Arc<Server>) {
        let on_request = |id: &str, request| {
            let mut sessions = self.sessions.lock();
            let Some(entry) = sessions.get_mut(&row_of(id)) else { return false };
            match request {
                ServerRequest::Abort => entry.session.abort(),
                ServerRequest::Reauthorise => entry.session.reauthorise(),
            }
            entry.is_changed = true;
            true
        };
        let ticks = async {
            let began = std::time::Instant::now();
            let clock_at_begin = || {
                unix_ms().cast_signed() - i64::try_from(began.elapsed().as_millis()).unwrap_or(0)
            };
            let mut known = clock_at_begin();
            for tick in 0.. {
                sleep(TICK).await;
                let jump_ms = clock_at_begin() - known;
                known += jump_ms;
                if jump_ms.abs() >= JUMP_MS {
                    self.sessions.lock().values_mut().for_each(|entry| entry.shift(jump_ms));
                }
                if self.rows.has_lease() && u64::is_multiple_of(tick, TICKS_PER_SEARCH) {
                    self.claim_sessions();
                }
                self.follow_calls(&server).await;
            }
        };
        tokio::join!(server.client.run(&on_request), ticks);
    }

    pub(crate) fn ask(self: &Arc<Self>, pending: PendingQuestion) -> Option<PendingQuestion> {
        let (Question::Credit(charge) | Question::CreditUnused(charge), Some(server)) =
            (&*pending.question, self.server())
        else {
            return Some(pending);
        };
        let parties = Parties::of(charge);
        let call = charge.id;
        let prepaid = Arc::clone(self);
        self.runtime.spawn(async move {
            let reply = Reply::Credited(if matches!(*pending.question, Question::Credit(_)) {
                prepaid.authorise(&server, call, parties).await
            } else {
                prepaid.end_unused(&parties);
                Ok(())
            });
            if let Some(shard) = prepaid.shards.handles.get(pending.shard) {
                shard.put(Command::Input(Input::Answered { id: pending.id, reply })).await;
            }
        });
        None
    }

    /// Sends the initial request. The error is the status that refuses the call.
    async fn authorise(&self, server: &Server, call: CallId, parties: Parties) -> Result<(), u16> {
        let unanswered =
            if server.config.on_failure == OnFailure::Continue { Ok(()) } else { Err(503) };
        if self.sessions.lock().len() >= SESSIONS_MAX {
            return unanswered;
        }
        let realm = &server.config.peers.origin_realm;
        let id = format!("{realm};{call};{}", rand::random::<u32>());
        let mut session = Session::new(id, self.rows.node(), call.0, parties);
        let Some(request) = session.request() else { return unanswered };
        let Some(answer) = self.send(server, request).await else { return unanswered };
        session.take_clock(self.rows.clock_offset_ms());
        session.take_answer(unix_ms(), &answer);
        // A party pays only for its last target.
        self.end_unused(&session.parties);
        if answer.result == SUCCESS {
            self.sessions.lock().insert(row_of(&session.id), Entry::new(session, Bytes::new()));
        }
        match answer.result {
            SUCCESS if answer.granted_s > 0 => Ok(()),
            NOT_APPLICABLE => Ok(()),
            // DIAMETER_CREDIT_LIMIT_REACHED
            SUCCESS | 4012 => Err(402),
            _ => Err(403),
        }
    }

    /// Ends this payer's earlier sessions for the call, with no time used.
    fn end_unused(&self, parties: &Parties) {
        let mut sessions = self.sessions.lock();
        let unused = sessions.values_mut().filter(|it| it.session.parties.has_payer_of(parties));
        unused.for_each(|it| it.session.end(0));
    }

    /// `None` if no server has answered.
    async fn send(&self, server: &Server, request: CreditRequest) -> Option<CreditAnswer> {
        let PrepaidConfig { quota_s, rating_group, .. } = server.config;
        let request = CreditRequest { requested_s: quota_s, rating_group, ..request };
        let result = server.client.credit(&request).await;
        let [granted, refused, unanswered] = &self.counts;
        let count = match &result {
            Ok(answer) if matches!(answer.result, SUCCESS | NOT_APPLICABLE) => granted,
            Ok(_) => refused,
            Err(_) => unanswered,
        };
        count.fetch_add(1, Ordering::Relaxed);
        *self.failure.lock() =
            result.as_ref().err().filter(|_| server.client.connected() > 0).cloned();
        result.ok()
    }

    pub(crate) fn report(&self, id: CallId, call: &ChargedCall) {
        match call.end {
            Some(_) => self.calls.lock().remove(&id),
            None => self.calls.lock().insert(id, call.clone()),
        };
    }

    /// The call of each session on this node.
    fn find_calls(&self, keys: &[(CallId, Option<String>)]) -> Vec<Option<(CallId, ChargedCall)>> {
        let calls = self.calls.lock();
        let mut by_tag: HashMap<&str, CallId> = HashMap::new();
        for (id, call) in calls.iter() {
            by_tag.extend(call.answered.iter().flat_map(|it| &it.1).map(|tag| (&**tag, *id)));
        }
        let find = |(id, tag): &(CallId, Option<String>)| {
            let id = tag.as_deref().map_or(Some(id), |tag| by_tag.get(tag))?;
            Some((*id, calls.get(id)?.clone()))
        };
        keys.iter().map(find).collect()
    }

    /// Takes the rows whose calls have come here, and those whose calls have ended with their node.
    fn claim_sessions(&self) {
        let mut foreign: Vec<(String, Bytes)> = Vec::new();
        {
            let sessions = self.sessions.lock();
            self.rows.scan(FOLDER, |name, value| {
                if !sessions.contains_key(name) {
                    foreign.push((name.to_owned(), Bytes::copy_from_slice(value)));
                }
                true
            });
        }
        let read = |(name, stored): (String, Bytes)| {
            Some((serde_json::from_slice::<Session>(&stored).ok()?, name, stored))
        };
        let foreign: Vec<_> = foreign.into_iter().filter_map(read).collect();
        let keys: Vec<_> = foreign.iter().map(|(session, ..)| key_of(session)).collect();
        let calls = self.find_calls(&keys);
        for ((mut session, name, stored), call) in foreign.into_iter().zip(calls) {
            session.take_clock(self.rows.clock_offset_ms());
            let answered_ms = session.answered.as_ref().map_or(0, |(at_ms, _)| *at_ms);
            if let Some(since_ms) = self.rows.unserved_since(answered_ms) {
                session.note_silence(Some(since_ms), unix_ms());
            }
            if call.is_none() {
                let has_owner = self.rows.is_other_live_node(session.owner);
                if has_owner || self.rows.has_call(CallId(session.call)) {
                    continue;
                }
                session.end_unseen(unix_ms());
            }
            // The first write of the entry claims the row, before any request is sent.
            session.owner = self.rows.node();
            self.sessions.lock().entry(name).or_insert(Entry::new(session, stored));
        }
    }

    /// Compares the sessions with their calls, ends those without credit, and begins the work that is due.
    async fn follow_calls(self: &Arc<Self>, server: &Arc<Server>) {
        let (names, keys): (Vec<_>, Vec<_>) = self
            .sessions
            .lock()
            .iter()
            .map(|(name, it)| (name.clone(), key_of(&it.session)))
            .unzip();
        let calls = self.find_calls(&keys);
        let now_ms = unix_ms();
        let has_lease = self.rows.has_lease();
        let mut spent = Vec::new();
        for (name, call) in names.into_iter().zip(calls) {
            let mut sessions = self.sessions.lock();
            let Some(entry) = sessions.get_mut(&name) else { continue };
            let is_here = call.is_some();
            if let Some(call) = call {
                entry.see(call, now_ms);
            } else if now_ms >= entry.seen_ms + ABSENT_MS {
                if self.rows.has_call(CallId(entry.session.call)) {
                    // The call has moved, and its next node will claim the row.
                    if !entry.is_busy && self.rows.bytes(&name) != entry.stored {
                        sessions.remove(&name);
                    }
                    continue;
                }
                entry.session.end(entry.seen_ms);
            }
            // Without a lease, this node only watches: another one may have taken its calls over.
            if !has_lease {
                continue;
            }
            let gives_up =
                entry.retry_ms.is_some() && server.config.on_failure == OnFailure::Terminate;
            if is_here && entry.session.is_spent(now_ms, gives_up) {
                spent.push(CallId(entry.session.call));
            }
            if !entry.is_busy
                && (is_here || entry.session.ended_ms().is_some())
                && entry.has_work(now_ms)
            {
                entry.is_busy = true;
                let (prepaid, server) = (Arc::clone(self), Arc::clone(server));
                tokio::spawn(async move { prepaid.work(&server, &name).await });
            }
        }
        for call in spent {
            self.shards.broadcast(|| Input::Order(Box::new(ComponentOrder::NoCredit(call)))).await;
        }
    }

    /// Writes a session, sends its open request, and writes the answer.
    async fn work(&self, server: &Server, name: &str) {
        if self.save(name).await
            && let Some(Some(request)) = self.with(name, Entry::take_request)
        {
            let answer = self.send(server, request).await;
            self.with(name, |entry| entry.take_answer(answer.as_ref(), unix_ms()));
            self.save(name).await;
        }
        self.with(name, |entry| entry.is_busy = false);
    }

    fn with<R>(&self, name: &str, act: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        self.sessions.lock().get_mut(name).map(act)
    }

    /// Writes or deletes the row of a session. Returns whether this node goes on with it.
    async fn save(&self, name: &str) -> bool {
        let Some((old, new)) = self.with(name, Entry::next_row) else { return false };
        let is_unchanged = new.as_ref().map_or(old.is_empty(), |new| *new == old);
        let is_written = is_unchanged || self.rows.swap(name, &old, new.clone()).await;
        let stored = if is_written { new.unwrap_or_default() } else { self.rows.bytes(name) };
        // An unconfirmed write may have been applied after all.
        let owner = serde_json::from_slice::<Session>(&stored).ok().map(|row| row.owner);
        let is_ours = owner == Some(self.rows.node()) || (!is_written && stored == old);
        if !is_ours {
            self.sessions.lock().remove(name);
        }
        self.with(name, |entry| {
            entry.stored = stored;
            entry.is_changed |= !is_written;
        });
        is_written && is_ours
    }

    /// Reports the calls that no other node will carry on. The shards have ended.
    pub(crate) async fn stop(&self) {
        let Some(server) = self.server() else { return };
        let mut names = Vec::new();
        for (name, entry) in self.sessions.lock().iter_mut() {
            if !entry.is_busy && !self.rows.has_call(CallId(entry.session.call)) {
                entry.session.end(entry.seen_ms);
                entry.session.advance(unix_ms());
                names.push(name.clone());
            }
        }
        let _ = timeout(STOP_WITHIN, join_all(names.iter().map(|it| self.work(&server, it)))).await;
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let Some(server) = self.server() else { return Vec::new() };
        let mut problems = server.client.faults();
        problems.extend(self.failure.lock().clone().filter(|why| !problems.contains(why)));
        problems.iter().map(|why| Alarm::new(AlarmKind::Billing, "prepaid", why)).collect()
    }

    pub(crate) fn samples(&self, out: &mut Vec<Sample>) {
        if self.server().is_none() {
            return;
        }
        for (result, count) in ["granted", "refused", "unanswered"].into_iter().zip(&self.counts) {
            samples! { out;
                /// Credit-Control-Requests of `[prepaid]`.
                counter "sbc_credit_requests" {result} = count;
            }
        }
        samples! { out;
            /// Credit sessions of prepaid calls on this node.
            gauge "sbc_credit_sessions" = self.sessions.lock().len();
        }
    }
}

impl Parties {
    fn of(charge: &Charge) -> Parties {
        let number = |user: &str| bare_user(user, false).chars().take(128).collect::<String>();
        Parties {
            call: charge.id.to_string(),
            trunk: charge.trunk.to_string(),
            user: charge.payer.user.as_ref().map(ToString::to_string).unwrap_or_default(),
            caller: number(charge.payer.number.as_deref().unwrap_or("")),
            called: number(&charge.called),
            is_forwarder: charge.is_forwarder,
        }
    }
}

impl Entry {
    fn see(&mut self, (id, call): (CallId, ChargedCall), now_ms: u64) {
        let session = &mut self.session;
        self.seen_ms = now_ms;
        self.is_changed |= session.call != id.0;
        session.call = id.0;
        if session.answered.is_none() && call.answered.is_some() && session.ended_ms().is_none() {
            session.answered = call.answered.map(|(at_ms, [_, b])| (at_ms, b.to_string()));
            self.is_changed = true;
        }
        self.is_changed |= session.is_silent() != call.silent_since_ms.is_some();
        session.note_silence(call.silent_since_ms, now_ms);
    }

    fn shift(&mut self, by_ms: i64) {
        self.session.shift(by_ms);
        self.seen_ms = self.seen_ms.saturating_add_signed(by_ms);
        self.retry_ms = self.retry_ms.map(|at| at.saturating_add_signed(by_ms));
        self.is_changed = true;
    }

    fn has_work(&mut self, now_ms: u64) -> bool {
        self.session.advance(now_ms);
        let is_due = self.retry_ms.is_none_or(|at| now_ms >= at);
        is_due && (self.is_changed || self.session.has_open_request() || self.session.is_over())
    }

    /// The value of the row, and its next one; `None` deletes it.
    fn next_row(&mut self) -> (Bytes, Option<Bytes>) {
        self.is_changed = false;
        let is_given_up =
            self.session.ended_ms().is_some() && unix_ms() > self.seen_ms + LAST_REPORT_MS;
        let is_needed = !self.session.is_over() && !is_given_up;
        (self.stored.clone(), is_needed.then(|| rows::encode(&self.session)))
    }

    fn take_request(&mut self) -> Option<CreditRequest> {
        let request = self.session.request()?;
        Some(CreditRequest { is_repeated: std::mem::replace(&mut self.was_sent, true), ..request })
    }

    fn take_answer(&mut self, answer: Option<&CreditAnswer>, now_ms: u64) {
        self.retry_ms = answer.is_none().then_some(now_ms + RETRY_MS);
        if let Some(answer) = answer {
            self.session.take_answer(now_ms, answer);
            self.was_sent = false;
        }
    }
}

/// The realm is left out, because the name of an item is short.
fn row_of(session_id: &str) -> String {
    format!("{FOLDER}{}", session_id.split_once(';').map_or(session_id, |(_, rest)| rest))
}

fn key_of(session: &Session) -> (CallId, Option<String>) {
    (CallId(session.call), session.answered.as_ref().map(|(_, tag)| tag.clone()))
}
