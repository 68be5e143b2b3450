//! The PDUs of SMPP 3.4 that the gateway uses.
//!
//! `rusmpp` names the statuses, and the tests read and write with it. Its codec is too strict for real SMSCs:
//! it has no room for a long password, and refuses a whole message for one untidy field.

use sbc_config::interconnect::{NumberType, SmscConfig};

use crate::receipt::Receipt;
use crate::text::{self, PartPosition};

pub(crate) const IS_RESPONSE: u32 = 1 << 31;
pub(crate) const GENERIC_NACK: u32 = IS_RESPONSE;
pub(crate) const BIND_RECEIVER: u32 = 1;
pub(crate) const BIND_TRANSMITTER: u32 = 2;
pub(crate) const SUBMIT_SM: u32 = 4;
pub(crate) const DELIVER_SM: u32 = 5;
pub(crate) const UNBIND: u32 = 6;
pub(crate) const BIND_TRANSCEIVER: u32 = 9;
pub(crate) const ENQUIRE_LINK: u32 = 0x15;
pub(crate) const ALERT_NOTIFICATION: u32 = 0x102;
pub(crate) const DATA_SM: u32 = 0x103;

const RECEIPTED_MESSAGE_ID: u16 = 0x1e;
const SAR_MSG_REF_NUM: u16 = 0x20c;
const SAR_TOTAL_SEGMENTS: u16 = 0x20e;
const SAR_SEGMENT_SEQNUM: u16 = 0x20f;
const MESSAGE_PAYLOAD: u16 = 0x424;
const MESSAGE_STATE: u16 = 0x427;

const VERSION: u8 = 0x34;
const TON_INTERNATIONAL: u8 = 1;
const TON_ALPHANUMERIC: u8 = 5;
const NPI_ISDN: u8 = 1;
/// In `esm_class`: the message begins with a user data header.
const HAS_HEADER: u8 = 0x40;
/// In `esm_class`: the bits of a receipt, an acknowledgement or a notification.
const IS_REPORT: u8 = 0x3c;
/// In `esm_class`: an intermediate notification, whose state is never final (SMPP 3.4 §5.2.12).
const IS_INTERMEDIATE: u8 = 0x20;
/// The `protocol_id` of a message that must not be shown (TS 23.040 §9.2.3.9).
const TYPE_0: u8 = 0x40;
/// The values of `protocol_id` that address the SIM or the device itself, in the same section.
const DOWNLOADS: std::ops::RangeInclusive<u8> = 0x7c..=0x7f;
/// The longest address of any PDU. More is cut off.
const TEXT_BYTES_MAX: usize = 64;

/// A `deliver_sm` or a `data_sm`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Text(Piece),
    Receipt(Receipt),
    /// A report about a message that is still under way, or a message that is not for people.
    Nothing,
}

/// A text of the SMSC, or a part of one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) coding: u8,
    pub(crate) position: Option<PartPosition>,
    pub(crate) data: Vec<u8>,
}

/// One part of a message for the SMSC.
pub(crate) struct Submit<'a> {
    pub(crate) from: &'a str,
    pub(crate) to: &'a str,
    pub(crate) coding: u8,
    /// `None` if it is the only part.
    pub(crate) header: Option<[u8; 6]>,
    pub(crate) data: &'a [u8],
    pub(crate) wants_receipt: bool,
    pub(crate) validity_s: Option<u64>,
}

pub(crate) fn frame(id: u32, status: u32, sequence: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(16 + body.len()).unwrap_or(u32::MAX);
    [[length, id, status, sequence].map(u32::to_be_bytes).as_flattened(), body].concat()
}

/// The body of each kind of bind (SMPP 3.4 §4.1).
pub(crate) fn bind(config: &SmscConfig) -> Vec<u8> {
    let SmscConfig { system_id, password, system_type, .. } = config;
    let account = format!("{system_id}\0{}\0{system_type}\0", password.expose());
    [account.as_bytes(), &[VERSION, 0, 0, 0]].concat()
}

/// A number or a sender's name as the three fields of an address; `None` if it is neither (SMPP 3.4 §5.2.5).
pub(crate) fn address(user: &str, wanted: NumberType) -> Option<Vec<u8>> {
    let is_number =
        |text: &str| (1..=20).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
    let is_name =
        (1..=11).contains(&user.len()) && user.bytes().all(|b| (b' '..=b'z').contains(&b));
    let of_number = |ton| [wanted.ton.unwrap_or(ton), wanted.npi.unwrap_or(NPI_ISDN)];
    let (kind, text) = match user.strip_prefix('+') {
        Some(digits) if is_number(digits) => (of_number(TON_INTERNATIONAL), digits),
        None if is_number(user) => (of_number(0), user),
        None if is_name => ([TON_ALPHANUMERIC, 0], user),
        Some(_) | None => return None,
    };
    Some([&kind[..], text.as_bytes(), b"\0"].concat())
}

