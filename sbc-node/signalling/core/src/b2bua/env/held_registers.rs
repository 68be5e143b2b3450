//! Holds the 200 to a REGISTER until its bindings are committed, so that a takeover does not undo what
//! a phone was promised. A refresh that writes nothing does not wait.

use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::Cx;
use crate::contract::{Output, Record, StoreId};
use crate::net::Flow;
use crate::registrar::{AorRecord, AorState, Gone, RegistrarReply, aor_of, contact_key};
use crate::sip::{HeaderName, Message};
use crate::transaction::ServerId;

/// The longest wait for a commit. It outlasts an election, and a lease: a node that is cut off must
/// notice that before it answers.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);
/// The most responses of a shard that wait. Further ones leave at once.
const HELD_MAX: usize = 32_768;
/// The time for which a phone repeats a request (RFC 3261 §17.1.2.2, timer F).
const REPEATED_FOR: Duration = Duration::from_secs(32);

/// A REGISTER that was carried out, with its answer.
pub(crate) struct AnsweredRegister {
    pub(crate) flow: Flow,
    pub(crate) request: Message,
    pub(crate) reply: RegistrarReply,
    pub(crate) path: ReplyPath,
}

impl AnsweredRegister {
    pub(crate) fn aor(&self) -> Option<String> {
        aor_of(&self.request.to().ok()?.uri().ok()?)
    }
}

/// The way by which the response to a REGISTER leaves.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyPath {
    /// The request was handled before the transaction layer. It has a transaction only if its
    /// answer cannot be repeated.
    Stateless(Option<ServerId>),
    /// The SBC is the registrar.
    Registrar(ServerId),
    /// A core registrar has accepted the request, for this long unless it only lists contacts.
    Cache { server: ServerId, seconds: Option<u32> },
}

impl ReplyPath {
    pub(crate) fn server(self) -> Option<ServerId> {
        match self {
            ReplyPath::Stateless(server) => server,
            ReplyPath::Registrar(server) | ReplyPath::Cache { server, .. } => Some(server),
        }
    }
}

/// A write of bindings that responses wait for.
struct Write {
    id: StoreId,
    /// The keys of the contacts that it writes or deletes.
    contacts: Vec<u64>,
    gone: Vec<Gone>,
    waiting: Vec<AnsweredRegister>,
}

/// The result of a write for those who have waited.
pub(crate) struct FinishedWrite {
    pub(crate) waiting: Vec<AnsweredRegister>,
    aor: Box<str>,
    gone: Vec<Gone>,
}

/// A change that the registrar has made, and that was neither committed nor confirmed. Its repetition
/// changes nothing there, so it would get a 200 without a write.
struct Unconfirmed {
    gone: Vec<Gone>,
    until: Instant,
}

/// The responses of one shard that wait.
#[derive(Default)]
pub(crate) struct HeldRegisters {
    /// The writes under way for each address of record, oldest first.
    writes: HashMap<Box<str>, Vec<Write>>,
    aors: HashMap<StoreId, Box<str>>,
    held: usize,
    /// By address of record and Call-ID.
    unconfirmed: HashMap<(Box<str>, Box<str>), Unconfirmed>,
    /// The time at which the last of them is over.
    unconfirmed_until: Option<Instant>,
}

impl HeldRegisters {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    fn begin(&mut self, id: StoreId, record: &AorRecord) {
        let written = record.bindings.iter().map(|binding| contact_key(&binding.contact));
        let contacts = written.chain(record.gone.iter().map(|gone| gone.contact)).collect();
        let write = Write { id, contacts, gone: record.gone.clone(), waiting: Vec::new() };
        self.writes.entry(record.aor.clone()).or_default().push(write);
        self.aors.insert(id, record.aor.clone());
    }

    /// Ends a write, and returns the responses that waited for it; `None` if it is not a write of
    /// bindings.
    pub(crate) fn finish(&mut self, id: StoreId) -> Option<FinishedWrite> {
        let aor = self.aors.remove(&id)?;
        let writes = self.writes.get_mut(&aor)?;
        let write = writes.remove(writes.iter().position(|write| write.id == id)?);
        if writes.is_empty() {
            self.writes.remove(&aor);
        }
        self.held -= write.waiting.len();
        Some(FinishedWrite { waiting: write.waiting, aor, gone: write.gone })
    }

