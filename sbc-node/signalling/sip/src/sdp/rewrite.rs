//! Rewrites an SDP for the other leg: puts in our addresses, and removes everything that reveals
//! the side it came from.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use super::address::{Connection, net_address};
use smallvec::SmallVec;

use super::line::{self, Line};
use super::media::Direction;
use super::session::Sdp;
use crate::lines::{position, position2};

/// The new endpoints of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamAnchor {
    /// Relayed: these are our advertised addresses for it.
    Relay { rtp: SocketAddr, rtcp: SocketAddr },
    /// Refused or off: port 0. A `bundle-only` stream stays as it is.
    Off,
}

/// Everything that a rewrite puts in or takes out.
#[derive(Clone, Copy, Debug)]
pub struct Anchoring<'r> {
    /// `o=` user name; usually `-`.
    pub username: &'r str,
    pub session_id: u64,
    /// Must grow with each SDP that differs from the one before (RFC 3264 §8).
    pub version: u64,
    /// For `o=` and the session-level `c=`.
    pub address: IpAddr,
    /// By `m=` order; missing ones count as off.
    pub streams: &'r [StreamAnchor],
    /// Keep `a=rtcp-mux`; otherwise it is removed.
    pub rtcp_mux: bool,
    /// Keep `a=crypto` (SDES keys pass end to end).
    pub crypto: bool,
    /// Keep `a=fingerprint`, `a=setup`, `a=tls-id` (DTLS passes end to end).
    pub dtls: bool,
}

/// Attributes that hold addresses, names of hosts or products, or mean nothing behind a relay.
fn is_hidden(name: &str) -> bool {
    let hidden: &[&str] = match name.len() {
        3 => &["alt"],
        4 => &["rtcp", "altc", "path", "ssrc", "msid", "tool"],
        6 => &["oldcip"],
        7 => &["ice-pwd"],
        8 => &["ice-lite", "identity"],
        9 => &["candidate", "ice-ufrag"],
        10 => &["ice-pacing", "ssrc-group", "nortpproxy", "oldmediaip"],
        11 => &["ice-options"],
        12 => &["ice-mismatch"],
        13 => &["source-filter", "msid-semantic"],
        17 => &["remote-candidates", "end-of-candidates"],
        _ => &[],
    };
    hidden.iter().any(|h| h.eq_ignore_ascii_case(name))
}

