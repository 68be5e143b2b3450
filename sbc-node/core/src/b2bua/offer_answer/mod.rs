//! The session descriptions of a call: what each side offers and answers, and what we write in its
//! place.
//!
//! | file | |
//! |---|---|
//! | `offer.rs`, `answer.rs` | a description on its way to the other side |
//! | `passing.rs` | what a description becomes for the other side, or why it is refused |
//! | `encryption.rs`, `ice.rs` | keys and connectivity checks of each leg |
//! | `dtmf.rs`, `early_offer.rs` | telephone events; offers that we make |
//! | `transcode.rs`, `fax.rs`, `hold_music.rs`, `own_answer.rs` | codecs, directions and answers for the media services |
//! | `formats.rs`, `processing.rs` | what the relay does with the audio |
//! | `streams.rs`, `rollback.rs` | what the relay has of a call; a refused offer changes nothing |

pub(super) mod answer;
pub(super) mod demand;
pub(super) mod dtmf;
pub(super) mod early_offer;
pub(super) mod encryption;
pub(super) mod fax;
pub(super) mod formats;
pub(super) mod hold_music;
pub(super) mod ice;
pub(super) mod offer;
mod own_answer;
pub(super) mod passing;
pub(super) mod processing;
mod rollback;
pub(super) mod streams;
pub(super) mod transcode;
