//! A declined stream that stays in an SDP because it is the tagged one of its BUNDLE group.
//!
//! With `max-bundle`, Chromium has a transport only for the tagged stream, and refuses an SDP that gives this
//! stream port 0. So the text has a *placeholder*: an inactive line with the transport of the group. The parser
//! recognises it by an attribute and reports port 0, so all other code sees an ordinary declined stream.

use super::codec::Format;
use super::line::Line;
use super::media::{Direction, Media};
use super::session::Sdp;

const MARK: &str = "x-bundle-placeholder";

/// The attributes that a bundled stream may leave to the tagged one (RFC 9143 §7.1.3), without candidates.
const TRANSPORT: [&str; 5] = ["rtcp-mux", "fingerprint", "setup", "ice-ufrag", "ice-pwd"];

fn describes_transport(line: &Line<'_>) -> bool {
    let mut names = TRANSPORT.iter().chain(&["candidate", "end-of-candidates"]);
    line.kind == b'c' || names.any(|name| line.is_attribute(name))
}

impl Media<'_> {
    /// Whether the stream is declined although its text has the port of its BUNDLE group.
    pub fn is_placeholder(&self) -> bool {
        self.placeholder_port != 0
    }

    /// Whether the stream is active or a placeholder.
    pub fn has_transport(&self) -> bool {
        self.port != 0 || self.is_placeholder()
    }

    /// Declines an active stream, and leaves its port and its attributes in the text.
    pub fn make_placeholder(&mut self) {
        let port = self.port;
        if port == 0 {
            return;
        }
        self.set_port(0);
        self.placeholder_port = port;
        if self.attribute(MARK).is_none() {
            self.push_attribute(MARK, "");
        }
    }
}

impl Sdp<'_> {
    /// Recognises the placeholders in a text that has just been parsed.
    pub(super) fn read_placeholders(&mut self) {
        if self.attribute("group").is_some() {
            let marked = self.media.iter_mut().filter(|media| media.attribute(MARK).is_some());
            marked.for_each(Media::make_placeholder);
        }
    }

    /// Turns placeholders into lines with port 0, outside the group.
    pub fn remove_placeholders(&mut self) {
        if !self.media.iter().any(Media::is_placeholder) {
            return;
        }
        for media in self.media.iter_mut().filter(|media| media.is_placeholder()) {
            let known = media.clone();
            media.reject();
            media.name_as(&known);
        }
        self.prune_groups();
    }

    /// Writes a placeholder for stream `index`, which the reader has tagged in its SDP `theirs`. Returns `None`
    /// and changes nothing unless this SDP declines that stream and the rest of the group needs its transport.
    pub fn add_placeholder(&mut self, index: usize, theirs: &Sdp<'_>) -> Option<()> {
        let mut group = self.group();
        let successor = *group.first()?;
        let tagged = theirs.media.get(index)?;
        if self.media.get(index)?.port != 0 {
            return None;
        }
        // Other ICE credentials show that the next stream has its own transport, so it can become the
        // tagged one (RFC 9143 §7.3.1).
        let ufrag = theirs.transport_attribute(tagged, "ice-ufrag")?;
        if let Some(next) = theirs.media.get(successor).filter(|next| next.port != 0)
            && theirs.transport_attribute(next, "ice-ufrag") != Some(ufrag)
        {
            return None;
        }
        let format = tagged.format(tagged.media_codecs().first()?);
        let number = self.number_in_group(&group, &format)?;
        let member = self.media.get(successor)?;
        let mut line: Media<'_> = tagged.clone().into_owned();
        line.formats.clear();
        line.lines = member.lines.iter().filter(|it| describes_transport(it)).cloned().collect();
        line.name_as(tagged);
        line.set_direction(Direction::Inactive);
        line.add_as(number, &format);
        line.set_port(member.port);
        line.make_placeholder();
        *self.media.get_mut(index)? = line;
        group.insert(0, index);
        self.session.retain(|line| !line.is_attribute("group"));
        self.set_group(&group);
        Some(())
    }

    /// A payload type for `format` that has no other meaning in a group (RFC 9143 §9.1.1): its own if possible.
    fn number_in_group(&self, group: &[usize], format: &Format) -> Option<u8> {
        let members = || group.iter().filter_map(|index| self.media.get(*index));
        let is_free = |number: &u8| members().all(|media| !media.has_format(*number));
        let is_shared = members()
            .any(|media| media.codecs().iter().any(|codec| media.format(codec) == *format));
        if is_shared {
            return Some(format.payload);
        }
        [format.payload].into_iter().chain((96..=127).rev()).chain(35..=63).find(is_free)
    }

    /// Copies the transport attributes of the tagged stream to the bundled streams that lack them. These
    /// streams then keep their protection if the tagged one is declined.
    pub fn spread_transport(&mut self) {
        let group = self.group();
        let Some((tagged, others)) = group.split_first() else { return };
        for index in others {
            let Ok([tagged, media]) = self.media.get_disjoint_mut([*tagged, *index]) else {
                continue;
            };
            for name in TRANSPORT {
                if media.attribute(name).is_none() {
                    media
                        .lines
                        .extend(tagged.lines.iter().filter(|it| it.is_attribute(name)).cloned());
                }
            }
        }
    }
}
