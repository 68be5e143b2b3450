//! Finds the phones that register from another address, so that their calls can follow them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Bindings;
use super::generations::Generations;
use crate::net::{Flow, Transport};
use crate::registrar::binding::{Binding, LocatedContact};
use crate::sip::UriRef;
use crate::sip::value::parse_ip;

/// Each batch of moves makes every shard read through its calls. So there is one in this time, or when it
/// has this many.
const BATCH_TIME: Duration = Duration::from_millis(100);
const BATCH_MAX: usize = 4_096;
/// Users in one generation of [`Departures`].
const DEPARTURES_MAX: usize = 4_096;
/// The time for which a phone without a binding is recognised when it returns.
const RETURNS_WITHIN_S: u32 = 300;

/// A phone that has registered from another address, at any node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PhoneMove {
    pub aor: Box<str>,
    pub former_contact: Box<str>,
    pub former_flow: Flow,
    pub contact: LocatedContact,
}

/// The moves that the shards have yet to learn of.
#[derive(Debug)]
pub(super) struct Moves {
    pub(super) waiting: Vec<PhoneMove>,
    /// The earliest time for the next batch.
    pub(super) next: Instant,
}

/// The binding that each user has lost last, with the time. A phone may close its connection or
/// unregister before it registers from its new network.
#[derive(Debug, Default)]
pub(super) struct Departures(Generations<Box<str>, (u32, Binding), DEPARTURES_MAX>);

impl Departures {
    pub(super) fn insert(&mut self, now_s: u32, aor: &str, binding: &Binding) {
        self.0.insert(aor.into(), (now_s, binding.copy()));
    }

    /// Removes the former binding of the phone that has registered `new`.
    fn take(&mut self, now_s: u32, aor: &str, new: &Binding) -> Option<Binding> {
        let returns = |(left_s, former): &(u32, Binding)| {
            now_s.saturating_sub(*left_s) <= RETURNS_WITHIN_S && new.succeeds(former)
        };
        self.0.take_if(aor, returns).map(|(_, former)| former)
    }
}

impl Binding {
    /// Whether the phone of a binding that is gone has registered this one (RFC 3261 §10.2).
    fn succeeds(&self, gone: &Binding) -> bool {
        self.is_phone_of(gone)
            || (self.call_id() == gone.call_id() && self.instance() == gone.instance())
    }

    /// Whether requests for both bindings take the same path. A closed connection is not a new path.
    fn is_at_location_of(&self, former: &Binding) -> bool {
        if self.path() != former.path() {
            return false;
        }
        let is_reconnected = self.conn.is_some() && self.conn != former.conn;
        let is_same_flow =
            (self.transport, self.remote) == (former.transport, former.remote) && !is_reconnected;
        if self.by_flow() {
            return is_same_flow;
        }
        if self.contact() == former.contact() || names_flow(self.path()) {
            return true;
        }
        // A phone corrects its Contact once it has learnt its public address (RFC 3581).
        let address = address_of(self.contact());
        let names_source = address.is_some_and(|(host, port, _)| {
            (parse_ip(host), port) == (Some(self.remote.ip()), self.remote.port())
        });
        if names_source && self.path().is_empty() && is_same_flow {
            return true;
        }
        !former.by_flow() && address.is_some() && address == address_of(former.contact())
    }
}

/// The host, port and transport of a contact. Its other parts do not say where the phone is.
fn address_of(contact: &str) -> Option<(&str, u16, Option<&str>)> {
    let uri = UriRef::parse(contact).ok()?;
    let params = uri.params();
    let port = uri.port().unwrap_or(Transport::Udp.default_port());
    Some((params.get("maddr").unwrap_or(uri.host()), port, params.get("transport")))
}

/// Whether a proxy has written the phone's flow into Path: by RFC 5626 §5.1, or as Kamailio and OpenSIPS do.
fn names_flow(path: &str) -> bool {
    let mut names = path.split([';', '>']).skip(1).filter_map(|param| param.split('=').next());
    names.any(|name| name.eq_ignore_ascii_case("ob") || name.eq_ignore_ascii_case("received"))
}

impl Bindings {
    /// The next batch of moves, if one is due.
    pub fn poll_moves(&mut self, now: Instant) -> Option<Arc<[PhoneMove]>> {
        let Moves { waiting, next } = &mut self.moves;
        if waiting.is_empty() || (now < *next && waiting.len() < BATCH_MAX) {
            return None;
        }
        *next = now + BATCH_TIME;
        Some(std::mem::take(waiting).into())
    }

    /// Compares the bindings of a user with the `new` ones that replace them, and queues the moves.
    pub(super) fn find_moves(&mut self, now_s: u32, aor: &str, index: u32, new: &[Binding]) {
        let Some(old) = self.aors.get(index as usize).map(|entry| &entry.bindings) else { return };
        let is_same =
            |a: &Binding, b: &Binding| a.contact() == b.contact() && a.is_at_location_of(b);
        let is_gone = |former: &Binding| !new.iter().any(|b| is_same(b, former));
        for arrived in new.iter().filter(|b| !old.iter().any(|former| is_same(b, former))) {
            let departed = self.departures.take(now_s, aor, arrived);
            let of_phone = old.iter().filter(|former| {
                // The flows of one phone exist side by side (RFC 5626 §4.2).
                let is_renewed = arrived.is_phone_of(former) && arrived.reg_id == former.reg_id;
                is_renewed || (is_gone(former) && arrived.succeeds(former))
            });
            for former in
                of_phone.chain(&departed).filter(|former| !arrived.is_at_location_of(former))
            {
                self.moves.waiting.push(PhoneMove {
                    aor: aor.into(),
                    former_contact: former.contact().into(),
                    former_flow: former.flow(),
                    contact: arrived.reached(now_s),
                });
            }
        }
        for former in old.iter().filter(|former| !new.iter().any(|b| b.succeeds(former))) {
            self.departures.insert(now_s, aor, former);
        }
    }
}
