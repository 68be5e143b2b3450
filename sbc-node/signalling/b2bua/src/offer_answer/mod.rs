//! The SDP of a call: the offers and answers of each side, and those that we write in their place.
//!
//! | file | |
//! |---|---|
//! | `offer.rs`, `answer.rs` | an SDP on its way to the other side |
//! | `review.rs` | further offers that spare transcoding; the end of a call without a codec |
//! | `in_dialog.rs`, `align.rs` | offers inside a dialog; answers that change what the other leg must know |
//! | `transfer.rs`, `payload_types.rs` | the SDP of a transfer; payload types keep their meaning on a leg |
//! | `first_answer.rs`, `early_change.rs` | a caller keeps the answer that it has; a session that has changed before the 2xx |
//! | `pickup.rs` | the answers to the caller and to a phone that picks up its call |
//! | `passing.rs` | the rewritten SDP for the other side, or its refusal |
//! | `encryption.rs`, `downgrade.rs`, `ice.rs` | SRTP keys and connectivity checks of each leg |
//! | `bundle.rs`, `video.rs` | streams of a leg that share one transport; payload types and key frames of video |
//! | `preconditions.rs`, `bandwidth.rs` | QoS of RFC 3312 on each leg; admission by bandwidth |
//! | `stated_bandwidth.rs`, `bit_rates.rs` | the `b=` lines that we write and obey |
//! | `early_gate.rs` | the directions in which media may flow before the answer |
//! | `direct.rs`, `release.rs` | media that goes from peer to peer; the re-INVITEs that begin and end that |
//! | `msrp.rs` | streams of text and files: their SDP, and the settings for their relay |
//! | `fixed.rs`, `directions.rs` | the session of a peer that takes no re-INVITE |
//! | `amend.rs` | our own changes to the SDP of a leg |
//! | `dtmf.rs`, `early_offer.rs` | DTMF (RFC 4733); offers that we make |
//! | `transcode.rs`, `fax.rs`, `hold_music.rs`, `own_answer.rs` | codecs, directions and answers for the media services |
//! | `settings.rs`, `protections.rs`, `formats.rs`, `processing.rs` | the relay's settings, and when it gets them |
//! | `capture.rs` | the formats and keys with which a capture reads the streams |
//! | `streams.rs`, `rollback.rs` | the relay's streams of a call; a refused offer changes nothing |
//! | `media.rs` | the state of all these |

mod align;
mod amend;
pub(super) mod answer;
pub(super) mod bandwidth;
mod bit_rates;
pub(super) mod bundle;
pub(super) mod capture;
pub(super) mod demand;
mod direct;
mod directions;
mod downgrade;
pub(super) mod dtmf;
pub(super) mod early_change;
mod early_gate;
pub(super) mod early_offer;
pub(super) mod encryption;
pub(super) mod fax;
pub(super) mod first_answer;
mod fixed;
pub(super) mod formats;
pub(super) mod hold_music;
pub(super) mod ice;
pub(super) mod in_dialog;
mod media;
pub(super) mod msrp;
pub(super) mod offer;
mod own_answer;
pub(super) mod passing;
pub(super) mod payload_types;
mod peer_network;
pub(super) mod pickup;
pub(super) mod preconditions;
pub(super) mod processing;
mod protections;
pub(super) mod release;
mod review;
mod rollback;
pub(super) mod settings;
mod stated_bandwidth;
pub(super) mod streams;
pub(super) mod transcode;
pub(super) mod transfer;
mod video;

pub(super) use in_dialog::Negotiator;
pub(super) use media::Media;
