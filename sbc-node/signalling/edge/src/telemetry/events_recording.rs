//! Events about the recordings of calls. Their subject is the call.

use data_encoding::HEXLOWER;
use sbc_contract::call_id::CallId;
use sbc_contract::{
    RecordedFile, RecordingAction, RecordingEvent, RecordingFailure, RecordingTarget,
};

use super::events::EventHub;

impl EventHub {
    /// Reports that a recording has changed its state or failed.
    pub fn recording(&self, event: &RecordingEvent) {
        match event {
            RecordingEvent::Changed { call, action, by } => {
                let kind = match action {
                    RecordingAction::Start => "recording.started",
                    RecordingAction::Pause => "recording.paused",
                    RecordingAction::Resume => "recording.resumed",
                    RecordingAction::Stop => "recording.stopped",
                };
                self.publish(kind, || (call.to_string(), vec![("by", by.to_string())]));
            }
            RecordingEvent::Failed { call, target, failure, status } => {
                self.publish("recording.failed", || {
                    let mut details = target_details(target);
                    details.extend(failure_details(*failure));
                    details.extend(status.map(|status| ("status", status.to_string())));
                    (call.to_string(), details)
                });
            }
        }
    }

    /// Reports a file that the relay has finished.
    pub fn recorded(&self, call: CallId, file: &RecordedFile) {
        self.publish("recording.finished", || {
            let duration_ms = file.to_ms.saturating_sub(file.from_ms);
            let mut details =
                vec![("file", file.name.to_string()), ("duration-ms", duration_ms.to_string())];
            match file.digest {
                Ok(digest) => details.push(("digest", HEXLOWER.encode(&digest))),
                Err(fault) => details.extend(failure_details(fault.into())),
            }
            (call.to_string(), details)
        });
    }
}

fn target_details(target: &RecordingTarget) -> Vec<(&'static str, String)> {
    match target {
        RecordingTarget::File(name) => vec![("file", name.to_string())],
        RecordingTarget::Recorder { name, trunk, .. } => {
            vec![("recorder", name.to_string()), ("trunk", trunk.to_string())]
        }
        RecordingTarget::Nowhere => Vec::new(),
    }
}

fn failure_details(failure: RecordingFailure) -> [(&'static str, String); 2] {
    [("cause", failure.as_str().to_owned()), ("failure", failure.to_string())]
}
