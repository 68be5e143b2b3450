//! SRTP in both directions of a port.

use media_crypto::MasterKey;
use media_crypto::srtp::{Receiver, Sender};
use media_types::SrtpKeys;

/// Encrypts what we send to a port, and decrypts what arrives there.
pub(super) struct Srtp {
    pub(super) sender: Sender,
    pub(super) receiver: Receiver,
}

impl Srtp {
    /// For keys that a handshake has just made.
    pub(super) fn new(keys: &SrtpKeys) -> Srtp {
        Srtp {
            sender: Sender::new(&keys.ours).with_own_numbers(),
            receiver: Receiver::new(&keys.theirs, keys.mki_len),
        }
    }

    /// For keys from signalling, which another node may have used before.
    pub(super) fn following(keys: &SrtpKeys, offset: u32) -> Srtp {
        let mut sender = Sender::following(&keys.ours, offset, 0).with_own_numbers();
        sender.encrypt_rtcp(!keys.has_plain_rtcp);
        Srtp { sender, receiver: Receiver::following(&keys.theirs, keys.mki_len) }
    }

    pub(super) fn renew_ours(&mut self, key: &MasterKey, offset: u32) {
        self.sender = Sender::following(key, offset, self.sender.rtcp_index()).with_own_numbers();
    }

    /// Replaces the keys that have changed.
    pub(super) fn update(&mut self, former: &SrtpKeys, new: &SrtpKeys, offset: u32) {
        if former.ours != new.ours {
            self.renew_ours(&new.ours, offset);
        }
        self.sender.encrypt_rtcp(!new.has_plain_rtcp);
        if (&former.theirs, former.mki_len) == (&new.theirs, new.mki_len) {
            self.receiver.allow_restart();
        } else {
            self.receiver.renew(&new.theirs, new.mki_len);
        }
    }
}
