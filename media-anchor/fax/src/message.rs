//! The messages between the client and its child.
//!
//! Each begins with its kind and the id of a gateway. A message to the child has the gateway's
//! settings too, so any of them can create it: a lost message or a new child needs no recovery.

use media_dsp::Header;
use media_types::{AudioCodec, FaxReport, T38};

/// The longest message.
pub(crate) const MESSAGE_MAX: usize = 2_048;
/// The most gateways of one child.
pub(crate) const GATEWAYS_MAX: usize = 200;

const OPEN: u8 = 0;
const CLOSE: u8 = 1;
const AUDIO: u8 = 2;
const UDPTL: u8 = 3;
const REPORT: u8 = 4;

/// A gateway of one client. No id is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GatewayId(pub(crate) u64);

/// The parameters that the two sides of a gateway accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    pub t38: T38,
    /// The audio that the gateway sends is A-law for [`AudioCodec::Pcma`], otherwise µ-law.
    pub codec: AudioCodec,
    /// The length of the packets of that audio.
    pub packet_ms: u16,
}

/// An output of a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output<'a> {
    /// The next packet of G.711.
    Audio(&'a [u8]),
    /// A whole datagram.
    Udptl(&'a [u8]),
    /// The fax has made progress.
    Report(FaxReport),
}

/// An input of a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input<'a> {
    Open,
    /// The header's marker bit and payload type are not transmitted.
    Audio(AudioCodec, Header, &'a [u8]),
    Udptl(&'a [u8]),
}

/// A message to the child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request<'a> {
    Input(GatewayId, Settings, Input<'a>),
    Close(GatewayId),
}

fn law(byte: u8) -> AudioCodec {
    if byte == 1 { AudioCodec::Pcma } else { AudioCodec::Pcmu }
}

fn law_byte(codec: AudioCodec) -> u8 {
    u8::from(codec == AudioCodec::Pcma)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn begin(kind: u8, id: GatewayId) -> Vec<u8> {
    [&[kind][..], &id.0.to_be_bytes()].concat()
}

fn kind_and_id(rest: &mut &[u8]) -> Option<(u8, GatewayId)> {
    Some((*rest.split_off_first()?, GatewayId(u64::from_be_bytes(take(rest)?))))
}

impl Request<'_> {
    pub(crate) fn write(self) -> Vec<u8> {
        let (id, settings, input) = match self {
            Request::Input(id, settings, input) => (id, settings, input),
            Request::Close(id) => return begin(CLOSE, id),
        };
        let kind = match input {
            Input::Open => OPEN,
            Input::Audio(..) => AUDIO,
            Input::Udptl(_) => UDPTL,
        };
        let mut message = begin(kind, id);
        message.extend(settings.t38.max_bit_rate.to_be_bytes());
        message.extend(settings.t38.max_datagram.to_be_bytes());
        message.push(law_byte(settings.codec));
        message.extend(settings.packet_ms.to_be_bytes());
        match input {
            Input::Open => {}
            Input::Audio(codec, header, payload) => {
                message.push(law_byte(codec));
                message.extend(header.sequence.to_be_bytes());
                message.extend(header.timestamp.to_be_bytes());
                message.extend(header.ssrc.to_be_bytes());
                message.extend(payload);
            }
            Input::Udptl(datagram) => message.extend(datagram),
        }
        message
    }

    pub(crate) fn read(mut message: &[u8]) -> Option<Request<'_>> {
        let rest = &mut message;
        let (kind, id) = kind_and_id(rest)?;
        if kind == CLOSE {
            return Some(Request::Close(id));
        }
        let t38 = T38 {
            max_bit_rate: u16::from_be_bytes(take(rest)?),
            max_datagram: u16::from_be_bytes(take(rest)?),
        };
        let codec = law(*rest.split_off_first()?);
        let settings = Settings { t38, codec, packet_ms: u16::from_be_bytes(take(rest)?) };
        let input = match kind {
            OPEN => Input::Open,
            AUDIO => {
                let codec = law(*rest.split_off_first()?);
                let header = Header {
                    sequence: u16::from_be_bytes(take(rest)?),
                    timestamp: u32::from_be_bytes(take(rest)?),
                    ssrc: u32::from_be_bytes(take(rest)?),
                    ..Header::default()
                };
                Input::Audio(codec, header, message)
            }
            UDPTL => Input::Udptl(message),
            _ => return None,
        };
        Some(Request::Input(id, settings, input))
    }
}

impl Output<'_> {
    pub(crate) fn write(self, id: GatewayId) -> Vec<u8> {
        match self {
            Output::Audio(payload) => [&begin(AUDIO, id), payload].concat(),
            Output::Udptl(datagram) => [&begin(UDPTL, id), datagram].concat(),
            Output::Report(report) => {
                let mut message = begin(REPORT, id);
                message.extend(report.pages.to_be_bytes());
                message.extend(report.bit_rate.unwrap_or(0).to_be_bytes());
                message.extend([report.ecm, report.is_complete].map(u8::from));
                message
            }
        }
    }

    pub(crate) fn read(mut message: &[u8]) -> Option<(GatewayId, Output<'_>)> {
        match kind_and_id(&mut message)? {
            (AUDIO, id) => Some((id, Output::Audio(message))),
            (UDPTL, id) => Some((id, Output::Udptl(message))),
            (REPORT, id) => {
                let pages = u16::from_be_bytes(take(&mut message)?);
                let bit_rate = Some(u16::from_be_bytes(take(&mut message)?)).filter(|n| *n > 0);
                let &[ecm @ (0 | 1), is_complete @ (0 | 1)] = message else { return None };
                let report =
                    FaxReport { pages, bit_rate, ecm: ecm == 1, is_complete: is_complete == 1 };
                Some((id, Output::Report(report)))
            }
            (_, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_message_is_refused_or_survives_being_written_again(
            kind in 0..5_u8,
            rest in vec(prop_oneof![Just(1), any::<u8>()], 0..40),
        ) {
            let message = [vec![kind], rest].concat();
            if let Some(request) = Request::read(&message) {
                let written = request.write();
                prop_assert_eq!(Request::read(&written), Some(request));
            }
            if let Some((id, output)) = Output::read(&message) {
                prop_assert_eq!(&output.write(id), &message);
            }
        }
    }
}
