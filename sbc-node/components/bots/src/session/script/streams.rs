//! The streams of `<Start>`, which listen while other verbs run, and the status callbacks of all streams.

use std::collections::VecDeque;

use media_dsp::Header;
use media_types::AudioCodec;
use sbc_bot_types::Parameters;
use sbc_files::time::Utc;

use super::{Script, Step};
use crate::protocol::{self, Messages, Names};
use crate::script::fault::Fault;
use crate::script::verb::{Stream, Verb};
use crate::session::{CloseCode, LinkCommand, LinkEvent, Output, ScriptCommand, Session};
use crate::stats::count;

/// Twilio's limit is four tracks.
const STARTED_MAX: usize = 4;

/// The connection of the stream with the same index in the row's `started`.
pub(super) struct Started {
    id: u32,
    is_resumed: bool,
    /// `None` until it is open.
    messages: Option<Box<dyn Messages>>,
}

impl Script {
    /// Passes a frame of a track on to the streams that want it.
    pub(in crate::session) fn listen(
        &mut self,
        track: usize,
        frame: &[u8],
        out: &mut VecDeque<Output>,
    ) {
        for (started, stream) in self.started.iter_mut().zip(&self.row.started) {
            if let (Some(messages), true) =
                (&mut started.messages, stream.tracks.indexes().contains(&track))
            {
                let audio = LinkCommand::Audio(messages.media(track, frame.to_vec()));
                out.push_back(Output::Script(Box::new(ScriptCommand::Link(started.id, audio))));
            }
        }
    }
}

impl Session {
    /// Passes on the packet that the caller gets. A hold or a DTMF digit is silence.
    pub(in crate::session) fn listen_to_voice(&mut self, packet: Option<&[u8]>) {
        let Some(script) = self.script.as_mut().filter(|it| !it.started.is_empty()) else { return };
        let ulaw = AudioCodec::Pcmu.static_payload_type();
        match packet.and_then(Header::split) {
            Some((header, audio)) if Some(header.payload_type) == ulaw => {
                script.listen(1, audio, &mut self.out);
            }
            Some(_) | None => script.listen(1, &self.playout.silence(), &mut self.out),
        }
    }

    pub(super) fn start_stream(&mut self, script: &mut Script, stream: Stream, is_resumed: bool) {
        // A takeover repeats the verb, and so may a redirection.
        if script.row.started.contains(&stream) {
            return end_wait(script);
        }
        if script.started.len() == STARTED_MAX {
            return self.skip_verb(script, &Fault::Streams);
        }
        self.connections += 1;
        let id = self.connections;
        let handshake = self.handshake(&stream.target.url, self.setup.settings.timeout);
        self.command_script(ScriptCommand::Link(id, LinkCommand::Connect(handshake)));
        script.started.push(Started { id, is_resumed, messages: None });
        script.row.started.push(stream);
        script.has_changed = true;
    }

    pub(super) fn follow_started(&mut self, script: &mut Script, id: u32, event: &LinkEvent) {
        let Some(index) = script.started.iter().position(|started| started.id == id) else {
            return;
        };
        let is_last = index + 1 == script.started.len();
        match event {
            LinkEvent::Opened => self.open_started(script, index),
            LinkEvent::HungUp => self.end_started(script, index, CloseCode::Normal, None),
            LinkEvent::Failed(error) => {
                self.end_started(script, index, CloseCode::Error, Some(&error.to_string()));
            }
            LinkEvent::Lost(loss) => {
                count(&self.setup.stats.lost);
                self.end_started(script, index, CloseCode::Error, Some(&loss.to_string()));
            }
            LinkEvent::Unsent => return self.note_unsent(),
            LinkEvent::Reached | LinkEvent::Data(_) | LinkEvent::Pong => return,
        }
        if is_last {
            end_wait(script);
        }
    }

