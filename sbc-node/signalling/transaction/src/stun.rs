//! STUN binding, as far as SIP needs it: answers requests with their source address, and makes our
//! own requests so that their responses reach the shard that waits for them.

use std::net::SocketAddr;

use media_crypto::stun::{
    BINDING_REQUEST, BINDING_SUCCESS, MESSAGE_INTEGRITY, MESSAGE_INTEGRITY_SHA256, Message,
    USERNAME, Writer,
};
pub use media_crypto::stun::{TransactionId, is_response, is_stun};

use crate::ids::ShardHint;

/// The answer to a binding request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Success, with the source address of the request.
    Bound(Vec<u8>),
    /// Error 420: the request has an unknown attribute that must be understood.
    Unknown(Vec<u8>),
}

impl Reply {
    /// The datagram to send.
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            Reply::Bound(bytes) | Reply::Unknown(bytes) => bytes,
        }
    }
}

/// The answer to a binding request from `source`. `None` for messages that get none: indications,
/// responses and malformed messages (RFC 8489 §6.3).
pub fn answer(data: &[u8], source: SocketAddr) -> Option<Reply> {
    let request = Message::parse(data).filter(|message| message.kind == BINDING_REQUEST)?;
    // A request without FINGERPRINT gets an answer without it.
    let finish = |answer: Writer| match request.has_fingerprint {
        true => answer.finish(None),
        false => answer.finish_bare(),
    };
    // We require no credentials, so those of the client can be ignored.
    let is_understood =
        |kind| matches!(kind, USERNAME | MESSAGE_INTEGRITY | MESSAGE_INTEGRITY_SHA256);
    Some(match request.refusal(is_understood) {
        Some(refusal) => Reply::Unknown(finish(refusal)),
        None => {
            let success = Writer::new(BINDING_SUCCESS, request.transaction);
            Reply::Bound(finish(success.mapped(source)))
        }
    })
}

/// A new transaction ID. It names the shard, so that the response reaches it whichever shard
/// receives it. `random` is the unguessable part.
pub fn transaction(ShardHint(hint): ShardHint, random: u64) -> TransactionId {
    let mut id = [0; 12];
    let (slot, rest) = id.split_at_mut(4);
    slot.copy_from_slice(&hint.to_be_bytes());
    rest.copy_from_slice(&random.to_be_bytes());
    id
}

/// The shard that a response belongs to, as written by [`transaction`].
pub fn hint(data: &[u8]) -> ShardHint {
    let slot = data.get(8..).and_then(|id| id.first_chunk());
    ShardHint(slot.map_or(0, |slot| u32::from_be_bytes(*slot)))
}

/// A binding request, with FINGERPRINT.
pub fn request(id: TransactionId) -> Vec<u8> {
    Writer::new(BINDING_REQUEST, id).finish(None)
}

