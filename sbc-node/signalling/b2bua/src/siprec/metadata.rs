//! The metadata of a recording (RFC 7865): who takes part, and who sends which stream.
//!
//! Every document is a complete snapshot. Its identifiers follow from the recording, so that each node
//! writes the same ones.

use std::hash::Hasher as _;
use std::sync::Arc;

use data_encoding::BASE64;
use sha2::{Digest as _, Sha256};
use siphasher::sip::SipHasher24;

use super::track::{Track, label};
use crate::call_id::CallId;
use crate::contract::Participant;
use crate::presence::xml::{attribute, element};
use crate::sip::{HeaderName, Message};
use crate::zone::utc;

/// The headers of the body part with the metadata (RFC 7866 §9.1).
pub(crate) const HEAD: &str =
    "Content-Type: application/rs-metadata+xml\r\nContent-Disposition: recording-session\r\n";

/// The namespace of the SBC's own elements.
const EXTENSION: &str = "urn:x-sbc:recording:1";

/// Whether a recorder's request asks for all metadata again (RFC 7866 §9.2). Drafts of the RFC had
/// a type of their own for that. The type may be that of the body, or of one of its parts.
pub(crate) fn is_asked_for(request: &Message) -> bool {
    let kind = request.header(HeaderName::ContentType).unwrap_or("");
    let text = [kind.as_bytes(), request.body()].concat().to_ascii_lowercase();
    let has = |word: &str| memchr::memmem::find(&text, word.as_bytes()).is_some();
    has("application/rs-metadata-request")
        || (has("application/rs-metadata") && has("requestsnapshot"))
}

/// The facts of a recording that its metadata shows. Pairs are indexed by track.
pub(crate) struct Metadata<'a> {
    /// The call with which the recording began, and the Unix time at which it did.
    pub(crate) id: CallId,
    pub(crate) began_ms: u64,
    /// The call that is recorded now.
    pub(crate) call: CallId,
    pub(crate) participants: &'a [Option<Participant>; 2],
    pub(crate) call_ids: &'a [Arc<str>; 2],
    /// The person who left last.
    pub(crate) former: &'a Option<Participant>,
}

/// The streams and the metadata that a recorder should have now.
pub(crate) struct Snapshot {
    pub(crate) tracks: [Track; 2],
    pub(crate) metadata: String,
}

impl Snapshot {
    /// `is_trusted`: the recorder may know people who withhold their identity.
    pub(crate) fn new(recording: &Metadata<'_>, tracks: [Track; 2], is_trusted: bool) -> Snapshot {
        let metadata = write(recording, &tracks, is_trusted);
        Snapshot { tracks, metadata }
    }

    /// Identifies a snapshot, on every node alike. The metadata says which tracks are active.
    pub(crate) fn digest(&self) -> u64 {
        let mut hasher = SipHasher24::new();
        for track in &self.tracks {
            hasher.write(track.attributes().as_bytes());
            hasher.write(b"\0");
        }
        hasher.write(self.metadata.as_bytes());
        hasher.finish()
    }
}

/// Writes the elements in the order of the schema (RFC 7865 §9).
fn write(recording: &Metadata<'_>, tracks: &[Track; 2], is_trusted: bool) -> String {
    let session = id(recording, "session");
    let streams = [0, 1].map(|track| id(recording, &format!("stream {track}")));
    let people = || recording.participants.iter().chain([recording.former]).flatten();
    let mut out = String::with_capacity(2_048);
    out.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\r\n");
    out.push_str("<recording xmlns=\"urn:ietf:params:xml:ns:recording:1\">");
    element(&mut out, "datamode", "complete");
    nested(&mut out, "session", &[("session_id", &session)], |out| {
        element(out, "start-time", &time(recording.began_ms));
        nested(out, "call", &[("xmlns", EXTENSION)], |out| {
            out.push_str(&recording.call.to_string());
        });
    });
    for person in people() {
        let ids = [("participant_id", &*participant_id(recording, person))];
        nested(&mut out, "participant", &ids, |out| {
            // A Call-ID may name the host of a person who withholds its identity (RFC 3323 §4.1).
            if person.is_private && !is_trusted {
                return nested(
                    out,
                    "nameID",
                    &[("aor", "sip:anonymous@anonymous.invalid")],
                    |_| {},
                );
            }
            name(out, person);
            let mut tracks = recording.participants.iter().zip(recording.call_ids);
            if let Some((_, call_id)) = tracks.find(|(sender, _)| sender.as_ref() == Some(person)) {
                nested(out, "dialog", &[("xmlns", EXTENSION)], |out| {
                    element(out, "call-id", call_id)
                });
            }
        });
    }
    for (track, stream) in streams.iter().enumerate() {
        nested(&mut out, "stream", &[("stream_id", stream), ("session_id", &session)], |out| {
            element(out, "label", &label(track).to_string());
        });
    }
    nested(&mut out, "sessionrecordingassoc", &[("session_id", &session)], |out| {
        element(out, "associate-time", &time(recording.began_ms));
    });
    for person in people() {
        let participant = participant_id(recording, person);
        let ids = [("participant_id", &*participant), ("session_id", &*session)];
        nested(&mut out, "participantsessionassoc", &ids, |out| {
            element(out, "associate-time", &time(person.from_ms));
            if let Some(to_ms) = person.to_ms {
                element(out, "disassociate-time", &time(to_ms));
            }
        });
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let Some(person) = &recording.participants[own] else { continue };
        let ids = [("participant_id", &*participant_id(recording, person))];
        nested(&mut out, "participantstreamassoc", &ids, |out| {
            if tracks[own].is_active {
                element(out, "send", &streams[own]);
            }
            if tracks[other].is_active {
                element(out, "recv", &streams[other]);
            }
        });
    }
    out.push_str("</recording>\r\n");
    out
}

fn name(out: &mut String, person: &Participant) {
    nested(out, "nameID", &[("aor", &person.uri)], |out| {
        if !person.name.is_empty() {
            element(out, "name", &person.name);
        }
    });
}

/// Appends an element with attributes and children.
fn nested(
    out: &mut String,
    name: &str,
    attributes: &[(&str, &str)],
    children: impl FnOnce(&mut String),
) {
    out.push('<');
    out.push_str(name);
    for (name, value) in attributes {
        attribute(out, name, value);
    }
    out.push('>');
    children(out);
    out.push_str("</");
    out.push_str(name);
    out.push('>');
}

/// The id is not derived from the person's URI, because the URI could then be guessed from it.
fn participant_id(recording: &Metadata<'_>, person: &Participant) -> String {
    id(recording, &format!("participant {}", person.number))
}

/// A UUID in base64 (RFC 7865 §6.9) for one element of a recording.
fn id(recording: &Metadata<'_>, thing: &str) -> String {
    let digest = Sha256::new().chain_update(recording.id.text()).chain_update(thing).finalize();
    let mut uuid = [0; 16];
    uuid.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
    // Version and variant (RFC 4122 §4.4).
    uuid[6] = uuid[6] & 0x0f | 0x40;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    BASE64.encode(&uuid)
}

/// A time as RFC 3339 writes it.
fn time(unix_ms: u64) -> String {
    let [year, month, day, hour, minute, second] = utc(unix_ms);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}
