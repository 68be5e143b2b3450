//! A whole SDP: session lines, media sections, and the streams that they describe.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::address::{Connection, Origin, net_address, push_net_address};
use super::line::{self, Line};
use super::media::{Direction, Media, Protocol};
use super::parse::{SdpError, SdpErrorKind, parse};
use crate::text::push_number;
use media_types::StreamKind;

/// A parsed SDP. Borrows from the body; lines that are changed own their text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sdp<'a> {
    pub(super) session: Vec<Line<'a>>,
    pub(super) media: Vec<Media<'a>>,
}

/// One stream, by its session and media level lines taken together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stream<'s> {
    pub kind: StreamKind,
    pub protocol: Protocol,
    /// The port is not 0.
    pub active: bool,
    pub connection: Option<Connection<'s>>,
    /// The address at which the writer receives RTP; `None` when refused, or the host is a name.
    /// The address may be of any class: see [`address_class`](super::address_class).
    pub rtp: Option<SocketAddr>,
    /// The address for RTCP unless both ends agree on `rtcp_mux`: `a=rtcp` (RFC 3605), else the port after
    /// RTP. `None` where the protocol has no RTCP.
    pub rtcp: Option<SocketAddr>,
    pub rtcp_mux: bool,
    /// The direction. With `c=0.0.0.0` the writer does not receive, whatever the attribute says.
    pub direction: Direction,
    port: u16,
}

impl Stream<'_> {
    /// The port of an active stream whose host is a name.
    pub fn named_port(&self) -> Option<u16> {
        (self.active && matches!(self.connection, Some(Connection::Name(_)))).then_some(self.port)
    }
}

impl<'a> Sdp<'a> {
    /// # Errors
    /// [`SdpError`] if the text is not an SDP, or its streams cannot be understood.
    pub fn parse(body: &'a [u8]) -> Result<Self, SdpError> {
        parse(body)
    }

