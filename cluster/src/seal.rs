//! Encrypts values that must not be readable on disk, under keys that exist only in the members'
//! memory.
//!
//! The first member that seals a value draws a key, and so does the first one after the newest key
//! is a day old. Every stream to a peer begins with all keys, and carries each change before the
//! Raft messages that were queued after it. So a log entry never reaches a node before the key that
//! its value was sealed with. Keys that two members draw at the same time are both kept.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sbc_proto::cluster::v1 as pb;
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::clock;

const DAY_MS: u64 = 86_400_000;
/// Age at which a key is no longer used for new values.
const RENEW_MS: u64 = DAY_MS;
/// Age, relative to the newest key, at which a key is forgotten.
const KEEP_MS: u64 = 30 * DAY_MS;
/// The most keys that are kept; beyond that the oldest are forgotten.
pub(crate) const KEYS_MAX: usize = 64;
/// A sealed value begins with the id of its key and a nonce.
const ID_LEN: usize = 8;

/// The reason why a sealed value cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("no running member has the key that it was sealed with")]
    NoKey,
    #[error("it is damaged, or was sealed for something else")]
    Damaged,
}

/// A key of a peer is not 32 bytes long, or there are too many of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadKeys;

struct Key {
    id: u64,
    /// On the cluster's clock.
    drawn_ms: u64,
    secret: Zeroizing<[u8; 32]>,
    cipher: LessSafeKey,
}

impl Key {
    fn new(id: u64, drawn_ms: u64, secret: Zeroizing<[u8; 32]>) -> Arc<Key> {
        let key = UnboundKey::new(&AES_256_GCM, &*secret).expect("AES-256 takes 32 bytes");
        Arc::new(Key { id, drawn_ms, secret, cipher: LessSafeKey::new(key) })
    }

    fn age(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.drawn_ms)
    }
}

/// The known keys, newest first.
#[derive(Clone, Default)]
pub(crate) struct Keys(Vec<Arc<Key>>);

impl Keys {
    /// Adds the keys that are missing here. Returns whether that changed anything.
    fn merge(&mut self, others: Vec<Arc<Key>>) -> bool {
        let mut merged = self.0.clone();
        merged.extend(others);
        merged.sort_by_key(|key| std::cmp::Reverse((key.drawn_ms, key.id)));
        merged.dedup_by_key(|key| key.id);
        let newest_ms = merged.first().map_or(0, |key| key.drawn_ms);
        merged.retain(|key| key.age(newest_ms) < KEEP_MS);
        merged.truncate(KEYS_MAX);
        let ids = |keys: &[Arc<Key>]| keys.iter().map(|key| key.id).collect::<Vec<_>>();
        let changed = ids(&merged) != ids(&self.0);
        self.0 = merged;
        changed
    }

    pub(crate) fn to_pb(&self) -> Vec<pb::SealKey> {
        let key = |key: &Arc<Key>| pb::SealKey {
            id: key.id,
            drawn_ms: key.drawn_ms,
            secret: Bytes::copy_from_slice(&*key.secret),
        };
        self.0.iter().map(key).collect()
    }
}

/// The keys of this node, shared by all its threads.
#[derive(Clone)]
pub(crate) struct SealKeys(Arc<watch::Sender<Keys>>);

impl Default for SealKeys {
    fn default() -> Self {
        SealKeys(Arc::new(watch::Sender::new(Keys::default())))
    }
}

impl fmt::Debug for SealKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealKeys({} keys)", self.0.borrow().0.len())
    }
}

