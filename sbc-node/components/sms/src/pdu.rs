//! The PDUs of SMPP 3.4 that the gateway uses. `rusmpp` encodes them.

use bytes::BytesMut;
use rusmpp::decode::DecodeWithLength as _;
use rusmpp::encode::{Encode as _, Length as _};
use rusmpp::pdus::{BindTransceiver, DeliverSm, SubmitSm};
use rusmpp::tlvs::{Tlv, TlvValue};
use rusmpp::types::{COctetString, OctetString};
use rusmpp::values::{InterfaceVersion, Npi, Ton};
use rusmpp::{Command, Pdu};
use sbc_config::interconnect::CentreConfig;

use crate::receipt::Receipt;
use crate::text::{self, Place};

/// In `esm_class`: the message begins with a user data header.
const HAS_HEADER: u8 = 0x40;
/// In `esm_class`: the bits of a receipt, an acknowledgement or a notification.
const IS_REPORT: u8 = 0x3c;
/// In `esm_class`: an intermediate notification, whose state is never final (SMPP 3.4 §5.2.12).
const IS_INTERMEDIATE: u8 = 0x20;

/// A `deliver_sm`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Text {
        from: String,
        to: String,
        coding: u8,
        place: Option<Place>,
        data: Vec<u8>,
    },
    Receipt(Receipt),
    /// A report about a message that is still under way.
    Progress,
}

pub(crate) fn encode(command: &Command) -> Vec<u8> {
    let mut bytes = vec![0; 4 + command.length()];
    let length = u32::try_from(bytes.len()).unwrap_or(0).to_be_bytes();
    if let Some((head, rest)) = bytes.split_first_chunk_mut() {
        *head = length;
        command.encode(rest);
    }
    bytes
}

/// Reads a PDU without its first four bytes.
pub(crate) fn decode(bytes: &[u8]) -> Option<Command> {
    Command::decode(&mut BytesMut::from(bytes), bytes.len()).ok().map(|(command, _)| command)
}

pub(crate) fn bind(config: &CentreConfig) -> Option<Pdu> {
    let bind = BindTransceiver::builder()
        .system_id(config.system_id.parse().ok()?)
        .password(config.password.expose().parse().ok()?)
        .system_type(config.system_type.parse().ok()?)
        .interface_version(InterfaceVersion::Smpp3_4);
    Some(bind.build().into())
}

/// A number or a sender's name as an address; `None` if it is neither (SMPP 3.4 §5.2.5).
pub(crate) fn address(user: &str) -> Option<(Ton, Npi, COctetString<1, 21>)> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_name =
        (1..=11).contains(&user.len()) && user.bytes().all(|b| (b' '..=b'z').contains(&b));
    let (ton, npi, text) = match user.strip_prefix('+') {
        Some(digits) if is_number(digits) => (Ton::International, Npi::Isdn, digits),
        None if is_number(user) => (Ton::Unknown, Npi::Isdn, user),
        None if is_name => (Ton::Alphanumeric, Npi::Unknown, user),
        Some(_) | None => return None,
    };
    Some((ton, npi, text.parse().ok()?))
}

/// One part of a message. `header` is `None` if it is the only one.
pub(crate) fn submit(
    (from, to): (&str, &str),
    coding: u8,
    (header, part): (Option<[u8; 6]>, &[u8]),
    wants_receipt: bool,
) -> Option<Pdu> {
    let (from, to) = (address(from)?, address(to)?);
    let data = header.iter().flatten().chain(part).copied().collect();
    let submit = SubmitSm::builder()
        .source_addr_ton(from.0)
        .source_addr_npi(from.1)
        .source_addr(from.2)
        .dest_addr_ton(to.0)
        .dest_addr_npi(to.1)
        .destination_addr(to.2)
        .esm_class(header.map_or(0, |_| HAS_HEADER).into())
        .registered_delivery(u8::from(wants_receipt).into())
        .data_coding(coding.into())
        .short_message(OctetString::from_vec(data).ok()?);
    Some(submit.build().into())
}

/// `None` if the message is malformed.
pub(crate) fn delivery(message: &DeliverSm) -> Option<Delivery> {
    let mut data: &[u8] = message.short_message();
    let mut receipt = (None, None);
    let mut segment = (None, None, None);
    for value in message.tlvs().iter().filter_map(Tlv::value) {
        match value {
            TlvValue::MessagePayload(payload) => data = &payload.value,
            TlvValue::ReceiptedMessageId(id) => receipt.0 = Some(id.as_str()),
            TlvValue::MessageState(state) => receipt.1 = Some(u8::from(*state)),
            TlvValue::SarMsgRefNum(reference) => segment.0 = Some(*reference),
            TlvValue::SarTotalSegments(total) => segment.1 = Some(*total),
            TlvValue::SarSegmentSeqnum(number) => segment.2 = Some(*number),
            _ => {}
        }
    }
    let class = u8::from(message.esm_class);
    let words = String::from_utf8_lossy(data);
    let is_marked = class & IS_REPORT != 0 || matches!(receipt, (Some(_), Some(_)));
    // Some centres do not mark their receipts. As a text, one would show its quote to the sender's number.
    if is_marked || Receipt::has_form(&words) {
        let addresses =
            [message.source_addr.as_str(), message.destination_addr.as_str()].map(str::to_owned);
        return Some(match Receipt::read(&words, receipt) {
            Some(read) if class & IS_INTERMEDIATE == 0 => {
                Delivery::Receipt(Receipt { addresses, is_unmarked: !is_marked, ..read })
            }
            Some(_) | None => Delivery::Progress,
        });
    }
    let (mut place, data) =
        if class & HAS_HEADER == 0 { (None, data) } else { text::without_header(data)? };
    if let (Some(reference), Some(total), Some(number)) = segment {
        place = Some(Place { reference, total, number });
    }
    let user = |ton: Ton, text: &str| match ton {
        Ton::International if !text.starts_with('+') => format!("+{text}"),
        _ => text.to_owned(),
    };
    Some(Delivery::Text {
        from: user(message.source_addr_ton, message.source_addr.as_str()),
        to: user(message.dest_addr_ton, message.destination_addr.as_str()),
        coding: message.data_coding.into(),
        // TS 23.040 §9.2.3.24.1: an impossible place is ignored.
        place: place.filter(|place| place.total > 1 && (1..=place.total).contains(&place.number)),
        data: data.to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivered(class: u8, text: &str) -> Option<Delivery> {
        let text = OctetString::from_vec(text.into()).unwrap();
        delivery(&DeliverSm::builder().esm_class(class.into()).short_message(text).build())
    }

    #[test]
    fn smpp34_5_2_12_a_notification_is_never_final_and_no_receipt_is_shown_as_a_text() {
        let text = "id:7 sub:001 submit date:2612310101 stat:UNDELIV err:001 text:a secret";
        assert!(matches!(delivered(0x04, text), Some(Delivery::Receipt(it)) if !it.is_unmarked));
        assert!(matches!(delivered(0, text), Some(Delivery::Receipt(it)) if it.is_unmarked));
        assert_eq!(delivered(0x20, text), Some(Delivery::Progress));
        assert_eq!(delivered(0, &text.replace("UNDELIV", "ACCEPTD")), Some(Delivery::Progress));
        assert!(matches!(delivered(0, "id:7 stat:fine"), Some(Delivery::Text { .. })));
    }
}
