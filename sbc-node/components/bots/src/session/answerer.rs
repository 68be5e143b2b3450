//! Lets the detector of answering machines listen to the callee, and reports its verdicts. The bot gets each
//! frame as early as without it.

use media_dsp::{Decoder, Rate};
use media_types::AudioCodec;
use sbc_bot_types::AnsweredBy;
use serde_json::json;

use super::audio::{Format, samples};
use super::{BotState, Session};
use crate::answering::Detector;

pub(super) struct Answerer {
    detector: Detector,
    /// For frames in µ-law.
    decoder: Option<Decoder>,
    /// The verdict that the bot knows.
    told: Option<AnsweredBy>,
}

impl Answerer {
    pub(super) fn hear(&mut self, frame: &[u8]) -> Option<AnsweredBy> {
        if self.detector.is_over() {
            return None;
        }
        let Some(decoder) = &mut self.decoder else { return self.detector.hear(&samples(frame)) };
        let mut decoded = Vec::new();
        decoder.decode(frame, &mut decoded).ok()?;
        self.detector.hear(&decoded)
    }
}

impl Session {
    /// Must be called before the answer, or at it. The report then has the last verdict.
    pub(super) fn detect(&mut self) {
        let is_ulaw = self.format == Format::Ulaw;
        self.answerer.get_or_insert_with(|| {
            let decoder = is_ulaw.then(|| Decoder::new(AudioCodec::Pcmu, Rate::Narrow));
            Box::new(Answerer { detector: Detector::new(), decoder, told: None })
        });
    }

    pub(super) fn detect_if_configured(&mut self) {
        if self.setup.settings.detects_machines {
            self.detect();
        }
    }

    /// A bot that has asked by the REST API gets its verdicts there, and may not expect this event.
    pub(super) fn report_answerer(&mut self) {
        if let (Some(answerer), Some(by), BotState::Open { .. }) =
            (&mut self.answerer, self.reporter.current.answered_by, &self.bot)
            && self.setup.settings.detects_machines
            && answerer.told.replace(by) != Some(by)
        {
            self.tell(|messages| Some(messages.notice("answered", json!({ "by": by.as_str() }))));
        }
    }
}
