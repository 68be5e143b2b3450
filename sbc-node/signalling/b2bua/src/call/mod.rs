//! The parts of a call as data, without the operations: nothing here sends a message or starts a timer.
//!
//! Each operation has a file of its own in the other folders of `b2bua`, and adds its methods there.
//! `calls/call.rs` puts the parts together.

mod capture;
mod exchange;
mod facts;
mod failure;
mod identity;
mod key;
mod leg;
mod line_order;
mod media;
mod negotiation;
mod owner;
mod phase;
mod recipient;
mod recording;
mod redirections;
mod replica;
mod services;
mod setup;
mod signing;
mod silence;
mod steering;
mod transfer;

pub(crate) use capture::*;
pub(crate) use exchange::*;
pub(crate) use facts::*;
pub(crate) use failure::*;
pub(crate) use identity::*;
pub use key::*;
pub(crate) use leg::*;
pub(crate) use line_order::*;
pub(crate) use media::*;
pub(crate) use negotiation::*;
pub use owner::*;
pub(crate) use phase::*;
pub use recipient::*;
pub(crate) use recording::*;
pub use redirections::Diverted;
pub(crate) use redirections::*;
pub(crate) use replica::*;
pub(crate) use services::*;
pub(crate) use setup::*;
pub(crate) use signing::{Signing, SigningId, SigningRequest};
pub(crate) use silence::*;
pub use steering::*;
pub use transfer::*;
