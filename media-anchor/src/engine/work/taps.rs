//! Copies of what the endpoints of a stream send: for files, and for recorders.

use std::sync::Arc;
use std::time::Instant;

use media_dsp::Header;
use media_types::{AudioCodec, Processing, Side};
use smallvec::SmallVec;

use super::super::Output;
use super::context::StreamContext;
use super::copy::{COPY_LANE, Copier};
use super::inlet::event_format;
use super::lane::Done;
use crate::ids::slot;
use crate::record::{FileId, RecordCommand, Step};

#[derive(Default)]
pub(super) struct Taps {
    /// The open files: two while the sides change from one file to another.
    files: SmallVec<OpenFile, 1>,
    sides: [SideTap; 2],
    /// The number of copiers so far.
    copiers: u32,
}

struct OpenFile {
    id: FileId,
    name: Arc<str>,
    paused: bool,
}

#[derive(Default)]
struct SideTap {
    file: Option<FileId>,
    copiers: Vec<Copier>,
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
        self.sides.iter().any(|side| !side.copiers.is_empty())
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
                command(context, file, Step::Formats { side, formats, comfort_noise });
            }
            self.set_copiers(side, processing);
            let tap = &mut self.sides[slot(side)];
            tap.file = file;
        }
        self.files.retain_mut(|open| {
            let named = processing.iter().filter_map(|processing| processing.tap.file.as_ref());
            let pauses = named.filter(|file| file.name == open.name).map(|file| file.paused);
            match pauses.reduce(|a, b| a || b) {
                Some(paused) if paused == open.paused => {}
                Some(paused) => {
                    open.paused = paused;
                    command(context, open.id, Step::Pause(paused));
                }
                None => {
                    command(context, open.id, Step::Finish);
                    return false;
                }
            }
            true
        });
    }

    fn set_copiers(&mut self, side: Side, processing: &Processing) {
        let copiers = &mut self.sides[slot(side)].copiers;
        let mut former = std::mem::take(copiers);
        for copy in &processing.tap.copies {
            if let Some(index) = former.iter().position(|copier| copier.serves(copy, processing)) {
                copiers.push(former.swap_remove(index));
            } else {
                self.copiers = self.copiers.wrapping_add(1);
                copiers.extend(Copier::new(side, copy, processing, self.copiers));
            }
        }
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
        command(context, id, Step::Open { session, shard, name: name.clone(), codec });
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
        if is_event {
            let Some((header, _)) = Header::split(packet) else { return };
            let Some(format) = event_format(processing, header.payload_type) else { return };
            return tap.copiers.iter_mut().for_each(|copier| copier.event(context, format, packet));
        }
        if let Some(file) = tap.file {
            command(context, file, Step::Tapped { side, packet: packet.to_vec() });
        }
        tap.copiers.iter_mut().for_each(|copier| copier.audio(context, packet));
    }

    /// Takes a worker's result if it is a copy for a recorder, and returns any other.
    pub(super) fn done(&self, context: &mut StreamContext, done: Done) -> Option<Done> {
        if done.lane & COPY_LANE == 0 {
            return Some(done);
        }
        // A pause may have ended the copy meanwhile.
        let mut copiers = self.sides[slot(done.side_id.side)].copiers.iter();
        if let Some(copier) = copiers.find(|copier| copier.has_lane(done.lane)) {
            copier.send(context, done.pieces);
        }
        None
    }

    /// Takes a frame of a prompt that was sent to the endpoint of a side. Recorders do not get it:
    /// their streams belong to the participants.
    pub(super) fn played(
        &self,
        context: &mut StreamContext,
        to: Side,
        codec: AudioCodec,
        payload: &[u8],
        due: Instant,
    ) {
        let Some(file) = self.file(to).or(self.file(to.other())) else { return };
        let step = Step::Played { to, codec, payload: payload.to_vec() };
        context.outputs.push_back(Output::Record(RecordCommand { file, at: due, step }));
    }
}

fn command(context: &mut StreamContext, file: FileId, step: Step) {
    context.outputs.push_back(Output::Record(RecordCommand { file, at: context.now, step }));
}
