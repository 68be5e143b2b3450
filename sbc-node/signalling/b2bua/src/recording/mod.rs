//! Recording of calls, to files and to recorders (SIPREC, RFC 7865 and RFC 7866).
//!
//! Other operations do not report their changes to the recording. After every event of a recorded
//! call, `update.rs` compares the call with what the relay, the recorders and the two sides know, and sends
//! what is missing. So no way to hold, transfer or renegotiate a call can leave its recording behind.
//!
//! | file | |
//! |---|---|
//! | `events.rs` | finds the recording that a message, a name or a report of the relay belongs to |
//! | `moving.rs` | a recording goes on in another call or on another node |
//! | `update.rs` | brings the recording up to date; what a required recording does to its call |
//! | `policy.rs` | which calls are recorded; start, pause, resume and stop |
//! | `sides.rs` | what the two sides send, who they are, and what they ask for |
//! | `recorder.rs` | tries the peers of a recorder in turn |
//! | `session.rs` | the requests and responses in a dialog with a recorder |
//! | `sdp.rs` | the media of a dialog with a recorder; `crate::siprec` writes the bodies |
//! | `file.rs`, `parts.rs` | the file; the parts that the CDR lists |

mod events;
mod file;
mod moving;
mod parts;
mod policy;
mod recorder;
mod sdp;
mod session;
mod sides;
mod update;

pub use events::Recordings;
pub(crate) use parts::Scope;
pub(crate) use policy::UNAVAILABLE;