    /// A copy that borrows from nothing.
    pub fn into_owned(self) -> Sdp<'static> {
        Sdp {
            session: self.session.into_iter().map(Line::into_owned).collect(),
            media: self.media.into_iter().map(Media::into_owned).collect(),
        }
    }

    /// Checks that `o=` and every `c=` are usable, and that each active stream has a `c=`.
    pub(super) fn check(&self) -> Result<(), SdpError> {
        self.origin().ok_or(SdpError::new(SdpErrorKind::BadOrigin, 0))?;
        let usable = |lines: &[Line<'_>]| {
            let mut connections = lines.iter().filter(|l| l.kind == b'c').peekable();
            let found = connections.peek().is_some();
            connections.all(|l| Connection::parse(l.value()).is_some()).then_some(found)
        };
        let bad = SdpError::new(SdpErrorKind::BadConnection, 0);
        let session_level = usable(&self.session).ok_or(bad)?;
        let mut missing = false;
        for media in &self.media {
            let own = usable(&media.lines).ok_or(bad)?;
            missing |= media.port != 0 && !own && !session_level;
        }
        if missing {
            return Err(SdpError::new(SdpErrorKind::NoConnection, 0));
        }
        Ok(())
    }

    pub fn origin(&self) -> Option<Origin<'_>> {
        self.session.iter().find(|l| l.kind == b'o').and_then(|l| Origin::parse(l.value()))
    }

    /// Session-level lines in order, `v=` first.
    pub fn session_lines(&self) -> &[Line<'a>] {
        &self.session
    }

    /// Value of the first session-level attribute `name`; `Some("")` when it has none.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        line::attribute(&self.session, name)
    }

    /// Sets a session-level attribute, and removes it from all streams.
    pub fn set_attribute(&mut self, name: &str, value: &str) {
        self.session.retain(|line| !line.is_attribute(name));
        self.media.iter_mut().for_each(|media| media.remove_attribute(name));
        self.session.push(Line::new(b'a', format!("{name}:{value}")));
    }

    /// The sections, in `m=` order.
    pub fn media(&self) -> &[Media<'a>] {
        &self.media
    }

    pub fn media_mut(&mut self) -> &mut [Media<'a>] {
        &mut self.media
    }

    /// Stream `index`, by the order of the `m=` lines from 0.
    pub fn stream(&self, index: usize) -> Option<Stream<'_>> {
        self.media.get(index).map(|m| self.stream_of(m))
    }

    /// All streams in `m=` order.
    pub fn streams(&self) -> impl Iterator<Item = Stream<'_>> {
        self.media.iter().map(|m| self.stream_of(m))
    }

    fn stream_of<'s>(&'s self, media: &'s Media<'a>) -> Stream<'s> {
        let own = media.lines.iter().find(|l| l.kind == b'c');
        let connection = own
            .or_else(|| self.session.iter().find(|l| l.kind == b'c'))
            .and_then(|l| Connection::parse(l.value()));
        let ip = connection.and_then(Connection::ip);
        let protocol = media.protocol();
        let rtp = ip.filter(|_| media.port != 0).map(|ip| SocketAddr::new(ip, media.port));
        let rtcp_mux = protocol.is_rtp() && media.attribute("rtcp-mux").is_some();
        let rtcp = rtp.filter(|_| protocol.is_rtp()).and_then(|rtp| rtcp_address(media, rtp));
        let direction = Direction::of(&media.lines)
            .or_else(|| Direction::of(&self.session))
            .unwrap_or(Direction::SendRecv);
        // RFC 3264 §8.4: 0.0.0.0 is hold by old peers. With ICE it means that the address is not
        // known yet (RFC 8840 §4.1.1).
        let held = ip.is_some_and(|ip| ip.is_unspecified()) && !self.has_ice(media);
        let direction = if held { Direction::new(direction.sends(), false) } else { direction };
        Stream {
            kind: media.kind(),
            protocol,
            active: media.port != 0,
            connection,
            rtp,
            rtcp,
            rtcp_mux,
            direction,
            port: media.port,
        }
    }

    /// Whether the writer uses ICE for a stream.
    pub fn has_ice(&self, media: &Media<'_>) -> bool {
        self.transport_attribute(media, "ice-ufrag").is_some()
    }

    /// Checks an answer against its offer (RFC 3264 §6): the same number of streams of the same
    /// kinds, nothing switched on that the offer had off.
    ///
    /// # Errors
    /// [`SdpErrorKind::AnswerMismatch`].
    pub fn check_answer(&self, offer: &Sdp<'_>) -> Result<(), SdpError> {
        let same = self.media.len() == offer.media.len()
            && self.media.iter().zip(&offer.media).all(|(answer, offer)| {
                answer.kind.eq_ignore_ascii_case(&offer.kind)
                    && (offer.port != 0 || offer.is_bundle_only() || answer.port == 0)
            });
        if same { Ok(()) } else { Err(SdpError::new(SdpErrorKind::AnswerMismatch, 0)) }
    }

    /// Whether the first stream that is on uses IPv6; `None` without such an address.
    pub fn is_ipv6(&self) -> Option<bool> {
        let stream = self.streams().find(|stream| stream.active)?;
        Some(stream.connection?.ip()?.is_ipv6())
    }

    /// Whether any stream is on.
    pub fn has_active_stream(&self) -> bool {
        self.media.iter().any(|m| m.port != 0)
    }

    /// Replaces `o=` with our own identity.
    pub fn set_origin(&mut self, username: &str, session_id: u64, version: u64, address: IpAddr) {
        let mut value = String::with_capacity(64);
        value.push_str(username);
        for number in [session_id, version] {
            value.push(' ');
            push_number(&mut value, number);
        }
        value.push(' ');
        push_net_address(&mut value, address);
        line::set(&mut self.session, Line::new(b'o', value));
    }

    /// Replaces every `c=`: at session level, and in sections that have their own.
    pub fn set_connection(&mut self, address: IpAddr) {
        line::set(&mut self.session, Line::clean(b'c', net_address(address).into()));
        for media in &mut self.media {
            media.lines.retain(|l| l.kind != b'c');
        }
    }

    /// The SDP as a message body.
    pub fn to_bytes(&self) -> Bytes {
        // A leg keeps its SDP as long as it lives, so the copy has no spare capacity.
        let mut text = Vec::with_capacity(1024);
        self.write_to(&mut text);
        Bytes::copy_from_slice(&text)
    }

    fn write_to(&self, out: &mut Vec<u8>) {
        fn lines(out: &mut Vec<u8>, lines: &[Line<'_>]) {
            for line in lines {
                out.extend_from_slice(&[line.kind, b'=']);
                out.extend_from_slice(line.value().as_bytes());
                out.extend_from_slice(b"\r\n");
            }
        }
        lines(out, &self.session);
        for media in &self.media {
            out.extend_from_slice(b"m=");
            out.extend_from_slice(media.kind.as_bytes());
            out.push(b' ');
            let port =
                if media.has_group_port { 0 } else { media.port.max(media.placeholder_port) };
            out.extend_from_slice(itoa::Buffer::new().format(port).as_bytes());
            if let Some(count) = media.count {
                out.push(b'/');
                out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
            }
            out.push(b' ');
            out.extend_from_slice(media.proto.as_bytes());
            for format in &media.formats {
                out.push(b' ');
                out.extend_from_slice(format.as_bytes());
            }
            out.extend_from_slice(b"\r\n");
            lines(out, &media.lines);
        }
    }
}

fn rtcp_address(media: &Media<'_>, rtp: SocketAddr) -> Option<SocketAddr> {
    let next = || rtp.port().checked_add(1).map(|port| SocketAddr::new(rtp.ip(), port));
    let Some(value) = media.attribute("rtcp") else { return next() };
    let (port, address) = value.split_once(' ').unwrap_or((value, ""));
    let Some(port) = port.trim().parse::<u16>().ok().filter(|p| *p != 0) else { return next() };
    let ip = match Connection::parse(address) {
        Some(Connection::Ip(ip)) => ip,
        Some(Connection::Name(_)) | None => rtp.ip(),
    };
    Some(SocketAddr::new(ip, port))
}

impl fmt::Display for Sdp<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Vec::new();
        self.write_to(&mut text);
        f.write_str(&String::from_utf8_lossy(&text))
    }
}
