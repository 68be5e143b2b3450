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

use super::text::{self, Place};

/// In `esm_class`: the message begins with a user data header.
const HAS_HEADER: u8 = 0x40;
/// In `esm_class`: the bits of a receipt, an acknowledgement or a notification.
const IS_REPORT: u8 = 0x3c;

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
    /// The final state of a message that the gateway has submitted.
    Receipt {
        id: String,
        is_delivered: bool,
    },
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
    if class & IS_REPORT != 0 {
        return Some(report(&String::from_utf8_lossy(data), receipt).unwrap_or(Delivery::Progress));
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

/// Reads a receipt from its optional parameters, or else from its text (SMPP 3.4 appendix B).
fn report(text: &str, (id, state): (Option<&str>, Option<u8>)) -> Option<Delivery> {
    let field = |name: &str| {
        let mut pairs = text.split(' ').filter_map(|word| word.split_once(':'));
        pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    };
    // §5.2.28
    let is_delivered = match (state, field("stat")) {
        (Some(0 | 1), _) | (None, Some("ENROUTE") | None) => return None,
        (Some(state), _) => matches!(state, 2 | 6),
        (None, Some(word)) => matches!(word, "DELIVRD" | "ACCEPTD"),
    };
    Some(Delivery::Receipt { id: id.or(field("id"))?.to_owned(), is_delivered })
}

/// The forms under which a receipt may name a message. Many centres give the id in hexadecimal when it is
/// submitted and in decimal in the receipt, or the other way round. The first form is the usual one.
pub(crate) fn forms_of_id(id: &str) -> Vec<String> {
    let plain: String = id.trim_start_matches('0').chars().take(64).collect();
    let as_hexadecimal = plain.parse::<u64>().ok().map(|number| format!("{number:x}"));
    let as_decimal = u64::from_str_radix(&plain, 16).ok().map(|number| number.to_string());
    [Some(plain.to_ascii_lowercase()), as_hexadecimal, as_decimal].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_is_read_from_its_parameters_before_its_text() {
        let text =
            "id:0000000255 sub:001 dlvrd:000 submit date:2612310101 stat:UNDELIV err:001 text:id:7";
        let receipt =
            |id: &str, is_delivered| Some(Delivery::Receipt { id: id.to_owned(), is_delivered });
        assert_eq!(report(text, (None, None)), receipt("0000000255", false));
        assert_eq!(report(text, (Some("FF"), Some(2))), receipt("FF", true));
        assert_eq!(report(text, (Some("FF"), Some(1))), None);
        assert_eq!(forms_of_id("0000000255"), ["255", "ff", "597"]);
    }
}
