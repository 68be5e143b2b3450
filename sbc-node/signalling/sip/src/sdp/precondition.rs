//! Preconditions of a stream (RFC 3312, RFC 4032): `a=curr`, `a=des` and `a=conf` of the type `qos`.

use super::media::{Direction, Media};
use super::session::Sdp;

const ATTRIBUTES: [&str; 3] = ["curr", "des", "conf"];

/// The strength of a desired status (RFC 3312 §5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Strength {
    #[default]
    None,
    Optional,
    Mandatory,
}

impl Strength {
    const NAMED: [(Strength, &str); 3] = [
        (Strength::None, "none"),
        (Strength::Optional, "optional"),
        (Strength::Mandatory, "mandatory"),
    ];

    fn parse(text: &str) -> Option<Strength> {
        let named = Strength::NAMED.iter().find(|(_, name)| name.eq_ignore_ascii_case(text));
        named.map(|(strength, _)| *strength)
    }

    fn as_str(self) -> &'static str {
        let named = Strength::NAMED.iter().find(|(strength, _)| *strength == self);
        named.map_or("none", |(_, name)| name)
    }
}

/// One row of the status table: a direction of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Row {
    is_reserved: bool,
    strength: Strength,
}

impl Row {
    fn is_missing(self) -> bool {
        self.strength == Strength::Mandatory && !self.is_reserved
    }
}

/// The status of the whole path, or of the access network at one end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Segment {
    send: Row,
    recv: Row,
}

impl Segment {
    fn reversed(self) -> Segment {
        Segment { send: self.recv, recv: self.send }
    }

    fn reserved(mut self) -> Segment {
        self.send.is_reserved = true;
        self.recv.is_reserved = true;
        self
    }

    fn missing(self) -> Direction {
        Direction::new(self.send.is_missing(), self.recv.is_missing())
    }

    fn rows(&mut self, flow_direction: Direction) -> impl Iterator<Item = &mut Row> {
        let send = flow_direction.sends().then_some(&mut self.send);
        send.into_iter().chain(flow_direction.receives().then_some(&mut self.recv))
    }
}

const TAGS: [(Direction, &str); 4] = [
    (Direction::Inactive, "none"),
    (Direction::SendOnly, "send"),
    (Direction::RecvOnly, "recv"),
    (Direction::SendRecv, "sendrecv"),
];

fn direction(tag: &str) -> Option<Direction> {
    TAGS.iter()
        .find(|(_, name)| name.eq_ignore_ascii_case(tag))
        .map(|(flow_direction, _)| *flow_direction)
}

fn tag(flow_direction: Direction) -> &'static str {
    TAGS.iter().find(|(known, _)| *known == flow_direction).map_or("none", |(_, name)| name)
}

/// The preconditions of a stream, as the writer of its SDP sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    e2e: Option<Segment>,
    local: Option<Segment>,
    remote: Option<Segment>,
    has_unknown: bool,
}

impl Preconditions {
    /// For the first offer of a party that needs no reservation (3GPP TS 24.229 §6.1.2).
    pub fn of_ready_offerer() -> Preconditions {
        let both = |row| Some(Segment { send: row, recv: row });
        Preconditions {
            local: both(Row { is_reserved: true, strength: Strength::Mandatory }),
            remote: both(Row { is_reserved: false, strength: Strength::Optional }),
            ..Preconditions::default()
        }
    }

    /// Whether the writer has reserved everything that is mandatory and in its own hands.
    pub fn is_writer_ready(&self) -> bool {
        let lacks_local = self.local.is_some_and(|local| local.missing() != Direction::Inactive);
        !lacks_local && !self.e2e.is_some_and(|e2e| e2e.send.is_missing())
    }

    /// Whether one is mandatory whose type is not `qos`.
    pub fn has_unknown(&self) -> bool {
        self.has_unknown
    }

    /// The same preconditions, once their writer has made its reservations.
    #[must_use]
    pub fn with_writer_ready(mut self) -> Preconditions {
        self.local = self.local.map(Segment::reserved);
        self.e2e.iter_mut().for_each(|e2e| e2e.send.is_reserved = true);
        self
    }

    /// The table of a reader that needs no reservation (RFC 3312 §5.2).
    #[must_use]
    pub fn reply(&self) -> Preconditions {
        let is_segmented = self.local.is_some() || self.remote.is_some();
        let seen = |segment: Option<Segment>| segment.unwrap_or_default().reversed();
        let mut e2e = self.e2e.map(Segment::reversed);
        e2e.iter_mut().for_each(|e2e| e2e.send.is_reserved = true);
        Preconditions {
            e2e,
            local: is_segmented.then(|| seen(self.remote).reserved()),
            remote: is_segmented.then(|| seen(self.local)),
            has_unknown: false,
        }
    }

    fn segment(&mut self, name: &str) -> Option<&mut Segment> {
        let all =
            [("e2e", &mut self.e2e), ("local", &mut self.local), ("remote", &mut self.remote)];
        let (_, segment) = all.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        Some(segment.get_or_insert_default())
    }