impl Submit<'_> {
    /// The body of its `submit_sm` (SMPP 3.4 §4.4.1).
    pub(crate) fn encode(&self, config: &SmscConfig) -> Option<Vec<u8>> {
        let data: Vec<u8> = self.header.iter().flatten().chain(self.data).copied().collect();
        // SMPP 3.4 §7.1.1.2: a relative time.
        let validity = self.validity_s.map_or(String::new(), |s| {
            let [days, hours, minutes] = [s / 86_400, s / 3_600 % 24, s / 60 % 60];
            format!("0000{days:02}{hours:02}{minutes:02}{:02}000R", s % 60)
        });
        let mut body = vec![0];
        body.extend(address(self.from, config.source)?);
        body.extend(address(self.to, config.destination)?);
        body.extend([self.header.map_or(0, |_| HAS_HEADER), 0, 0, 0]);
        body.extend(validity.bytes().chain([0]));
        body.extend([self.wants_receipt.into(), 0, self.coding, 0, u8::try_from(data.len()).ok()?]);
        body.extend(data);
        Some(body)
    }
}

/// The bytes up to the first zero, which may be missing. SMSCs also write UTF-8 and Latin-1.
pub(crate) fn c_string(bytes: &[u8]) -> String {
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    let text = text.get(..TEXT_BYTES_MAX).unwrap_or(text);
    str::from_utf8(text).map_or_else(|_| text::from_latin1(text), str::to_owned)
}

/// The fields of a body that have not been read.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn octets<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (octets, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*octets)
    }

    /// At most `length` bytes.
    fn bytes(&mut self, length: usize) -> &'a [u8] {
        let (bytes, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        bytes
    }

    fn string(&mut self) -> Option<String> {
        let end = self.0.iter().position(|byte| *byte == 0)?;
        Some(c_string(self.bytes(end + 1)))
    }

    fn address(&mut self) -> Option<String> {
        let [ton, _] = self.octets::<2>()?;
        let text = self.string()?;
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        Some(if ton == TON_INTERNATIONAL && is_number { format!("+{text}") } else { text })
    }

    /// The first value of an optional parameter that is not empty. Damage hides only what follows it.
    fn optional(&self, wanted: u16) -> Option<&'a [u8]> {
        let mut rest = Reader(self.0);
        loop {
            let [tag, length] = [rest.octets::<2>()?, rest.octets()?].map(u16::from_be_bytes);
            let value = rest.bytes(length.into());
            if tag == wanted && !value.is_empty() {
                return Some(value);
            }
        }
    }

    /// A number of any width.
    fn number<T: TryFrom<u32>>(&self, tag: u16) -> Option<T> {
        let add = |sum: u32, byte: &u8| Some(sum.checked_mul(256)? + u32::from(*byte));
        self.optional(tag)?.iter().try_fold(0, add)?.try_into().ok()
    }

    fn segment(&self) -> Option<PartPosition> {
        Some(PartPosition {
            reference: self.number(SAR_MSG_REF_NUM)?,
            total: self.number(SAR_TOTAL_SEGMENTS)?,
            number: self.number(SAR_SEGMENT_SEQNUM)?,
        })
    }
}