    fn open_started(&mut self, script: &mut Script, index: usize) {
        let (started, stream) = (&mut script.started[index], &script.row.started[index]);
        let id = started.id;
        let attempt = started.is_resumed.then_some(1);
        let (messages, first) = self.first_messages(id, stream.tracks, &stream.parameters, attempt);
        started.messages = Some(messages);
        for command in first {
            self.command_script(ScriptCommand::Link(id, command));
        }
        self.report_stream(script, &script.row.started[index], id, "stream-started", None);
    }

    fn end_started(
        &mut self,
        script: &mut Script,
        index: usize,
        code: CloseCode,
        error: Option<&str>,
    ) {
        let Started { id, messages, .. } = script.started.remove(index);
        let stream = script.row.started.remove(index);
        script.has_changed = true;
        let names = Names::new(&self.setup.settings, &self.setup.call);
        let stop = messages.and_then(|mut messages| messages.stop(&names));
        if let (Some(stop), CloseCode::Normal) = (stop, code) {
            self.command_script(ScriptCommand::Link(id, LinkCommand::Text(stop)));
        }
        self.command_script(ScriptCommand::Link(id, LinkCommand::Close(code)));
        if code != CloseCode::Restart {
            let event = if error.is_some() { "stream-error" } else { "stream-stopped" };
            self.report_stream(script, &stream, id, event, error);
        }
    }

    pub(super) fn stop_started(&mut self, script: &mut Script, name: &str) {
        while let Some(index) = script.row.started.iter().position(|stream| stream.name == name) {
            self.end_started(script, index, CloseCode::Normal, None);
        }
    }

    pub(super) fn close_started(&mut self, script: &mut Script, code: CloseCode) {
        while !script.started.is_empty() {
            self.end_started(script, 0, code, None);
        }
    }

    /// The stream of `<Connect>` has opened.
    pub(super) fn report_stream_start(&mut self, script: &mut Script) {
        script.step = Step::Streaming(Some(self.connections));
        if let Some(Verb::Connect(stream)) = script.row.verbs.front() {
            self.report_stream(script, stream, self.connections, "stream-started", None);
        }
    }

    /// The stream of `<Connect>` is over, if there is one.
    pub(super) fn report_stream_end(&mut self, script: &Script, error: Option<&str>) {
        let (&Step::Streaming(id), Some(Verb::Connect(stream))) =
            (&script.step, script.row.verbs.front())
        else {
            return;
        };
        let error = if id.is_none() { Some("the WebSocket has not opened") } else { error };
        let event = if error.is_some() { "stream-error" } else { "stream-stopped" };
        self.report_stream(script, stream, id.unwrap_or(0), event, error);
    }

    /// The call has ended during a `<Connect>`, so the reply of its `action` has no effect.
    pub(super) fn report_last_connect(&mut self, script: &Script) {
        if let (Step::Streaming(_), Some(Verb::Connect(Stream { action: Some(action), .. }))) =
            (&script.step, script.row.verbs.front())
            && script.row.answered_ms.is_some()
        {
            self.notify(script, action.clone(), Parameters::new());
        }
    }

    fn report_stream(
        &mut self,
        script: &Script,
        stream: &Stream,
        id: u32,
        event: &str,
        error: Option<&str>,
    ) {
        let Some(target) = stream.callback.clone() else { return };
        let sid = protocol::stream_sid(self.stream_id(id));
        let name = if stream.name.is_empty() { &sid } else { &stream.name };
        let fields = [("StreamSid", &*sid), ("StreamName", &**name), ("StreamEvent", event)];
        let fields = fields.into_iter().chain(error.map(|error| ("StreamError", error)));
        let timestamp = Utc(script.unix_ms(self.frame_at)).to_string();
        let fields = fields.chain([("Timestamp", &*timestamp)]);
        let fields: Parameters = fields.map(|(name, value)| (name.into(), value.into())).collect();
        self.notify(script, target, fields);
    }
}

fn end_wait(script: &mut Script) {
    if matches!(script.step, Step::Starting { .. }) {
        script.next_verb();
    }
}
