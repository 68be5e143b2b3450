//! The INVITEs of young calls that were answered on another node.
//!
//! Their server transactions are not here, so a late copy would become a second call. A caller repeats
//! its INVITE until it has a response, and a connection may deliver one long after it was sent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use crate::dialog::Dialog;
use crate::sip::Message;

/// The age up to which a call is noted, and the time for which it stays: twice timer B.
const COPIES_WITHIN: Duration = Duration::from_secs(64);
/// Further calls are not noted.
const CALLS_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct AnsweredInvites {
    /// The caller's tag and its last CSeq, by Call-ID.
    callers: HashMap<Arc<str>, (Arc<str>, u32)>,
    /// All entries go at this time.
    until: Option<Instant>,
}

impl AnsweredInvites {
    /// Notes the caller's dialog of a call that began `age` ago.
    pub(crate) fn note(&mut self, now: Instant, dialog: &Dialog, age: Duration) {
        self.expire(now);
        if let Some(seq) = dialog.remote_seq
            && age < COPIES_WITHIN
            && self.callers.len() < CALLS_MAX
        {
            self.callers.insert(dialog.call_id.clone(), (dialog.remote_tag.clone(), seq));
            self.until = Some(now + COPIES_WITHIN);
        }
    }

    /// Whether an INVITE without a To tag is a copy (RFC 3261 §8.2.2.2).
    pub(crate) fn has(&mut self, now: Instant, invite: &Message) -> bool {
        self.expire(now);
        let known = self.until.and_then(|_| self.callers.get(invite.call_id().ok()?));
        known.is_some_and(|(tag, seq)| {
            **tag == *invite.from_tag() && invite.cseq().is_ok_and(|cseq| cseq.number <= *seq)
        })
    }

    fn expire(&mut self, now: Instant) {
        if self.until.is_some_and(|until| until <= now) {
            *self = AnsweredInvites::default();
        }
    }
}
