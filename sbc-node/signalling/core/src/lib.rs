//! The sans-IO core of one shard. It puts the B2BUA, the proxy, presence, the registrar and the probes
//! together, and dispatches each input to one of them.
//!
//! Everything here computes outputs from inputs and a given time. Neither this crate nor one below it has a
//! dependency for sockets, clocks, an async runtime, the configuration file or the replicated log, so the
//! compiler enforces this separation. The edge (`sbc-edge`) owns sockets, clocks and tasks.
//!
//! Only code that constructs a core depends on this crate. All other code uses `sbc-contract`.

pub mod fuzz;
mod services;
pub mod shard;
#[cfg(any(test, feature = "sim"))]
pub mod sim;

use sbc_b2bua as b2bua;
pub use sbc_b2bua::standby_settings;
pub use sbc_contract as contract;
pub use sbc_contract::{
    affinity, call_id, charging_vector, consult, dialog, digest, elsewhere, fixtures, fleet,
    grounds, guard, ids, media, names, net, passport, presence, redact, registrar, routing, rules,
    script, sdp, servers, shares, sip, stir, stun, text, timer, transaction, user_id, zone,
};
use sbc_proxy as proxy;
