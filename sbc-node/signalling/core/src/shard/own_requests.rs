//! The context of the parts of a shard that send their own requests to trunks: the prober and the
//! registrant.

use std::time::{Duration, Instant};

use rand::Rng;

use crate::b2bua::{Env, Running, Transactions};
use crate::contract::WallClock;
use crate::net::{Interface, Listener};
use crate::routing::{Routing, Trunk};
use crate::rules::Rules;

pub(crate) struct OwnCx<'a> {
    pub(crate) now: Instant,
    pub(crate) clock: WallClock,
    pub(crate) txn: &'a mut Transactions,
    pub(crate) routing: &'a mut Routing,
    /// By `InterfaceId`.
    pub(crate) interfaces: &'a [Interface],
    /// Value of our User-Agent; none is written when empty.
    pub(crate) product: &'a str,
    pub(crate) rules: &'a Rules,
    pub(crate) script: &'a mut Running,
}

impl<'a> OwnCx<'a> {
    pub(super) fn new(env: &mut Env, now: Instant) -> OwnCx<'_> {
        OwnCx {
            now,
            clock: env.clock,
            txn: &mut env.txn,
            routing: &mut env.routing,
            interfaces: &env.config.interfaces,
            product: &env.config.product,
            rules: &env.config.rules,
            script: &mut env.script,
        }
    }

    /// The interface by which a trunk is reached.
    pub(super) fn interface_of(&self, trunk: &Trunk) -> Option<&'a Interface> {
        self.interfaces.get(usize::from(trunk.config.interface.0))
    }

    /// The listeners from which new requests to a trunk leave.
    pub(super) fn listeners_of(&self, trunk: &Trunk) -> Vec<Listener> {
        let interface = self.interface_of(trunk);
        let listeners = interface.into_iter().flat_map(|interface| &interface.listeners);
        listeners.filter(|listener| !listener.retired).cloned().collect()
    }

    /// A random time, to spread requests.
    pub(super) fn random_below(&mut self, most: Duration) -> Duration {
        let millis = u64::try_from(most.as_millis()).unwrap_or(u64::MAX).max(1);
        Duration::from_millis(self.txn.ids().rng().next_u64() % millis)
    }
}