impl SealKeys {
    /// Follows changes of the keys.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Keys> {
        self.0.subscribe()
    }

    /// Adds the keys of a peer.
    pub(crate) fn learn(&self, keys: Vec<pb::SealKey>) -> Result<(), BadKeys> {
        if keys.len() > KEYS_MAX {
            return Err(BadKeys);
        }
        let key = |key: pb::SealKey| {
            let secret = <[u8; 32]>::try_from(&*key.secret).ok()?;
            Some(Key::new(key.id, key.drawn_ms, Zeroizing::new(secret)))
        };
        let keys: Option<Vec<_>> = keys.into_iter().map(key).collect();
        let keys = keys.ok_or(BadKeys)?;
        self.0.send_if_modified(|known| known.merge(keys));
        Ok(())
    }

    /// Encrypts `value`. It can be opened only with the same `context`.
    pub(crate) fn seal(&self, now_ms: u64, context: &[u8], mut value: Vec<u8>) -> Vec<u8> {
        let key = self.current(now_ms);
        let nonce: [u8; NONCE_LEN] = clock::entropy();
        let unique = Nonce::assume_unique_for_key(nonce);
        let done = key.cipher.seal_in_place_append_tag(unique, Aad::from(context), &mut value);
        done.expect("AES-GCM takes up to 64 GiB");
        [&key.id.to_be_bytes()[..], &nonce, &value].concat()
    }

    /// Decrypts what [`SealKeys::seal`] returned, here or on another member.
    pub(crate) fn open(
        &self,
        context: &[u8],
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let (id, rest) = sealed.split_first_chunk::<ID_LEN>().ok_or(SealError::Damaged)?;
        let (nonce, text) = rest.split_first_chunk::<NONCE_LEN>().ok_or(SealError::Damaged)?;
        let id = u64::from_be_bytes(*id);
        let key = self.0.borrow().0.iter().find(|key| key.id == id).cloned();
        let key = key.ok_or(SealError::NoKey)?;
        let mut value = Zeroizing::new(text.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = key.cipher.open_in_place(nonce, Aad::from(context), &mut value);
        let len = opened.map_err(|_| SealError::Damaged)?.len();
        value.truncate(len);
        Ok(value)
    }

    /// The key for new values. Draws one if there is none, or if the newest is too old.
    fn current(&self, now_ms: u64) -> Arc<Key> {
        let fresh = |keys: &Keys| keys.0.first().filter(|key| key.age(now_ms) < RENEW_MS).cloned();
        if let Some(key) = fresh(&self.0.borrow()) {
            return key;
        }
        let id = u64::from_be_bytes(clock::entropy());
        let mut key = Key::new(id, now_ms, Zeroizing::new(clock::entropy()));
        self.0.send_if_modified(|known| {
            // Another thread may have drawn one meanwhile.
            if let Some(newer) = fresh(known) {
                key = newer;
                return false;
            }
            known.merge(vec![Arc::clone(&key)])
        });
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALL: &[u8] = b"call 1";

    fn sealed(keys: &SealKeys, now_ms: u64) -> Vec<u8> {
        keys.seal(now_ms, CALL, b"secret".to_vec())
    }

    /// Passes all keys on, as the start of a stream to a peer does.
    fn send_keys(from: &SealKeys, to: &SealKeys) {
        to.learn(from.subscribe().borrow().to_pb()).expect("good keys");
    }

    fn count(keys: &SealKeys) -> usize {
        keys.subscribe().borrow().0.len()
    }

    #[test]
    fn only_a_member_with_the_key_opens_a_value() {
        let (one, other) = (SealKeys::default(), SealKeys::default());
        let value = sealed(&one, 0);
        assert!(!value.windows(6).any(|part| part == b"secret"));
        assert_eq!(other.open(CALL, &value), Err(SealError::NoKey));
        send_keys(&one, &other);
        assert_eq!(other.open(CALL, &value).as_deref(), Ok(&b"secret".to_vec()));
        assert_eq!(other.open(b"call 2", &value), Err(SealError::Damaged));
        for cut in 0..value.len() {
            assert!(other.open(CALL, &value[..cut]).is_err(), "{cut} bytes");
        }
    }

    #[test]
    fn a_key_is_renewed_daily_and_kept_for_a_month() {
        let keys = SealKeys::default();
        let first = sealed(&keys, 5);
        sealed(&keys, 4 + RENEW_MS);
        assert_eq!(count(&keys), 1);
        for day in 1..30 {
            sealed(&keys, 5 + day * RENEW_MS);
        }
        assert_eq!(count(&keys), 30);
        assert!(keys.open(CALL, &first).is_ok());
        sealed(&keys, 5 + KEEP_MS);
        assert_eq!((count(&keys), keys.open(CALL, &first)), (30, Err(SealError::NoKey)));
    }

    #[test]
    fn members_that_draw_at_once_end_up_with_the_same_keys() {
        let (one, other) = (SealKeys::default(), SealKeys::default());
        let values = [sealed(&one, 7), sealed(&other, 7)];
        send_keys(&one, &other);
        send_keys(&other, &one);
        let changes = one.subscribe();
        send_keys(&other, &one);
        assert!(!changes.has_changed().expect("alive"), "known keys are not passed on again");
        for keys in [&one, &other] {
            assert!(values.iter().all(|value| keys.open(CALL, value).is_ok()));
        }
        assert_eq!(sealed(&one, 8)[..ID_LEN], sealed(&other, 8)[..ID_LEN]);
    }

    #[test]
    fn the_number_of_keys_is_bounded() {
        let key = |id| pb::SealKey { id, drawn_ms: id, secret: vec![1; 32].into() };
        let keys = SealKeys::default();
        for id in 0..100 {
            keys.learn(vec![key(id)]).expect("good");
        }
        assert_eq!(count(&keys), KEYS_MAX);
        assert_eq!(keys.learn((0..65).map(key).collect()), Err(BadKeys));
        let short = pb::SealKey { secret: vec![1; 31].into(), ..key(1) };
        assert_eq!(keys.learn(vec![short]), Err(BadKeys));
    }

    #[test]
    fn keys_do_not_show() {
        let keys = SealKeys::default();
        keys.learn(vec![pb::SealKey { id: 1, drawn_ms: 2, secret: vec![77; 32].into() }]).unwrap();
        let hello = pb::Hello { keys: keys.subscribe().borrow().to_pb(), ..Default::default() };
        let text = format!("{keys:?} {hello:?}");
        assert!(text.contains("drawn_ms: 2") && !text.contains("77") && !text.contains("MM"));
    }
}