/// The transaction that a success or error response answers; `None` if it is not a complete
/// response.
pub fn response(data: &[u8]) -> Option<TransactionId> {
    let message = Message::parse(data)?;
    if is_response(data) { Some(message.transaction) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TransactionId =
        [0xb7, 0xe7, 0xa7, 0x01, 0xbc, 0x34, 0xd6, 0x86, 0xfa, 0x87, 0xdf, 0xae];

    fn raw(attributes: &[u8]) -> Vec<u8> {
        let length = u16::try_from(attributes.len()).unwrap().to_be_bytes();
        [&[0, 1][..], &length, &[0x21, 0x12, 0xa4, 0x42], &ID, attributes].concat()
    }

    fn bytes(data: &[u8], source: &str) -> Vec<u8> {
        answer(data, source.parse().unwrap()).unwrap().into_bytes()
    }

    #[test]
    fn rfc5769_a_request_is_answered_with_its_own_address() {
        // RFC 5769 §2.2 and §2.3: 192.0.2.1 and 2001:db8:1234:5678:11:2233:4455:6677, port 32853.
        let v4 = bytes(&raw(&[]), "192.0.2.1:32853");
        assert_eq!(&v4[..4], [1, 1, 0, 12]);
        assert_eq!(&v4[20..], [0, 0x20, 0, 8, 0, 1, 0xa1, 0x47, 0xe1, 0x12, 0xa6, 0x43]);
        let v6 = bytes(&raw(&[]), "[2001:db8:1234:5678:11:2233:4455:6677]:32853");
        let address = [
            0x01, 0x13, 0xa9, 0xfa, 0xa5, 0xd3, 0xf1, 0x79, 0xbc, 0x25, 0xf4, 0xb5, 0xbe, 0xd2,
            0xb9, 0xd9,
        ];
        assert_eq!(&v6[20..28], [0, 0x20, 0, 20, 0, 2, 0xa1, 0x47]);
        assert_eq!(&v6[28..], address);
    }

    #[test]
    fn rfc8489_what_must_be_understood_and_is_not_is_named() {
        let odd = answer(&raw(&[0x7f, 1, 0, 1, 9, 0, 0, 0]), "192.0.2.1:1".parse().unwrap());
        let Some(Reply::Unknown(odd)) = odd else { panic!("{odd:?}") };
        assert_eq!(&odd[..2], [1, 0x11]);
        assert_eq!(&odd[24..28], [0, 0, 4, 20]);
        assert!(odd.ends_with(&[0, 0x0a, 0, 2, 0x7f, 1, 0, 0]));
        // SOFTWARE may be ignored.
        let known = raw(&[0x80, 0x22, 0, 4, b't', b'e', b's', b't']);
        assert_eq!(bytes(&known, "192.0.2.1:1")[..2], [1, 1]);
    }

    #[test]
    fn rfc5769_the_fingerprint_of_the_sample_request() {
        // RFC 5769 §2.1: SOFTWARE, PRIORITY, ICE-CONTROLLED, USERNAME, MESSAGE-INTEGRITY,
        // FINGERPRINT.
        let mut sample = raw(&[
            &b"\x80\x22\x00\x10STUN test client"[..],
            b"\x00\x24\x00\x04\x6e\x00\x01\xff\x80\x29\x00\x08\x93\x2f\xf9\xb1\x51\x26\x3b\x36",
            b"\x00\x06\x00\x09evtj:h6vY   \x00\x08\x00\x14\x9a\xea\xa7\x0c\xbf\xd8\xcb\x56\x78",
            b"\x1e\xf2\xb5\xb2\xd3\xf2\x49\xc1\xb5\x71\xa2\x80\x28\x00\x04\xe5\x7a\x3b\xcf",
        ]
        .concat());
        let source = "192.0.2.1:1".parse().unwrap();
        let Some(Reply::Unknown(error)) = answer(&sample, source) else { panic!("PRIORITY") };
        assert_eq!(error[error.len() - 8..][..4], [0x80, 0x28, 0, 4], "answered by one");
        assert!(response(&error).is_some());
        *sample.last_mut().unwrap() ^= 1;
        assert_eq!(answer(&sample, source), None, "a wrong one is malformed");
    }

    #[test]
    fn our_requests_are_answered_and_their_answers_found() {
        let id = transaction(ShardHint(0x0102_0304), 0x1122_3344_5566_7788);
        let request = request(id);
        assert_eq!(request[..4], [0, 1, 0, 8]);
        assert_eq!(request[8..20], [1, 2, 3, 4, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66, 0x77, 0x88]);
        assert!(is_stun(&request) && !is_response(&request));
        assert_eq!(response(&request), None, "a request answers nothing");
        let mut answer = bytes(&request, "192.0.2.1:1");
        assert!(is_response(&answer));
        assert_eq!((response(&answer), hint(&answer)), (Some(id), ShardHint(0x0102_0304)));
        assert_eq!(response(&answer[..answer.len() - 4]), None, "cut short");
        *answer.last_mut().unwrap() ^= 1;
        assert_eq!(response(&answer), None, "a wrong fingerprint");
    }

    #[test]
    fn only_requests_get_an_answer() {
        let source = "192.0.2.1:1".parse().unwrap();
        let mut indication = raw(&[]);
        indication[1] = 0x11;
        let mut short = raw(&[0x80, 0x22, 0, 9, 1, 2, 3, 4]);
        for bad in [indication, raw(&[])[..19].to_vec(), short.clone(), vec![0; 20]] {
            assert_eq!(answer(&bad, source), None);
        }
        assert!(is_stun(&short) && !is_stun(b"OPTIONS sip:x SIP/2.0\r\n") && !is_stun(&[0, 1]));
        short.truncate(3);
        assert!(!is_stun(&short));
    }
}