/// Reads the body of a `deliver_sm` or a `data_sm` (SMPP 3.4 §4.6.1, §4.7.1). `None` if it is malformed.
pub(crate) fn delivery(id: u32, body: &[u8]) -> Option<Delivery> {
    let mut fields = Reader(body);
    fields.string()?;
    let from = fields.address()?;
    let to = fields.address()?;
    let (class, protocol, coding, data) = if id == DATA_SM {
        let [class, _, coding] = fields.octets::<3>()?;
        (class, 0, coding, &[][..])
    } else {
        let [class, protocol, _] = fields.octets::<3>()?;
        fields.string()?;
        fields.string()?;
        let [_, _, coding, _, length] = fields.octets::<5>()?;
        (class, protocol, coding, fields.bytes(length.into()))
    };
    let data = fields.optional(MESSAGE_PAYLOAD).unwrap_or(data);
    let named = fields.optional(RECEIPTED_MESSAGE_ID).map(c_string).filter(|id| !id.is_empty());
    let state = fields.number::<u8>(MESSAGE_STATE).filter(|state| (1..=9).contains(state));
    let words = String::from_utf8_lossy(data);
    let is_marked = class & IS_REPORT != 0 || (named.is_some() && state.is_some());
    // Some SMSCs do not mark their receipts. As a text, one would show its quote to the sender's number.
    if is_marked || Receipt::has_form(&words) {
        return Some(match Receipt::read(&words, (named.as_deref(), state)) {
            Some(read) if class & IS_INTERMEDIATE == 0 => Delivery::Receipt(Receipt {
                addresses: [from, to],
                is_unmarked: !is_marked,
                ..read
            }),
            Some(_) | None => Delivery::Nothing,
        });
    }
    if protocol == TYPE_0 || DOWNLOADS.contains(&protocol) {
        return Some(Delivery::Nothing);
    }
    let (text::Header { position, has_ports }, data) = if class & HAS_HEADER == 0 {
        (text::Header::default(), data)
    } else {
        text::without_header(data)?
    };
    if has_ports {
        return Some(Delivery::Nothing);
    }
    // TS 23.040 §9.2.3.24.1: an impossible position is ignored.
    let is_possible = |position: &PartPosition| {
        position.total > 1 && (1..=position.total).contains(&position.number)
    };
    let position = fields.segment().filter(is_possible).or(position.filter(is_possible));
    Some(Delivery::Text(Piece { from, to, coding, position, data: data.to_vec() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: &[u8] = b"\0\x05\0B\xe4r\0\x01\x014930\0";

    fn delivered(class: u8, text: &str, optional: &[u8]) -> Option<Delivery> {
        let fields = [class, 0, 0, 0, 0, 0, 0, 0, 0, u8::try_from(text.len()).unwrap()];
        delivery(DELIVER_SM, &[ADDRESSES, &fields, text.as_bytes(), optional].concat())
    }

    fn hello() -> Delivery {
        let (from, to) = ("Bär".to_owned(), "+4930".to_owned());
        Delivery::Text(Piece { from, to, coding: 0, position: None, data: b"hello".to_vec() })
    }

    #[test]
    fn smpp34_5_2_12_a_notification_is_never_final_and_no_receipt_is_shown_as_a_text() {
        let delivered = |class, text| delivered(class, text, b"");
        let text = "id:7 sub:001 submit date:2612310101 stat:UNDELIV err:001 text:a secret";
        let accepted = text.replace("UNDELIV", "ACCEPTD");
        assert!(matches!(delivered(0x04, text), Some(Delivery::Receipt(it)) if !it.is_unmarked));
        assert!(matches!(delivered(0, text), Some(Delivery::Receipt(it)) if it.is_unmarked));
        assert_eq!(delivered(0x20, text), Some(Delivery::Nothing));
        assert_eq!(delivered(0, &accepted), Some(Delivery::Nothing));
        assert!(matches!(delivered(0, "id:7 stat:fine"), Some(Delivery::Text(_))));
    }

    #[test]
    fn an_untidy_optional_field_costs_no_message() {
        let untidy: [&[u8]; 6] = [
            b"\0",
            b"\x04\x24\0\0",
            b"\x04\x23\0\x01\x03",
            b"\x02\x0c\0\x09\x01",
            b"\0\x1e\0\x01\0\x04\x27\0\x01\0",
            b"\x14\x03\xff\xff\x01",
        ];
        for optional in untidy {
            assert_eq!(delivered(0, "hello", optional), Some(hello()), "{optional:?}");
        }
        let receipt = delivered(4, "", b"\0\x1e\0\x02ab\x04\x27\0\x04\0\0\0\x02\x14");
        let is_read = |it: &Receipt| it.is_delivered && it.ids[0].as_deref() == Some("ab");
        assert!(matches!(receipt, Some(Delivery::Receipt(it)) if is_read(&it)));
    }

    #[test]
    fn smpp34_4_7_a_data_sm_is_read_like_a_deliver_sm() {
        let body = [ADDRESSES, b"\0\0\0\x04\x24\0\x05hello"].concat();
        assert_eq!(delivery(DATA_SM, &body), Some(hello()));
    }

    #[test]
    fn ts23040_9_2_3_9_a_message_of_type_0_is_not_shown() {
        let body = [ADDRESSES, b"\0\x40\0\0\0\0\0\0\0\x01a"].concat();
        assert_eq!(delivery(DELIVER_SM, &body), Some(Delivery::Nothing));
    }

    #[test]
    fn ts23040_a_message_for_an_application_or_the_sim_is_not_shown() {
        for ports in ["\x06\x05\x04\x15\x7d\0\0a", "\x04\x04\x02\x10\0a"] {
            assert_eq!(delivered(HAS_HEADER, ports, b""), Some(Delivery::Nothing));
        }
        let body = [ADDRESSES, b"\0\x7f\0\0\0\0\0\0\0\x01a"].concat();
        assert_eq!(delivery(DELIVER_SM, &body), Some(Delivery::Nothing));
    }
}
