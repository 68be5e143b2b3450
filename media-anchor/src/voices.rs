//! The voices that sessions hear from each other, across relay threads.
//!
//! A speaker copies each packet into the bounded queue of each listener that it has at that moment. A listener gets
//! a new queue whenever it begins to listen, so nothing that was spoken earlier can reach it. No packet waits for a
//! lock: only a change of the processing takes the table's.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use hashbrown::HashMap;
use media_dsp::Header;
use media_types::{AudioCodec, VoiceId};
use parking_lot::Mutex;

/// The packets that may wait for a listener's next frame. Further ones are dropped.
pub(crate) const WAITING_MAX: usize = 32;

/// A packet of audio, after its decryption.
#[derive(Debug)]
pub(crate) struct VoicePacket {
    pub(crate) codec: AudioCodec,
    pub(crate) header: Header,
    pub(crate) payload: Vec<u8>,
}

type Queue = Arc<SyncSender<VoicePacket>>;

/// The voices of a node that have a speaker or a listener.
#[derive(Debug, Default)]
pub(crate) struct Voices(Mutex<HashMap<VoiceId, Weak<Voice>>>);

#[derive(Debug, Default)]
pub(crate) struct Voice {
    listeners: ArcSwap<Vec<Queue>>,
}

/// Receives the packets of a voice until it is dropped.
pub(crate) struct Listener {
    voice: Arc<Voice>,
    queue: Queue,
    received: Receiver<VoicePacket>,
}

impl Voices {
    /// Its speaker and its listeners may come in any order.
    pub(crate) fn voice(&self, id: VoiceId) -> Arc<Voice> {
        let mut voices = self.0.lock();
        if let Some(voice) = voices.get(&id).and_then(Weak::upgrade) {
            return voice;
        }
        voices.retain(|_, voice| voice.strong_count() > 0);
        let voice = Arc::default();
        voices.insert(id, Arc::downgrade(&voice));
        voice
    }

    pub(crate) fn listen(&self, id: VoiceId) -> Listener {
        let voice = self.voice(id);
        let (queue, received) = sync_channel(WAITING_MAX);
        let queue = Arc::new(queue);
        voice.listeners.rcu(|all| all.iter().chain([&queue]).cloned().collect::<Vec<_>>());
        Listener { voice, queue, received }
    }
}

impl Voice {
    pub(crate) fn speak(&self, codec: AudioCodec, header: Header, payload: &[u8]) {
        for queue in self.listeners.load().iter() {
            // A listener whose queue is full conceals the packet like a lost one.
            _ = queue.try_send(VoicePacket { codec, header, payload: payload.to_vec() });
        }
    }
}

impl Listener {
    pub(crate) fn take(&self) -> impl Iterator<Item = VoicePacket> {
        self.received.try_iter().take(WAITING_MAX)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.voice.listeners.rcu(|all| {
            all.iter().filter(|queue| !Arc::ptr_eq(queue, &self.queue)).cloned().collect::<Vec<_>>()
        });
    }
}
