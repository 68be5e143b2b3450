//! Holds the 200 to a REGISTER until its bindings are committed, so that a takeover does not undo what
//! a phone was promised. A refresh that writes nothing does not wait.

use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::Cx;
use crate::contract::{Output, Record, StoreId};
use crate::net::Flow;
use crate::registrar::{AorRecord, AorState, RegistrarReply, aor_of, contact_key};
use crate::sip::Message;
use crate::transaction::ServerId;

/// The longest wait for a commit. It outlasts an election, and a lease: a node that is cut off must
/// notice that before it answers.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);
/// The time for which a node without a majority confirms no change of contacts. A transaction over UDP
/// lasts longer, so one of its retransmissions is answered.
const MAJORITY_WITHIN: Duration = Duration::from_secs(20);
/// The most responses of a shard that wait. Further ones leave at once.
const HELD_MAX: usize = 32_768;

/// A REGISTER that was carried out, with its answer.
pub struct AnsweredRegister {
    pub flow: Flow,
    pub request: Message,
    pub reply: RegistrarReply,
    pub path: ReplyPath,
}

impl AnsweredRegister {
    pub(crate) fn aor(&self) -> Option<String> {
        aor_of(&self.request.to().ok()?.uri().ok()?)
    }
}

/// The path by which the response to a REGISTER leaves.
#[derive(Clone, Copy, Debug)]
pub enum ReplyPath {
    /// The request was handled before the transaction layer. It has a transaction only if its
    /// answer cannot be repeated.
    Stateless(Option<ServerId>),
    /// The SBC is the registrar.
    Registrar(ServerId),
    /// A core registrar has accepted the request, for this long unless it only lists contacts.
    Cache { server: ServerId, seconds: Option<u32> },
}

impl ReplyPath {
    pub fn server(self) -> Option<ServerId> {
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
    /// It deletes nothing, and its request has added nothing.
    is_refresh: bool,
    waiting: Vec<AnsweredRegister>,
}

/// The result of a write for those who have waited.
pub struct FinishedWrite {
    pub aor: Box<str>,
    /// The keys of its contacts, without those that a later write has too.
    pub contacts: Vec<u64>,
    /// An earlier write has its contacts already, for a shorter time.
    pub is_refresh: bool,
    pub waiting: Vec<AnsweredRegister>,
}

/// The responses of one shard that wait.
#[derive(Default)]
pub struct HeldRegisters {
    /// The writes under way for each address of record, oldest first.
    writes: HashMap<Box<str>, Vec<Write>>,
    aors: HashMap<StoreId, Box<str>>,
    held: usize,
    /// The time of the first write that has failed since the node last had a majority.
    failing_since: Option<Instant>,
}

impl HeldRegisters {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Notes a write without a lease. True until [`MAJORITY_WITHIN`] after the first one.
    pub fn awaits_majority(&mut self, now: Instant) -> bool {
        now < *self.failing_since.get_or_insert(now) + MAJORITY_WITHIN
    }

    pub fn majority_is_back(&mut self) {
        self.failing_since = None;
    }

    fn begin(&mut self, id: StoreId, record: &AorRecord, reply: &RegistrarReply) {
        let written = record.bindings.iter().map(|binding| contact_key(&binding.contact));
        let contacts = written.chain(record.gone.iter().map(|gone| gone.contact)).collect();
        let is_refresh = record.gone.is_empty() && reply.arrival.is_none();
        let write = Write { id, contacts, is_refresh, waiting: Vec::new() };
        self.writes.entry(record.aor.clone()).or_default().push(write);
        self.aors.insert(id, record.aor.clone());
    }

    /// Ends a write, and returns the responses that waited for it; `None` if it is not a write of
    /// bindings.
    pub fn finish(&mut self, id: StoreId) -> Option<FinishedWrite> {
        let aor = self.aors.remove(&id)?;
        let writes = self.writes.get_mut(&aor)?;
        let Write { mut contacts, is_refresh, waiting, .. } =
            writes.remove(writes.iter().position(|write| write.id == id)?);
        contacts.retain(|key| writes.iter().all(|other| !other.contacts.contains(key)));
        if writes.is_empty() {
            self.writes.remove(&aor);
        }
        self.held -= waiting.len();
        Some(FinishedWrite { aor, contacts, is_refresh, waiting })
    }

    /// The replicated state of a user without the contacts that are being written: the log will have
    /// these writes after it. `None` if nothing is being written.
    pub fn without_outdated(&self, state: &AorState) -> Option<AorState> {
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
    pub fn hold_register(&mut self, answered: AnsweredRegister) -> Option<AnsweredRegister> {
        let Some(aor) = self.aor_that_may_wait(&answered) else { return Some(answered) };
        while let Some(record) =
            self.users.registrar.as_mut().and_then(|r| r.bindings().take_write(&aor))
        {
            let id = StoreId(self.next_id());
            self.users.held_registers.begin(id, &record, &answered.reply);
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
        if answered.reply.status != 200 || (!has_writes && self.users.held_registers.is_empty()) {
            return None;
        }
        let aliases = &self.users.registrar.as_ref()?.policy().domain_aliases;
        answered.aor().map(|aor| aliases.resolve(aor))
    }
}
