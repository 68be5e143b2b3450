//! The messages of a call as one picture: the caller on the left, then the SBC, then each target
//! that was tried, and each recorder.

use askama::Template;
use askama::filters::HtmlSafe;
use sbc_export::rungs::{self, Peer, Rung};
use sbc_proto::admin::v1 as pb;

use super::inline::Inline;
use super::time::Time;
use super::tone::Tone;

/// Further targets share the last lane.
const LANES_MAX: usize = 6;
const CALLER: usize = 0;
const SBC: usize = 1;

#[derive(Template)]
#[template(path = "parts/ladder.html")]
pub(crate) struct Ladder {
    lanes: Vec<Lane>,
    rows: Vec<Row>,
}

struct Lane {
    name: String,
    address: String,
}

struct Row {
    at_ms: u64,
    label: String,
    tone: Tone,
    content: Content,
}

enum Content {
    Message {
        from: usize,
        to: usize,
        direction: String,
        text: String,
    },
    Media {
        from: usize,
        to: usize,
    },
    /// Something that concerns the whole call, such as a takeover.
    Note,
}

/// The media that one side sent.
pub(crate) struct Flow {
    pub(crate) at_ms: u64,
    pub(crate) from_caller: bool,
    pub(crate) label: String,
    pub(crate) tone: Tone,
}

impl Ladder {
    /// `name_of` gives the trunk at an address, if it is known.
    pub(crate) fn new(
        events: &[pb::TraceEvent],
        name_of: impl Fn(&str) -> Option<String>,
    ) -> Ladder {
        let lane = |name: &str| Lane { name: name.to_owned(), address: String::new() };
        let mut ladder = Ladder { lanes: vec![lane("Caller"), lane("SBC")], rows: Vec::new() };
        let mut latest_target = SBC;
        if let Some(first) = events.first().filter(|_| rungs::lacks_beginning(events)) {
            ladder.note(first.at_ms, rungs::BEGINNING_MISSING.to_owned());
        }
        for rung in rungs::fold(events) {
            if !rung.event.note.is_empty() {
                ladder.rows.push(note(rung.event, latest_target));
                continue;
            }
            let peer = ladder.lane_of(rung.event, &name_of);
            if Peer::of(rung.event) == Some(Peer::Callee) {
                latest_target = peer;
            }
            ladder.rows.push(message(&rung, peer));
        }
        ladder
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.rows.iter().any(|row| matches!(row.content, Content::Message { .. }))
    }

    pub(crate) fn note(&mut self, at_ms: u64, label: String) {
        self.insert(Row { at_ms, label, tone: Tone::Warn, content: Content::Note });
    }

    /// Draws media from the caller, or from the target at `callee`, to the SBC.
    pub(crate) fn media(&mut self, flow: Flow, callee: &str) {
        let target = self.lanes.iter().rposition(|lane| lane.address == callee);
        let target = target.filter(|lane| *lane > SBC).unwrap_or(self.lanes.len() - 1);
        let from = if flow.from_caller { CALLER } else { target };
        let content = Content::Media { from, to: SBC };
        self.insert(Row { at_ms: flow.at_ms, label: flow.label, tone: flow.tone, content });
    }

    fn insert(&mut self, row: Row) {
        let later = self.rows.iter().position(|other| other.at_ms > row.at_ms);
        self.rows.insert(later.unwrap_or(self.rows.len()), row);
    }

    fn lane_of(
        &mut self,
        event: &pb::TraceEvent,
        name_of: impl Fn(&str) -> Option<String>,
    ) -> usize {
        let address = event.remote.clone();
        if Peer::of(event) == Some(Peer::Caller) {
            if let Some(caller) = self.lanes.first_mut().filter(|lane| lane.address.is_empty()) {
                let name = name_of(&address).unwrap_or_else(|| "Caller".to_owned());
                *caller = Lane { name, address };
            }
            return CALLER;
        }
        let known = self.lanes.iter().rposition(|lane| lane.address == address);
        if let Some(lane) = known.filter(|lane| *lane > SBC) {
            return lane;
        }
        // A peer may send from another port than the one at which it listens.
        let of_host = self.lanes.iter().rposition(|lane| host(&lane.address) == host(&address));
        if let Some(lane) = of_host.filter(|lane| *lane > SBC && event.inbound) {
            return lane;
        }
        if self.lanes.len() < LANES_MAX {
            let is_recorder = Peer::of(event) == Some(Peer::Recorder);
            let role = if is_recorder { "Recorder" } else { "Target" };
            let name = name_of(&address).unwrap_or_else(|| role.to_owned());
            self.lanes.push(Lane { name, address });
        } else if let Some(last) = self.lanes.last_mut() {
            *last = Lane { name: "Other targets".to_owned(), address: String::new() };
        }
        self.lanes.len() - 1
    }

    /// The position of a lane in percent of the width.
    fn x(&self, lane: &usize) -> f64 {
        (*lane as f64 + 0.5) * 100.0 / self.lanes.len() as f64
    }