    /// Reads the value of `a=curr`. One that is malformed changes nothing.
    fn read_current(&mut self, value: &str) -> Option<()> {
        let mut words = value.split_ascii_whitespace();
        words.next().filter(|kind| kind.eq_ignore_ascii_case("qos"))?;
        let segment = words.next()?;
        let flow_direction = direction(words.next()?)?;
        self.segment(segment)?.rows(flow_direction).for_each(|row| row.is_reserved = true);
        Some(())
    }

    /// Reads the value of `a=des`. One that is malformed changes nothing.
    fn read_desired(&mut self, value: &str) -> Option<()> {
        let mut words = value.split_ascii_whitespace();
        let kind = words.next()?;
        let strength = Strength::parse(words.next()?)?;
        let segment = words.next()?;
        let flow_direction = direction(words.next()?)?;
        if kind.eq_ignore_ascii_case("qos") {
            self.segment(segment)?.rows(flow_direction).for_each(|row| row.strength = strength);
        } else {
            self.has_unknown |= strength == Strength::Mandatory;
        }
        Some(())
    }
}

impl Media<'_> {
    /// `None` if the stream is declined or desires none.
    pub fn preconditions(&self) -> Option<Preconditions> {
        self.attribute("des").filter(|_| self.port != 0)?;
        let mut table = Preconditions::default();
        self.attributes("curr").for_each(|value| _ = table.read_current(value));
        self.attributes("des").for_each(|value| _ = table.read_desired(value));
        Some(table)
    }

    pub fn remove_preconditions(&mut self) {
        ATTRIBUTES.iter().for_each(|name| self.remove_attribute(name));
    }

    /// Replaces the preconditions, and asks the reader to confirm those that are missing (RFC 3312 §7).
    pub fn set_preconditions(&mut self, table: &Preconditions) {
        self.remove_preconditions();
        let all = [("e2e", table.e2e), ("local", table.local), ("remote", table.remote)];
        let segments = all.into_iter().filter_map(|(name, segment)| Some((name, segment?)));
        for (name, Segment { send, recv }) in segments.clone() {
            let flow_direction = tag(Direction::new(send.is_reserved, recv.is_reserved));
            self.push_attribute("curr", &format!("qos {name} {flow_direction}"));
        }
        for (name, Segment { send, recv }) in segments.clone() {
            let rows: &[(Row, &str)] = if send.strength == recv.strength {
                &[(send, "sendrecv")]
            } else {
                &[(send, "send"), (recv, "recv")]
            };
            for (row, flow_direction) in rows {
                self.push_attribute(
                    "des",
                    &format!("qos {} {name} {flow_direction}", row.strength.as_str()),
                );
            }
        }
        for (name, segment) in segments.filter(|(_, s)| s.missing() != Direction::Inactive) {
            self.push_attribute("conf", &format!("qos {name} {}", tag(segment.missing())));
        }
    }
}

impl Sdp<'_> {
    /// The preconditions of the streams that have some.
    pub fn preconditions(&self) -> impl Iterator<Item = Preconditions> {
        self.media().iter().filter_map(Media::preconditions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply_to(lines: &str) -> (bool, String) {
        let head = "v=0\no=- 1 1 IN IP4 10.0.0.1\ns=-\nc=IN IP4 10.0.0.1\nt=0 0\n";
        let text = format!("{head}m=audio 4000 RTP/AVP 8\n{lines}");
        let mut sdp = Sdp::parse(text.as_bytes()).unwrap();
        let table = sdp.preconditions().next().unwrap();
        let media = sdp.media_mut().first_mut().unwrap();
        media.set_preconditions(&table.reply());
        let lines: Vec<&str> = media.lines().iter().map(crate::sdp::Line::value).collect();
        (table.is_writer_ready(), lines.join(", "))
    }

    #[test]
    fn rfc3312_5_2_a_reply_swaps_the_segments_and_asks_for_a_confirmation() {
        let desired = "a=des:qos mandatory local sendrecv\na=des:qos optional remote sendrecv\n";
        let ours = "des:qos optional local sendrecv, des:qos mandatory remote sendrecv";
        assert_eq!(
            reply_to(&format!("a=curr:qos local send\na=curr:qos remote none\n{desired}")),
            (
                false,
                format!(
                    "curr:qos local sendrecv, curr:qos remote recv, {ours}, conf:qos remote send"
                )
            )
        );
        assert_eq!(
            reply_to(&format!("a=curr:QoS LOCAL sendrecv\n{desired}")),
            (true, format!("curr:qos local sendrecv, curr:qos remote sendrecv, {ours}"))
        );
    }

    #[test]
    fn rfc3312_13_1_each_end_reserves_its_own_direction_of_the_whole_path() {
        let desired = "a=des:qos mandatory e2e sendrecv\n";
        assert_eq!(
            reply_to(&format!("a=curr:qos e2e none\n{desired}")),
            (false, "curr:qos e2e send, des:qos mandatory e2e sendrecv, conf:qos e2e recv".into())
        );
        assert_eq!(
            reply_to(&format!("a=curr:qos e2e send\n{desired}")),
            (true, "curr:qos e2e sendrecv, des:qos mandatory e2e sendrecv".into())
        );
    }

    #[test]
    fn malformed_lines_demand_nothing() {
        let lines = "a=des:qos mandatory\na=des:qos failure local send\na=curr:qos\na=des:\n";
        assert_eq!(reply_to(lines), (true, String::new()));
    }
}
