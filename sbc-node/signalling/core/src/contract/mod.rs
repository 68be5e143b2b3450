//! The types that a shard's core and the edge exchange: plain data without behaviour.
//!
//! | file | |
//! |---|---|
//! | `io.rs` | inputs and outputs, events and commands |
//! | `config.rs`, `policy.rs` | the configuration, as the edge converts it |
//! | `replicated_call.rs` | a call in the replicated state |
//! | `census.rs` | the calls that a shard has |
//! | `sdp_history.rs` | the formats and the encryption in the earlier SDPs of a leg |
//! | `cdr.rs` | the CDR of a call that is over |
//! | `proxied.rs` | the key of the proxy, and its reports |
//! | `recording.rs` | recordings of calls |
//! | `refused_request.rs` | a refused request that leaves no CDR |
//! | `media_report.rs` | DTMF, playback and quality of a call |
//! | `dialog_name.rs` | the identifiers by which messages name a dialog of another call |
//! | `moved_dialogs.rs` | dialogs that an attended transfer has moved to another shard |
//! | `pickup.rs` | the messages between shards by which a phone picks up a call |
//! | `screened_as.rs` | the change that a screening rule has made to a caller's number |
//! | `text.rs` | the owner and the record of an SMS |
//! | `watch.rs` | reports to the components beside the core, and their orders |

mod cdr;
mod census;
mod clock;
mod config;
mod dialog_name;
mod figures;
mod io;
mod media_report;
mod moved_dialogs;
mod pickup;
mod policy;
mod proxied;
mod recording;
mod refused_request;
mod replicated_call;
mod replicated_subscription;
mod screened_as;
mod sdp_history;
mod text;
mod traced_message;
mod watch;

pub use cdr::*;
pub use census::*;
pub use clock::*;
pub use config::*;
pub use dialog_name::*;
pub use figures::LegAudio;
pub use io::*;
pub use media_report::*;
pub use moved_dialogs::*;
pub use pickup::*;
pub use policy::*;
pub use proxied::*;
pub use recording::*;
pub use refused_request::*;
pub use replicated_call::*;
pub use replicated_subscription::*;
pub use screened_as::*;
pub use sdp_history::*;
pub use text::*;
pub use traced_message::*;
pub use watch::*;
