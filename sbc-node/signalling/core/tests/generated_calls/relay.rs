//! A model of the media relay: it says what the core's orders do to a packet.

use std::collections::BTreeMap;
use std::ops::Deref;

use data_encoding::BASE64;
use media_crypto::MasterKey;
use media_types::{AmrBand, AmrFormat, AudioFormat, DtmfForm, EventFormat, RecorderCopy};
use sbc_core::media::fake::{self, FakeAnchor};
use sbc_core::media::{AudioCodec, Keys, Processing, SrtpKeys};

use crate::fault::{Checked, ensure, fail};
use crate::sdp::{Codec, Format, Key};

const CODECS: [(Codec, AudioCodec); 7] = [
    (Codec::Pcmu, AudioCodec::Pcmu),
    (Codec::Pcma, AudioCodec::Pcma),
    (Codec::G722, AudioCodec::G722),
    (Codec::G729, AudioCodec::G729),
    (Codec::Opus, AudioCodec::Opus),
    (Codec::Amr, AudioCodec::Amr(AmrFormat::new(AmrBand::Narrow))),
    (Codec::AmrWb, AudioCodec::Amr(AmrFormat::new(AmrBand::Wide))),
];

pub(crate) fn audio_codec(codec: Codec) -> AudioCodec {
    CODECS.iter().find(|(known, _)| *known == codec).expect("a voice codec").1
}

pub(crate) fn audio_format(format: AudioFormat) -> Format {
    let known = CODECS.iter().find(|(_, known)| known.has_payloads_of(format.codec));
    let (codec, _) = known.expect("a codec");
    Format { number: format.payload_type, codec: *codec }
}

fn event_format(format: EventFormat) -> Format {
    let codec = match format.clock_hz {
        8_000 => Codec::Events,
        16_000 => Codec::AmrWbEvents,
        _ => Codec::WideEvents,
    };
    Format { number: format.payload_type, codec }
}

pub(crate) fn key(master: &MasterKey) -> Key {
    Key { suite: master.suite().name().to_owned(), text: BASE64.encode(master.expose()) }
}

/// A DTMF digit on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dtmf {
    Events(Format),
    Tones(Format),
    Info,
}

/// The orders for one side of a stream, and those of the side whose transport it uses.
#[derive(Clone, Copy)]
pub(crate) struct Port<'a>(pub(crate) &'a fake::Port, pub(crate) &'a fake::Port);

impl Deref for Port<'_> {
    type Target = fake::Port;

    fn deref(&self) -> &fake::Port {
        self.0
    }
}

