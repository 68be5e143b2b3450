//! The decisions about a request that need no dialog: its trunk and route, its user, and whether it may pass.
//!
//! Like the core, this crate has no sockets, clocks, threads or files. It knows no call, so the tools that
//! read users, numbers and bans do not depend on the B2BUA.

pub mod affinity;
pub mod elsewhere;
pub mod fleet;
pub mod grounds;
pub mod guard;
pub mod names;
pub mod net;
pub mod passport;
pub mod registrar;
pub mod routing;
pub mod rules;
pub mod servers;
pub mod stir;
pub mod timer;
pub mod user_id;
pub mod zone;

use sbc_sip::{digest, redact, sip, text};
