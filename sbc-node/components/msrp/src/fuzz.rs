//! The properties that hold for any bytes from a peer.

use crate::chunk::Framer;

/// No bytes make the relay panic, and a chunk that it writes is read as the same chunk.
pub fn fuzz_msrp(data: &[u8]) {
    let mut framer = Framer::default();
    for piece in data.chunks(7) {
        framer.buffer.extend(piece);
        let _ = framer.first_session_id();
        while let Ok(Some(chunk)) = framer.next(data.len()) {
            chunk.message_bytes();
            let mut again = Framer::default();
            again.buffer.extend(chunk.encode("msrp://h/ours;tcp", "msrp://h/theirs;tcp"));
            if let Ok(read) = again.next(data.len()) {
                let read = read.map(|read| read.encode("to", "from"));
                assert_eq!(read, Some(chunk.encode("to", "from")));
                assert!(again.buffer.is_empty());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sbc_kit::damaged;

    use super::*;

    const CHUNK: &[u8] =
        b"MSRP a786 SEND\r\nTo-Path: msrp://h/s;tcp\r\nFrom-Path: msrp://h/t;tcp\r\n\
        Byte-Range: 1-2/2\r\n\r\nhi\r\n-------a786$\r\nMSRP b1 200\r\nTo-Path: x\r\n-------b1$\r\n";

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]
        #[test]
        fn no_change_of_a_message_panics(
            changes in prop::collection::vec((any::<u16>(), prop_oneof![any::<u8>(), 0..14_u8]), 0..5),
            cut in any::<Option<u16>>(),
        ) {
            fuzz_msrp(&damaged(CHUNK, &changes, cut));
        }
    }
}
