//! The keys and hashes by which the cluster's tables find a call.

use sbc_cluster::DialogKey;
use sbc_contract::call_id::CallId;

/// The key of a call in the dialogs table.
pub fn dialog_key(call: CallId) -> DialogKey {
    let mut key = [0; 16];
    key[8..].copy_from_slice(&call.0.to_be_bytes());
    DialogKey(key)
}

/// The call that has this key in the dialogs table.
pub fn call_of(key: DialogKey) -> CallId {
    let mut id = [0; 8];
    id.copy_from_slice(&key.0[8..]);
    CallId(u64::from_be_bytes(id))
}

/// Hashes a Call-ID or tag, so that any node can find the call of an in-dialog request. The hash
/// (FNV-1a, 64 bits) is stored, so it must not change between releases.
pub fn lookup(call_id: &str) -> u64 {
    call_id.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_and_its_key_name_each_other() {
        let call = CallId(0x0123_4567_89ab_cdef);
        assert_eq!(call_of(dialog_key(call)), call);
    }

    #[test]
    fn lookups_stay_the_same_over_releases() {
        assert_eq!(lookup(""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(lookup("a84b4c76e66710"), lookup("a84b4c76e66710"));
        assert_eq!(lookup("foobar"), 0x8594_4171_f739_67e8);
    }
}