impl Sdp<'_> {
    /// Rewrites the SDP for the other side. Bandwidth, codecs, directions and unknown attributes
    /// stay. `i=`, `u=`, `e=`, `p=`, `k=` and everything that names this side are removed. A hold
    /// by `c=0.0.0.0` becomes a direction attribute first.
    pub fn anchor(&mut self, anchoring: &Anchoring<'_>) {
        self.hold_by_direction();
        let chats: Vec<_> =
            (0..self.media.len()).filter_map(|at| Some((at, self.msrp(at)?))).collect();
        let mut suspect = false;
        self.retain(|line| keeps(line, anchoring, &mut suspect));
        if suspect {
            let names = self.foreign_names();
            self.retain(|line| !line.attribute().is_some_and(|(_, value)| reveals(value, &names)));
        }
        self.set_origin(
            anchoring.username,
            anchoring.session_id,
            anchoring.version,
            anchoring.address,
        );
        line::set(&mut self.session, Line::clean(b's', Cow::Borrowed("-")));
        self.set_connection(anchoring.address);
        for index in 0..self.media.len() {
            let anchor = anchoring.streams.get(index).copied().unwrap_or(StreamAnchor::Off);
            self.anchor_stream(index, anchor, anchoring);
        }
        for (index, end) in chats {
            let slot = self.media.get_mut(index).zip(anchoring.streams.get(index));
            if let Some((media, StreamAnchor::Relay { rtp, .. })) = slot {
                media.set_msrp(&end.moved_to(*rtp));
            }
        }
        self.prune_groups();
    }

    fn retain(&mut self, mut keep: impl FnMut(&Line<'_>) -> bool) {
        self.session.retain(&mut keep);
        for media in &mut self.media {
            media.lines.retain(&mut keep);
        }
    }

    fn anchor_stream(&mut self, index: usize, anchor: StreamAnchor, anchoring: &Anchoring<'_>) {
        let Some(media) = self.media.get_mut(index) else { return };
        let (rtp, rtcp) = match anchor {
            StreamAnchor::Relay { rtp, rtcp } if media.port != 0 => (rtp, rtcp),
            StreamAnchor::Off if media.is_bundle_only() => return,
            StreamAnchor::Relay { .. } | StreamAnchor::Off => return media.reject(),
        };
        media.set_port(rtp.port());
        if rtp.ip() != anchoring.address {
            line::set(&mut media.lines, Line::new(b'c', net_address(rtp.ip())));
        }
        let muxed = media.attribute("rtcp-mux").is_some();
        let usual = rtcp.ip() == rtp.ip() && Some(rtcp.port()) == rtp.port().checked_add(1);
        if media.protocol().is_rtp() && !muxed && !usual {
            let value = if rtcp.ip() == rtp.ip() {
                format!("rtcp:{}", rtcp.port())
            } else {
                format!("rtcp:{} {}", rtcp.port(), net_address(rtcp.ip()))
            };
            media.lines.push(Line::new(b'a', value));
        }
    }

    /// Writes every one-way stream as `inactive`.
    pub fn hold_as_inactive(&mut self) {
        for index in 0..self.media.len() {
            let one_way = self
                .stream(index)
                .is_some_and(|s| s.active && s.direction.sends() != s.direction.receives());
            if let (true, Some(media)) = (one_way, self.media.get_mut(index)) {
                media.set_direction(Direction::Inactive);
            }
        }
    }

    /// Removes the attributes of the session. Those of its streams stay.
    pub fn remove_session_attributes(&mut self) {
        self.session.retain(|line| line.kind != b'a');
    }

    /// Switches all streams on in both directions.
    pub fn resume(&mut self) {
        for media in self.media.iter_mut().filter(|media| media.port != 0) {
            media.set_direction(Direction::SendRecv);
        }
    }

    /// Turns `c=0.0.0.0` into the direction that it stands for.
    fn hold_by_direction(&mut self) {
        let unspecified = |lines: &[Line<'_>]| {
            let mut connections = lines.iter().filter(|l| l.kind == b'c');
            connections.any(|l| {
                Connection::parse(l.value())
                    .and_then(Connection::ip)
                    .is_some_and(|ip| ip.is_unspecified())
            })
        };
        if !unspecified(&self.session) && !self.media.iter().any(|m| unspecified(&m.lines)) {
            return;
        }
        for index in 0..self.media.len() {
            let Some(stream) = self.stream(index) else { continue };
            let held =
                stream.connection.and_then(Connection::ip).is_some_and(|ip| ip.is_unspecified());
            let direction = stream.direction;
            if let (true, Some(media)) = (held, self.media.get_mut(index)) {
                media.set_direction(direction);
            }
        }
    }

    /// Addresses and host names in `o=` and `c=`, which no attribute may repeat.
    fn foreign_names(&self) -> SmallVec<String, 2> {
        let mut names: SmallVec<String, 2> = SmallVec::new();
        let mut add = |name: &str| {
            let named = position2(name.as_bytes(), b'.', b':').is_some();
            if named && !names.iter().any(|n| n == name) {
                names.push(name.to_owned());
            }
        };
        if let Some(origin) = self.origin() {
            add(origin.address);
        }
        for line in self.session.iter().chain(self.media.iter().flat_map(|m| &m.lines)) {
            if line.kind == b'c' {
                let value = line.value();
                let begin = memchr::memrchr(b' ', value.as_bytes()).map_or(0, |at| at + 1);
                let name = value.get(begin..).unwrap_or("");
                let end = position(name.as_bytes(), b'/').unwrap_or(name.len());
                add(name.get(..end).unwrap_or(""));
            }
        }
        names
    }
}

/// Whether a line may stay, judged by its type and name. Sets `suspect` if its value could name
/// the side that wrote it.
fn keeps(line: &Line<'_>, anchoring: &Anchoring<'_>, suspect: &mut bool) -> bool {
    if matches!(line.kind, b'i' | b'u' | b'e' | b'p' | b'k') {
        return false;
    }
    let Some((name, value)) = line.attribute() else { return true };
    // Addresses and host names hold a dot or a colon; most attributes hold none.
    *suspect |= position2(value.as_bytes(), b'.', b':').is_some();
    if matches!(name, "rtpmap" | "fmtp") {
        // Most attributes are one of these two.
        return true;
    }
    let is = |other: &str| name.eq_ignore_ascii_case(other);
    !is_hidden(name)
        && (anchoring.rtcp_mux || !(is("rtcp-mux") || is("rtcp-mux-only")))
        && (anchoring.crypto || !is("crypto"))
        && (anchoring.dtls || !(is("fingerprint") || is("setup") || is("tls-id")))
}

/// Whether a value contains one of these names.
fn reveals(value: &str, names: &[String]) -> bool {
    names.iter().any(|name| value.contains(name.as_str()))
}
