//! The properties that hold for any bytes from a peer.

use bytes::Bytes;
use sbc_config::interconnect::Alphabet;
use sbc_contract::sip::{Limits, parse};
use sbc_contract::{TEXT_SENDER_HEADER, TextSender};

use crate::pdu::{self, Delivery, Piece};
use crate::short_message::Outgoing;
use crate::{matching, text};

/// No PDU of an SMSC and no MESSAGE makes the gateway panic, and the place of a part is possible.
pub fn fuzz_sms(data: &[u8]) {
    for id in [pdu::DELIVER_SM, pdu::DATA_SM] {
        match pdu::delivery(id, data) {
            Some(Delivery::Text(Piece { coding, position, data, .. })) => {
                assert!(
                    position.is_none_or(|position| (1..=position.total).contains(&position.number))
                );
                text::decode(coding, Alphabet::Gsm, &data);
            }
            Some(Delivery::Receipt(receipt)) => {
                assert!(receipt.ids.iter().flatten().any(|id| !matching::readings(id).is_empty()));
            }
            Some(Delivery::Nothing) | None => {}
        }
    }
    if let Ok(request) = parse(Bytes::copy_from_slice(data), &Limits::default()) {
        let sender = request.other(TEXT_SENDER_HEADER).and_then(TextSender::parse);
        let _ = Outgoing::of(&request, sender.as_ref(), Alphabet::Gsm);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sbc_kit::damaged;

    use super::*;

    const PART: &[u8] = b"\0\x01\x01491\0\x01\x01492\0\x40\0\0\0\0\0\0\x08\0\
        \x08\x05\0\x03\x07\x02\x01\0a\x02\x0c\0\x02\0\x07\0\x1e\0\x03ab\0\x04\x24\0\x02\0\0";
    const CPIM: &[u8] =
        b"MESSAGE sip:+491@h SIP/2.0\r\nVia: SIP/2.0/UDP h\r\nFrom: <sip:2@h>\r\nTo: <sip:1@h>\r\n\
        Call-ID: c\r\nCSeq: 1 MESSAGE\r\nText-Sender: t:u:::c:true:true:u:1:a:2:3:b:2:3\r\nContent-Type: message/cpim\r\n\r\n\
        i.Disposition-Notification: x\r\n\r\nContent-Type: text/plain\r\n\r\nhi";

    #[test]
    fn the_sample_of_smpp_is_valid() {
        assert!(pdu::delivery(pdu::DELIVER_SM, PART).is_some());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]
        #[test]
        fn no_change_of_a_message_panics(
            changes in prop::collection::vec((any::<u16>(), prop_oneof![any::<u8>(), 0..14_u8]), 0..5),
            cut in any::<Option<u16>>(),
        ) {
            fuzz_sms(&damaged(PART, &changes, cut));
            fuzz_sms(&damaged(CPIM, &changes, cut));
        }
    }
}
