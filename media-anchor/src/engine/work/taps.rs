//! Copies of what the endpoints of a stream send: for files, and for recorders.

use std::sync::Arc;

use media_dsp::{Tones, Transcoder, TranscodingPlan};
use media_types::{AudioCodec, COPY_STREAMS, DtmfForm, DtmfUse, Processing, Side};
use smallvec::SmallVec;

use super::super::Output;
use super::context::StreamContext;
use super::inlet::identity_transcodings;
use super::lane::{self, Piece};
use crate::ids::slot;
use crate::record::{FileId, Order, Step};
use crate::rtp;

#[derive(Default)]
pub(super) struct Taps {
    /// The open files: two while the sides change from one file to another.
    files: SmallVec<[OpenFile; 1]>,
    sides: [SideTap; 2],
}

struct OpenFile {
    id: FileId,
    name: Arc<str>,
    paused: bool,
}

#[derive(Default)]
struct SideTap {
    file: Option<FileId>,
    has_copies: bool,
    /// Removes the tones of DTMF digits that only signalling may get.
    filter: Option<Box<Transcoder>>,
}

impl Taps {
    /// The file that the audio of a side goes to.
    pub(super) fn file(&self, side: Side) -> Option<FileId> {
        self.sides[slot(side)].file
    }

    pub(super) fn has_file(&self) -> bool {
        !self.files.is_empty()
    }

    pub(super) fn has_copies(&self) -> bool {
        self.sides.iter().any(|side| side.has_copies)
    }

    /// Opens, pauses and finishes files as the processing of sides A and B says.
    pub(super) fn set(&mut self, context: &mut StreamContext, processing: [&Processing; 2]) {
        for (side, processing) in Side::BOTH.into_iter().zip(processing) {
            let file =
                processing.tap.file.as_ref().map(|file| self.open(context, &file.name, processing));
            if let Some(file) = file {
                let mut formats = processing.formats.clone();
                formats.extend(processing.convert.iter().map(|transcoding| transcoding.from));
                let comfort_noise = processing.comfort_noise;
                order(context, file, Step::Formats { side, formats, comfort_noise });
            }
            let tap = &mut self.sides[slot(side)];
            tap.file = file;
            tap.has_copies = !processing.tap.copies.is_empty();
            let filter = filter(processing);
            if tap.filter.as_ref().map(|known| known.transcodings()) != filter.as_ref() {
                tap.filter = filter.map(|filter| Box::new(Transcoder::new(filter)));
            }
        }
        self.files.retain(|open| {
            let named = processing.iter().filter_map(|processing| processing.tap.file.as_ref());
            let pauses = named.filter(|file| file.name == open.name).map(|file| file.paused);
            match pauses.reduce(|a, b| a || b) {
                Some(paused) if paused == open.paused => {}
                Some(paused) => {
                    open.paused = paused;
                    order(context, open.id, Step::Pause(paused));
                }
                None => {
                    order(context, open.id, Step::Finish);
                    return false;
                }
            }
            true
        });
    }

    /// The file of this name, which is opened if it is new.
    fn open(
        &mut self,
        context: &mut StreamContext,
        name: &Arc<str>,
        processing: &Processing,
    ) -> FileId {
        if let Some(open) = self.files.iter().find(|open| open.name == *name) {
            return open.id;
        }
        let id = FileId::new(context.services.next_file());
        let (session, shard) = (context.session.id, context.session.shard);
        let codec = processing.formats.first().map_or(AudioCodec::Pcmu, |format| format.codec);
        order(context, id, Step::Open { session, shard, name: name.clone(), codec });
        self.files.push(OpenFile { id, name: name.clone(), paused: false });
        id
    }

    /// Takes a packet from the endpoint of a side.
    pub(super) fn packet(
        &mut self,
        context: &mut StreamContext,
        side: Side,
        processing: &Processing,
        packet: &[u8],
        is_event: bool,
    ) {
        let tap = &mut self.sides[slot(side)];
        if is_event && processing.dtmf_use == DtmfUse::Collect {
            return;
        }
        let file = if is_event { None } else { tap.file };
        let mut copy = |packet: &[u8]| {
            if let Some(file) = file {
                order(context, file, Step::Tapped { side, packet: packet.to_vec() });
            }
            let copies = processing.tap.copies.iter().copied();
            for index in copies.filter(|index| COPY_STREAMS.contains(&usize::from(*index))) {
                context.send(index, Side::B, rtp::copy(packet));
            }
        };
        let Some(filter) = &mut tap.filter else { return copy(packet) };
        for piece in lane::convert(filter, packet) {
            match piece {
                Piece::Audio(filtered) => copy(&filtered),
                // The packet's codec cannot carry DTMF tones.
                Piece::Bad(None) => copy(packet),
                Piece::Bad(Some(_)) | Piece::Key(_) => {}
                Piece::Event(_) | Piece::Removed(_) | Piece::Late => {}
            }
        }
    }
}

/// The filter that removes DTMF tones from the copies of a side, if they must not have them.
fn filter(processing: &Processing) -> Option<TranscodingPlan> {
    let is_tapped = processing.tap.file.is_some() || !processing.tap.copies.is_empty();
    let has_secret_tones =
        processing.dtmf_form == DtmfForm::Inband && processing.dtmf_use == DtmfUse::Collect;
    (is_tapped && has_secret_tones).then(|| TranscodingPlan {
        formats: identity_transcodings(processing),
        comfort_noise_from: processing.comfort_noise,
        comfort_noise_to: processing.comfort_noise,
        max_packet_ms: None,
        tones: Tones::Remove,
    })
}

fn order(context: &mut StreamContext, file: FileId, step: Step) {
    context.outputs.push_back(Output::Record(Order { file, at: context.now, step }));
}
