//! The SDP of a call: the offers and answers of each side, and those that we write in their place.
//!
//! | file | |
//! |---|---|
//! | `offer.rs`, `answer.rs` | an SDP on its way to the other side |
//! | `in_dialog.rs` | offers and answers in re-INVITE, UPDATE, PRACK and ACK |
//! | `passing.rs` | the rewritten SDP for the other side, or its refusal |
//! | `encryption.rs`, `ice.rs` | SRTP keys and connectivity checks of each leg |
//! | `amend.rs` | our own changes to the SDP of a leg |
//! | `dtmf.rs`, `early_offer.rs` | DTMF (RFC 4733); offers that we make |
//! | `transcode.rs`, `fax.rs`, `hold_music.rs`, `own_answer.rs` | codecs, directions and answers for the media services |
//! | `formats.rs`, `processing.rs` | the relay's processing of the audio |
//! | `streams.rs`, `rollback.rs` | the relay's streams of a call; a refused offer changes nothing |

mod amend;
pub(super) mod answer;
pub(super) mod demand;
pub(super) mod dtmf;
pub(super) mod early_offer;
pub(super) mod encryption;
pub(super) mod fax;
pub(super) mod formats;
pub(super) mod hold_music;
pub(super) mod ice;
mod in_dialog;
pub(super) mod offer;
mod own_answer;
pub(super) mod passing;
pub(super) mod processing;
mod rollback;
pub(super) mod streams;
pub(super) mod transcode;