impl Port<'_> {
    /// The keys with which the relay ends SRTP here; `None` if packets pass unchanged.
    pub(crate) fn keys(&self) -> Checked<Option<&SrtpKeys>> {
        let Port(_, transport) = self;
        match &transport.protection.keys {
            Keys::None => Ok(None),
            Keys::Sdes(keys) => Ok(Some(keys)),
            Keys::Dtls { agreed, .. } => match transport.handshake.as_ref().or(agreed.as_deref()) {
                Some(keys) => Ok(Some(keys)),
                None => fail!("the relay waits for a DTLS handshake that does not come"),
            },
        }
    }

    /// Takes a packet that is encrypted with `sealed`. Returns the key that is still on it.
    pub(crate) fn open(&self, sealed: Option<Key>) -> Checked<Option<Key>> {
        let Some(keys) = self.keys()? else { return Ok(sealed) };
        ensure!(sealed == Some(key(&keys.theirs)), "the relay cannot decrypt a peer");
        Ok(None)
    }

    /// Sends a packet that is encrypted with `sealed`. Returns the key that is on it then.
    pub(crate) fn seal(&self, sealed: Option<Key>) -> Checked<Option<Key>> {
        let Some(keys) = self.keys()? else { return Ok(sealed) };
        ensure!(sealed.is_none(), "the relay encrypts a packet twice");
        Ok(Some(key(&keys.ours)))
    }

    /// Whether the relay reads the packets of this side.
    pub(crate) fn is_read(&self) -> bool {
        let Processing { convert, tap, dtmf_form, .. } = &self.processing;
        !convert.is_empty() || !tap.copies.is_empty() || *dtmf_form != DtmfForm::Events
    }

    /// Whether the relay knows a format of the endpoint. An error if the relay has another codec
    /// under that payload type.
    pub(crate) fn knows(&self, sent: Format) -> Checked<bool> {
        let Processing { formats, convert, events, events_sent, .. } = &self.processing;
        let transcoded = convert.iter().map(|transcoding| transcoding.from).map(audio_format);
        let events = events_sent.iter().chain(events).copied().map(event_format);
        let mut known = transcoded.chain(events).chain(formats.iter().copied().map(audio_format));
        let known = known.find(|known| known.number == sent.number);
        ensure!(known.is_none_or(|known| known == sent), "the relay mistakes a format", "{sent:?}");
        Ok(known.is_some())
    }

    /// The format in which audio of this side leaves for the other one.
    pub(crate) fn audio(&self, sent: Format) -> Checked<Format> {
        let convert = &self.processing.convert;
        if convert.is_empty() {
            return Ok(sent);
        }
        ensure!(self.knows(sent)?, "the relay drops an agreed format", "{sent:?}");
        let transcoding = convert.iter().find(|known| known.from.payload_type == sent.number);
        Ok(transcoding.map_or(sent, |transcoding| audio_format(transcoding.to)))
    }

    /// The form in which a digit in this side's media leaves for `to`; `None` if it is lost.
    pub(crate) fn dtmf(&self, to: Port<'_>, sent: Dtmf) -> Checked<Option<Dtmf>> {
        let (from, form) = (&self.processing, self.processing.dtmf_form);
        let is_rewritten = form != to.processing.dtmf_form;
        match sent {
            Dtmf::Info => Ok(Some(sent)),
            Dtmf::Tones(format)
                if is_rewritten && form == DtmfForm::Inband && self.knows(format)? =>
            {
                Ok(to.written_dtmf())
            }
            Dtmf::Tones(format) => Ok(Some(Dtmf::Tones(self.audio(format)?))),
            Dtmf::Events(format) if !self.knows(format)? => {
                Ok(Some(Dtmf::Events(self.audio(format)?)))
            }
            Dtmf::Events(_) if is_rewritten => {
                Ok(to.written_dtmf().filter(|_| form == DtmfForm::Events))
            }
            Dtmf::Events(_) => {
                let is_transcoded = !from.convert.is_empty() || !to.processing.convert.is_empty();
                let both = from.events.zip(to.processing.events);
                if is_transcoded
                    || both.is_some_and(|(a, b)| {
                        a.clock_hz != b.clock_hz || !from.events_sent.contains(&b)
                    })
                {
                    return Ok(to.processing.events.map(event_format).map(Dtmf::Events));
                }
                Ok(Some(sent))
            }
        }
    }

    /// The form in which the relay writes a digit for this side.
    pub(crate) fn written_dtmf(&self) -> Option<Dtmf> {
        match self.processing.dtmf_form {
            DtmfForm::Events => self.processing.events.map(event_format).map(Dtmf::Events),
            DtmfForm::Inband => self.own_format().map(Dtmf::Tones),
            DtmfForm::Signalled => Some(Dtmf::Info),
        }
    }

    /// The format of the audio that the relay makes for this side.
    pub(crate) fn own_format(&self) -> Option<Format> {
        self.processing.formats.first().copied().map(audio_format)
    }

    /// The format in which a packet of this side leaves for a recorder; `None` if it does not.
    pub(crate) fn copied(&self, copy: &RecorderCopy, sent: Format) -> Checked<Option<Format>> {
        let is_known = self.knows(sent)?;
        if sent.codec.is_events() {
            return Ok(copy.events.filter(|_| is_known).map(event_format));
        }
        Ok(match copy.accepted.iter().find(|mapping| mapping.from == sent.number) {
            Some(mapping) => Some(Format { number: mapping.to, ..sent }),
            None => copy.transcode_to.filter(|_| is_known).map(audio_format),
        })
    }
}

/// An anchor without room for recordings in files, whose ports begin at `next_port`.
pub(crate) fn anchor(next_port: u16) -> FakeAnchor {
    AmrBand::BOTH.into_iter().for_each(AmrBand::declare_installed);
    let msrp = Some(BTreeMap::new());
    FakeAnchor { next_port, can_record: false, msrp, ..FakeAnchor::default() }
}