    /// A label stands over the part of its arrow that is next to the peer.
    fn label_x(&self, from: &usize, to: &usize) -> f64 {
        let right = from.max(to);
        (self.x(right) + self.x(&right.saturating_sub(1))) / 2.0
    }

    fn name(&self, lane: &usize) -> &str {
        self.lanes.get(*lane).map_or("", |lane| &lane.name)
    }
}

impl Row {
    fn time(&self) -> Inline {
        Time::exact(self.at_ms).into()
    }
}

impl HtmlSafe for Ladder {}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// A note about one side, such as a DTMF digit, is drawn like its media.
fn note(event: &pb::TraceEvent, target: usize) -> Row {
    let content = match Peer::of(event) {
        Some(Peer::Caller) => Content::Media { from: CALLER, to: SBC },
        Some(Peer::Callee) if target != SBC => Content::Media { from: target, to: SBC },
        _ => Content::Note,
    };
    Row { at_ms: event.at_ms, label: event.note.clone(), tone: Tone::Info, content }
}

fn message(rung: &Rung<'_>, peer: usize) -> Row {
    let event = rung.event;
    let status = event.summary.split(' ').next().and_then(|word| word.parse::<u16>().ok());
    let tone = match status {
        None => Tone::Info,
        Some(200..300) => Tone::Good,
        // Challenges and the answer to a CANCEL are part of a healthy call.
        Some(..=399 | 401 | 407 | 487) => Tone::Plain,
        Some(_) => Tone::Bad,
    };
    let (from, to) = if event.inbound { (peer, SBC) } else { (SBC, peer) };
    let mut direction = match event.inbound {
        true => format!("{} from {} to {}", event.transport, event.remote, event.local),
        false => format!("{} from {} to {}", event.transport, event.local, event.remote),
    };
    if !event.rules.is_empty() {
        direction.push_str(&format!(", changed by {}", event.rules.join(", ")));
    }
    if let Some(retransmissions) = rung.retransmissions() {
        direction.push_str(&format!(", {retransmissions}"));
    }
    let text = String::from_utf8_lossy(&event.message).replace("\r\n", "\n");
    let label = rung.label();
    Row { at_ms: event.at_ms, label, tone, content: Content::Message { from, to, direction, text } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_ms: u64, side: &str, remote: &str, inbound: bool, line: &str) -> pb::TraceEvent {
        pb::TraceEvent {
            at_ms,
            side: side.to_owned(),
            remote: remote.to_owned(),
            inbound,
            summary: line.to_owned(),
            message: line.to_owned().into(),
            ..pb::TraceEvent::default()
        }
    }

    fn lines(ladder: &Ladder) -> Vec<String> {
        let line = |row: &Row| match &row.content {
            Content::Message { from, to, .. } | Content::Media { from, to } => {
                format!("{} > {}: {}", ladder.name(from), ladder.name(to), row.label)
            }
            Content::Note => row.label.clone(),
        };
        ladder.rows.iter().map(line).collect()
    }

    #[test]
    fn each_target_has_a_lane_and_media_and_takeovers_stand_at_their_time() {
        let events = [
            event(0, "A", "pbx", true, "INVITE"),
            event(1, "B", "alpha", false, "INVITE"),
            event(500, "B", "alpha", false, "INVITE"),
            event(900, "B", "beta", false, "INVITE"),
            event(950, "B", "beta", true, "200 OK"),
            event(9_000, "A", "pbx", true, "BYE"),
        ];
        let mut ladder = Ladder::new(&events, |address| Some(address.to_owned()));
        ladder.note(5_000, "taken over".to_owned());
        let label = "PCMA".to_owned();
        ladder.media(Flow { at_ms: 950, from_caller: false, label, tone: Tone::Good }, "beta");
        let expected = [
            "pbx > SBC: INVITE",
            "SBC > alpha: INVITE ×2",
            "SBC > beta: INVITE",
            "beta > SBC: 200 OK",
            "beta > SBC: PCMA",
            "taken over",
            "pbx > SBC: BYE",
        ];
        assert_eq!(lines(&ladder), expected);
    }

    #[test]
    fn a_recorder_has_a_lane_and_a_missing_beginning_is_named() {
        let events = [
            event(0, "B", "b:5060", false, "BYE"),
            event(1, "R", "r:5060", false, "BYE"),
            event(2, "B", "b:40000", true, "200 OK"),
        ];
        let expected = [
            rungs::BEGINNING_MISSING,
            "SBC > Target: BYE",
            "SBC > Recorder: BYE",
            "Target > SBC: 200 OK",
        ];
        let ladder = Ladder::new(&events, |_| None);
        assert_eq!(lines(&ladder), expected);
        assert_eq!(ladder.lanes.len(), 4);
    }

    #[test]
    fn targets_beyond_the_last_lane_share_it() {
        let events: Vec<_> =
            (0..9).map(|n| event(n, "B", &n.to_string(), false, "INVITE")).collect();
        let ladder = Ladder::new(&events, |_| None);
        assert_eq!(ladder.lanes.len(), LANES_MAX);
        assert_eq!(lines(&ladder).last().unwrap(), "SBC > Other targets: INVITE");
    }
}