    /// Notes that the phones which waited for a write have to ask again.
    pub(crate) fn expect_repetitions(&mut self, now: Instant, write: &FinishedWrite) {
        if self.unconfirmed.len() >= HELD_MAX {
            return;
        }
        for call_id in write.waiting.iter().filter_map(|answered| answered.request.call_id().ok()) {
            let change = Unconfirmed { gone: write.gone.clone(), until: now + REPEATED_FOR };
            self.unconfirmed.insert((write.aor.clone(), call_id.into()), change);
        }
        self.unconfirmed_until = Some(now + REPEATED_FOR);
    }

    /// Returns the deletions of the change that a request repeats, if it does.
    fn take_unconfirmed(
        &mut self,
        now: Instant,
        aor: &str,
        request: &Message,
    ) -> Option<Vec<Gone>> {
        if self.unconfirmed_until.take_if(|until| *until < now).is_some() {
            self.unconfirmed = HashMap::new();
        }
        // A request without Contact only asks for the bindings.
        if self.unconfirmed.is_empty() || request.header(HeaderName::Contact).is_none() {
            return None;
        }
        let change = self.unconfirmed.remove(&(aor.into(), request.call_id().ok()?.into()))?;
        (now <= change.until).then_some(change.gone)
    }

    /// The replicated state of a user without the contacts that are being written: the log will have
    /// these writes after it. `None` if nothing is being written.
    pub(crate) fn without_outdated(&self, state: &AorState) -> Option<AorState> {
        let writes = self.writes.get(&state.aor)?;
        let stays = |key: u64| writes.iter().all(|write| !write.contacts.contains(&key));
        let mut state = state.clone();
        state.deleted.retain(|key| stays(*key));
        state.bindings.retain(|held| held.ours || stays(contact_key(&held.record.contact)));
        Some(state)
    }
}

impl Cx<'_> {
    /// Keeps a 200 while bindings of its user are being written, by this request or by an earlier
    /// copy of it. Returns the response if it must leave now.
    pub(crate) fn hold_register(&mut self, answered: AnsweredRegister) -> Option<AnsweredRegister> {
        let Some(aor) = self.aor_that_may_wait(&answered) else { return Some(answered) };
        if let Some(gone) =
            self.users.held_registers.take_unconfirmed(self.now, &aor, &answered.request)
            && let Some(registrar) = &mut self.users.registrar
        {
            registrar.bindings().rewrite(self.now, &aor, gone);
        }
        while let Some(record) =
            self.users.registrar.as_mut().and_then(|r| r.bindings().take_write(&aor))
        {
            let id = StoreId(self.next_id());
            self.users.held_registers.begin(id, &record);
            let record = Record::Aor(Box::new(record));
            self.env.out.push_back(Output::Store { id, wait: Some(COMMIT_WITHIN), record });
        }
        let registers = &mut self.users.held_registers;
        let Some(write) = registers.writes.get_mut(&*aor).and_then(|writes| writes.last_mut())
        else {
            return Some(answered);
        };
        if registers.held >= HELD_MAX {
            self.env.stats.registers_unreplicated += 1;
            return Some(answered);
        }
        registers.held += 1;
        write.waiting.push(answered);
        None
    }

    /// The address of record of a 200, unless no bindings at all are being written.
    fn aor_that_may_wait(&mut self, answered: &AnsweredRegister) -> Option<String> {
        let has_writes = self.users.registrar.as_mut()?.bindings().has_writes();
        let registers = &self.users.held_registers;
        let is_settled = !has_writes && registers.is_empty() && registers.unconfirmed.is_empty();
        if answered.reply.status != 200 || is_settled {
            return None;
        }
        let aliases = &self.users.registrar.as_ref()?.policy().domain_aliases;
        answered.aor().map(|aor| aliases.resolve(aor))
    }
}
