//! The calls of one user, on this node and on others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Package, Presence, Value};

/// Calls of one user that BLF shows; further ones are ignored.
const CALLS_MAX: usize = 32;
/// The time for which the calls of a dead node are kept, so that another node can take them over.
const GRACE: Duration = Duration::from_secs(2);
/// Rows about calls expire after this time, in case no node deletes them.
const ROW_TTL: Duration = Duration::from_secs(24 * 3_600);

/// The dialog state of a user's call (RFC 4235 §3.7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CallPhase {
    /// The user has dialled, and nothing rings yet.
    Trying,
    /// It rings, here or at the far end.
    Early,
    Confirmed,
}

impl CallPhase {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            CallPhase::Trying => "trying",
            CallPhase::Early => "early",
            CallPhase::Confirmed => "confirmed",
        }
    }
}

/// One call of a user, with the dialog as the user's phone sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UserCall {
    /// Identifies the call and the user's side of it, on every node.
    pub id: Box<str>,
    pub phase: CallPhase,
    /// The user made the call.
    pub initiator: bool,
    /// The dialog, so that a colleague can pick up the call with Replaces (RFC 3891).
    pub call_id: Box<str>,
    /// The tag of the user's phone, and ours.
    pub local_tag: Box<str>,
    pub remote_tag: Box<str>,
    /// Display name and URI of the other party; empty if it withholds them.
    pub party_name: Box<str>,
    pub party: Box<str>,
}

impl UserCall {
    /// RFC 4235 has no state for do not disturb. Phones show a user with a confirmed dialog as busy.
    pub(super) fn do_not_disturb() -> UserCall {
        UserCall {
            id: "do-not-disturb".into(),
            phase: CallPhase::Confirmed,
            initiator: false,
            call_id: "".into(),
            local_tag: "".into(),
            remote_tag: "".into(),
            party_name: "".into(),
            party: "".into(),
        }
    }
}

/// The calls of one user.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// On this node.
    own: Vec<UserCall>,
    /// On other nodes.
    others: Vec<Elsewhere>,
    /// The replicated table has calls of this node.
    stored: bool,
}

#[derive(Debug)]
struct Elsewhere {
    node: u64,
    calls: Vec<UserCall>,
    /// Set if the node is gone: its calls are shown until this time.
    until: Option<Instant>,
}

impl Calls {
    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.others.is_empty()
    }

    /// All calls. A call that has just moved to this node is listed once.
    pub(super) fn all(&self) -> Vec<&UserCall> {
        let mut all: Vec<&UserCall> = self.own.iter().collect();
        for call in self.others.iter().flat_map(|node| &node.calls) {
            if !all.iter().any(|known| known.id == call.id) {
                all.push(call);
            }
        }
        all
    }
}

impl Presence {
    /// A call of a user on this node has changed; `None` if it is over.
    pub(super) fn call_changed(
        &mut self,
        now: Instant,
        aor: &str,
        id: &str,
        call: Option<Box<UserCall>>,
    ) {
        if call.is_none() && !self.resources.contains_key(aor) {
            return;
        }
        let aor = self.name_of(aor);
        let own = &mut self.resources.entry(aor.clone()).or_default().calls.own;
        let before = own.iter().position(|known| *known.id == *id);
        match (before, call) {
            (Some(at), Some(call)) => {
                if let Some(known) = own.get_mut(at) {
                    *known = *call;
                }
            }
            (Some(at), None) => drop(own.remove(at)),
            (None, Some(call)) if own.len() < CALLS_MAX => own.push(*call),
            (None, _) => {}
        }
        self.share_calls(&aor);
        self.calls_changed(now, &aor);
        self.tidy(&aor);
    }

    /// Replicates the calls of a user, if another node serves a subscription to the user.
    pub(super) fn share_calls(&mut self, aor: &Arc<str>) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        let mut watchers = resource.watchers.iter().filter_map(|at| self.watchers.get(*at));
        let wanted = watchers.any(|w| !w.here && w.package.properties().shows_calls);
        let calls = if wanted { resource.calls.own.clone() } else { Vec::new() };
        let stored = !calls.is_empty();
        // An empty list deletes the row, so it is written only if a row exists.
        if std::mem::replace(&mut resource.calls.stored, stored) || stored {
            self.store(aor, Value::Calls(calls), Some(ROW_TTL));
        }
    }

    /// Takes the calls of a user on another node. If that node is gone, its calls stay for a
    /// moment, so that BLF does not flicker while another node carries them on.
    pub(super) fn calls_written(
        &mut self,
        now: Instant,
        aor: &Arc<str>,
        node: u64,
        mut calls: Vec<UserCall>,
        gone: bool,
    ) {
        calls.truncate(CALLS_MAX);
        let others = &mut self.resources.entry(aor.clone()).or_default().calls.others;
        let known = others.iter().position(|other| other.node == node);
        let until = gone.then_some(now + GRACE);
        match known.and_then(|at| others.get_mut(at)) {
            Some(known) if gone => known.until = known.until.or(until),
            Some(known) => *known = Elsewhere { node, calls, until },
            None => others.push(Elsewhere { node, calls, until }),
        }
        others.retain(|other| !other.calls.is_empty());
        if let Some(until) = until {
            self.expires_at(until, aor);
        }
        self.calls_changed(now, aor);
        self.tidy(aor);
    }

    /// Forgets the calls of nodes that are gone.
    pub(super) fn expire_calls(&mut self, now: Instant, aor: &Arc<str>) {
        let Some(resource) = self.resources.get_mut(&**aor) else { return };
        let before = resource.calls.others.len();
        resource.calls.others.retain(|other| other.until.is_none_or(|until| until > now));
        if resource.calls.others.len() < before {
            self.calls_changed(now, aor);
        }
    }

    /// Notifies the watchers of every package that shows the calls of a user.
    fn calls_changed(&mut self, now: Instant, aor: &str) {
        for &package in Package::ALL {
            if package.properties().shows_calls {
                self.changed(now, aor, package);
            }
        }
    }
}
