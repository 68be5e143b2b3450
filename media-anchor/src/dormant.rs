//! Encrypted and transcoded calls of other nodes: their sessions are open here, with ports and
//! keys, before this node gets their address. The first packet that arrives then is relayed.
//!
//! ```text
//! prepare ─▶ dormant ─ the shard that carries on the call opens it ─▶ one of its sessions
//!               └ dismiss: the call has ended elsewhere
//! ```
//!
//! A dormant session sends nothing by itself and reports no events.

use std::sync::Arc;

use media_types::{MediaError, Processing, Protection, Side, Tap};

use crate::engine::{NO_SHARD, StandbySide, StandbyStream};
use crate::handle::Handle;
use crate::ids::SessionId;
use crate::shared::Shared;

/// Maximum number of dormant sessions. Further calls get their session only at the takeover.
const SESSIONS_MAX: usize = 50_000;

/// A stream whose packets are decrypted, encrypted or transcoded, from the record of its call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecuredStream {
    pub stream: StandbyStream,
    /// The protection of sides A and B.
    pub protections: [Protection; 2],
}

/// Prepares sessions for calls of other nodes.
pub struct Dormant {
    shared: Arc<Shared>,
    handle: Handle,
}

impl Dormant {
    pub(crate) fn new(shared: Arc<Shared>) -> Dormant {
        Dormant { handle: Handle::new(Arc::clone(&shared), NO_SHARD), shared }
    }

    /// Sets the streams (by `m=` line) of a call. Call it again when they change.
    ///
    /// # Errors
    /// A shard still has the call, a port is in use, or there are too many sessions. The call then begins
    /// with its takeover.
    pub fn prepare(
        &mut self,
        call: SessionId,
        streams: &[Option<SecuredStream>],
    ) -> Result<(), MediaError> {
        self.prepare_processed(call, streams, &[])
    }

    /// Like `prepare`, with the processing of sides A and B by `m=` line. Transcoding and DTMF
    /// interworking apply from the first packet on. Prompts and recordings begin with the takeover.
    ///
    /// # Errors As `prepare`.
    pub fn prepare_processed(
        &mut self,
        call: SessionId,
        streams: &[Option<SecuredStream>],
        processing: &[[Processing; 2]],
    ) -> Result<(), MediaError> {
        // The lock is held throughout, so that no shard opens the session in between.
        let shared = Arc::clone(&self.shared);
        let mut owners = shared.dormants.lock();
        if owners.of_shards.contains(&call) {
            return Err(MediaError::Unknown);
        }
        let dormants = &mut owners.dormant;
        match dormants.remove(&call) {
            Some(entry) => self.handle.insert(call, entry),
            None if dormants.len() >= SESSIONS_MAX => return Err(MediaError::TooManySessions),
            None => self.handle.open_dormant(call)?,
        }
        let result = self.set(call, streams, processing);
        if let Some(entry) = self.handle.remove(call) {
            dormants.insert(call, entry);
        }
        result
    }

    /// The same order as for a call that is taken over: ports, sources, keys, processing, and
    /// only then addresses.
    fn set(
        &mut self,
        call: SessionId,
        streams: &[Option<SecuredStream>],
        processing: &[[Processing; 2]],
    ) -> Result<(), MediaError> {
        let ended = (0..streams.len()).filter(|index| matches!(streams.get(*index), Some(None)));
        let streams = || {
            let indexed = streams.iter().enumerate();
            indexed.filter_map(|(index, stream)| Some((index, stream.as_ref()?)))
        };
        let sides =
            |stream: &'_ StandbyStream| [(Side::A, stream.a.clone()), (Side::B, stream.b.clone())];
        // The port of a stream that has ended may have passed to another stream of its BUNDLE group.
        for index in ended {
            self.handle.drop_stream(call, index);
        }
        for (index, SecuredStream { stream, protections }) in streams() {
            for (side, StandbySide { spec, port, latched, source, .. }) in sides(stream) {
                self.handle.bind_at(call, index, stream.kind, side, spec, port)?;
                self.handle.continue_source(call, index, side, source)?;
                if let Some(latched) = latched {
                    self.handle.restore(call, index, side, latched)?;
                }
            }
            for (side, protection) in [Side::A, Side::B].into_iter().zip(protections) {
                self.handle.protect(call, index, side, protection)?;
            }
            let processing = processing.get(index).cloned().unwrap_or_default();
            for (side, processing) in Side::BOTH.into_iter().zip(processing) {
                let silent = Processing { play: None, tap: Tap::default(), ..processing };
                self.handle.process(call, index, side, &silent)?;
            }
            for (side, StandbySide { remote, .. }) in sides(stream) {
                if let Some(remote) = remote {
                    self.handle.remote(call, index, side, &remote, false)?;
                }
            }
        }
        Ok(())
    }

    /// Closes the dormant session of a call that has ended. Does nothing if a shard has taken it
    /// over.
    pub fn dismiss(&mut self, call: SessionId) {
        // The lock is held throughout, or the end could hit a session that a shard opens in between.
        let mut owners = self.shared.dormants.lock();
        if let Some(entry) = owners.dormant.remove(&call) {
            self.handle.insert(call, entry);
            self.handle.end(call);
        }
    }
}
