//! The plan of a change of the configuration, as forms and the editor show it before they apply it.

use askama::Template;
use askama::filters::HtmlSafe;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::LOSSES_REFUSAL;

use crate::show::inline::{Inline, link, prose, text};
use crate::show::table::{Note, Table};
use crate::show::tone::Tone;
use crate::show::{address, words};

#[derive(Template)]
#[template(path = "parts/plan.html")]
pub(crate) struct Plan {
    /// Losses first, then warnings.
    notes: Vec<Note>,
    /// The replayed calls whose outcome would change.
    differences: Table,
    /// A sentence about the replay, with what it has left out.
    replay: String,
    changes: Vec<String>,
    pub(crate) has_losses: bool,
}

impl HtmlSafe for Plan {}

impl Plan {
    pub(crate) fn of(change: pb::ConfigChange, remarks: Vec<Note>) -> Plan {
        let summary = change.replay.as_ref().map(summary).unwrap_or_default();
        let replay = change.replay.unwrap_or_default();
        let mut notes: Vec<Note> = replay.losses.iter().map(|loss| note(Tone::Bad, loss)).collect();
        notes.extend(change.notes.iter().map(|warning| note(Tone::Warn, warning)));
        notes.extend(remarks);
        Plan {
            notes,
            differences: differences(&replay.differences),
            replay: summary,
            changes: change.changes,
            has_losses: !replay.losses.is_empty(),
        }
    }

    /// The plan of a change that a node has refused for its losses; `None` for any other refusal.
    pub(crate) fn of_refusal(refusal: &str) -> Option<Plan> {
        let losses = refusal.strip_prefix(LOSSES_REFUSAL)?;
        let plan = Plan::of(pb::ConfigChange::default(), vec![note(Tone::Bad, losses)]);
        Some(Plan { has_losses: true, ..plan })
    }

    /// Whether the change has a warning, or affects calls.
    pub(crate) fn needs_review(&self) -> bool {
        !self.notes.is_empty() || !self.differences.is_empty()
    }

    /// The label of the button that confirms the plan.
    pub(crate) fn button(&self) -> &'static str {
        if self.has_losses { "Apply despite the effect on calls" } else { "Apply" }
    }
}

fn note(tone: Tone, sentence: &str) -> Note {
    Note::new(tone, prose(&words::sentence(sentence)))
}

fn summary(replay: &pb::ReplayReport) -> String {
    let past = words::several(replay.calls.into(), "call");
    let emergency = words::several(replay.emergency_calls.into(), "emergency call");
    let mut sentences = vec![format!("Replayed {past} of the last day and {emergency}.")];
    if replay.differences.is_empty() && replay.calls + replay.emergency_calls > 0 {
        sentences.push("None would be handled differently.".to_owned());
    }
    sentences.extend(replay.gaps.iter().map(|gap| words::sentence(gap)));
    sentences.join(" ")
}

fn differences(differences: &[pb::ReplayDifference]) -> Table {
    let mut table = Table::new(&["Effect on calls", "Example"], "").wide(0).narrow(&[0], &[1]);
    for own in differences {
        let example: Inline = match own.example_call.as_str() {
            "" => text(&own.example),
            id => link(address::call(id), &own.example),
        };
        table.row([text(format!("{} {}", words::count(own.calls.into()), own.text)), example]);
    }
    table
}
