//! Authenticates and decrypts received packets.

use smallvec::SmallVec;

use super::cipher::{Cipher, Kind, Position};
use super::index::{Age, Run, Window, estimate};
use super::packet::{self, RTCP_HEADER};
use super::search::Search;
use super::{Error, SOURCES_MAX};
use crate::cache::prefetch;
use crate::{MasterKey, Suite};

/// After this many packets a source is settled: its numbering is known, and it will not restart.
const SETTLED: u32 = 256;
/// Number of repeated packets in a row after which a source counts as restarted.
const RESTART_REPEATED: u8 = 8;
/// After this many packets the rollover counter of a source is no longer searched. An attacker
/// cannot replay that many old packets before the source sends its next one.
const FOUND: u32 = 1 << 15;
const ROLL: u64 = 1 << 16;

/// Decrypts the packets of one side of a stream.
pub struct Receiver {
    suite: Suite,
    rtp: Cipher,
    rtcp: Cipher,
    /// Length of the master key identifier (MKI) in each packet. Its value is ignored: there is one
    /// key.
    mki_len: usize,
    /// The source of the last packet is the last element.
    sources: SmallVec<Box<Source>, 1>,
    /// Finds the rollover counters of sources that another node has received before.
    search: Option<Search>,
    /// See [`Receiver::is_fresh`].
    fresh: bool,
    /// See [`Receiver::is_newest`].
    newest: bool,
    /// The progress under the former key of sources that have sent nothing under this one.
    before: Vec<Progress>,
    /// The source of the last packet is the last element.
    rtcp_sources: SmallVec<(u32, Box<Window>), 1>,
}

/// A source, and how it numbers its packets.
///
/// Some peers restart their sequence numbers under the same SSRC and key after an answer. Their
/// first packets cannot be distinguished from replayed ones. Both numberings are therefore followed
/// side by side: a repeated packet may be accepted, but it never silences the source.
struct Source {
    ssrc: u32,
    window: Window,
    /// The numbering since the last restart.
    restarted: Option<Window>,
    may_restart: bool,
    /// The latest run of replayed packets.
    repeated: Run,
}

/// The progress of one source.
#[derive(Clone, Copy)]
struct Progress {
    ssrc: u32,
    /// The highest packet index: the rollover counter followed by the sequence number.
    index: u64,
}

/// A possible index of a packet.
#[derive(Clone, Copy)]
enum Guess {
    /// By the numbering of `window`.
    Known(u64),
    /// By the numbering of `restarted`.
    Restarted(u64),
    /// The source has restarted.
    Restarts(u64),
}

/// Possible indexes of a packet, the most likely first.
type Guesses = SmallVec<Guess, 4>;

impl Receiver {
    pub fn new(key: &MasterKey, mki_len: usize) -> Receiver {
        Receiver {
            suite: key.suite(),
            rtp: Cipher::new(key, Kind::Rtp),
            rtcp: Cipher::new(key, Kind::Rtcp),
            mki_len,
            sources: SmallVec::new(),
            search: None,
            fresh: false,
            newest: false,
            before: Vec::new(),
            rtcp_sources: SmallVec::new(),
        }
    }

    /// A receiver whose peer has sent packets to another node before. It finds the rollover counter
    /// of each source by itself.
    pub fn following(key: &MasterKey, mki_len: usize) -> Receiver {
        Receiver { search: Some(Search::default()), ..Receiver::new(key, mki_len) }
    }

    pub fn suite(&self) -> Suite {
        self.suite
    }

    /// Continues with another master key. A source may keep its rollover counter, as RFC 3711 §3.3.1
    /// demands, or begin at 0, as many do.
    pub fn renew(&mut self, key: &MasterKey, mki_len: usize) {
        let mut before: Vec<Progress> = self.progress().collect();
        before.extend(self.before.iter().filter(|b| self.sources.iter().all(|s| s.ssrc != b.ssrc)));
        before.truncate(SOURCES_MAX);
        let search = self.search.take();
        *self = Receiver { before, search, ..Receiver::new(key, mki_len) };
    }

    /// Call this when an offer was answered. Some peers then restart their sequence numbers under
    /// the same SSRC, which looks like a replay.
    pub fn allow_restart(&mut self) {
        for source in &mut self.sources {
            source.allow_restart();
        }
    }

    /// Loads what the next RTP packet needs into the processor's caches.
    pub fn prefetch(&self) {
        self.rtp.prefetch();
        if let Some(source) = self.sources.last() {
            prefetch(&**source);
        }
    }

    /// Decrypts an RTP packet in place and returns its new length.
    pub fn unprotect_rtp(&mut self, packet: &mut [u8]) -> Result<usize, Error> {
        let header = packet::header(packet).ok_or(Error::Malformed)?;
        let known = self.sources.iter().position(|s| s.ssrc == header.ssrc);
        let source = known.and_then(|at| self.sources.get(at));
        let guesses = match source {
            Some(source) => source.guess(header.sequence)?,
            None => self.guess_first(header.ssrc, header.sequence),
        };
        let searches = self.search.is_some() && source.is_none_or(|s| !s.is_found());
        if guesses.is_empty() && !searches {
            return Err(Error::Repeated);
        }
        // A wrong guess destroys the packet's content with GCM, so keep a copy.
        let copy: SmallVec<u8, 2048> = match &self.rtp {
            Cipher::Gcm(_) if guesses.len() > 1 || searches => SmallVec::from(&*packet),
            Cipher::Gcm(_) | Cipher::Cm(_) => SmallVec::new(),
        };
        if let Some((len, guess)) = self.try_each(packet, &copy, header, guesses)? {
            self.take(known, header, guess)?;
            return Ok(len);
        }
        let highest = source.map(|source| source.window.highest);
        let Some(search) = self.search.as_mut().filter(|_| searches) else {
            return Err(Error::NotAuthentic);
        };
        let further = search.indexes(highest, header.sequence).map(Guess::Known);
        match self.try_each(packet, &copy, header, further)? {
            Some((len, guess)) => self.take(known, header, guess).map(|()| len),
            None => Err(Error::NotAuthentic),
        }
    }

    /// Decrypts a packet with the first guess that fits. `copy` has its content if a wrong guess
    /// destroys it.
    fn try_each(
        &self,
        packet: &mut [u8],
        copy: &[u8],
        header: packet::Header,
        guesses: impl IntoIterator<Item = Guess>,
    ) -> Result<Option<(usize, Guess)>, Error> {
        for guess in guesses {
            if !copy.is_empty() {
                packet.copy_from_slice(copy);
            }
            let at = Position { ssrc: header.ssrc, index: guess.index() };
            match self.open_rtp(packet, header.len, at) {
                Ok(len) => return Ok(Some((len, guess))),
                Err(Error::NotAuthentic) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The possible indexes of the first packet of a source. Its sequence number may have rolled
    /// over before we saw it. RFC 3711 has no way to find out, so assume a rollover counter of 0,
    /// or the counter that the source had under the former key.
    fn guess_first(&self, ssrc: u32, sequence: u16) -> Guesses {
        let mut guesses = Guesses::from([Guess::Known(sequence.into())]);
        let before = self.before.iter().find(|before| before.ssrc == ssrc);
        let kept = before.map(|before| estimate(before.index, sequence));
        guesses.extend(kept.filter(|index| *index >= ROLL).map(Guess::Known));
        guesses
    }

    /// Whether the last RTP packet was a new one. After a restart or a rollover that we have not
    /// seen, it may be a replayed one.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// Whether the last RTP packet was ahead of all earlier ones of a known source. Neither a replayed nor a
    /// late packet is.
    pub fn is_newest(&self) -> bool {
        self.newest
    }

    fn open_rtp(&self, packet: &mut [u8], head: usize, at: Position) -> Result<usize, Error> {
        let end = packet.len().checked_sub(self.mki_len).ok_or(Error::Malformed)?;
        let len = end.checked_sub(self.rtp.tag_len()).filter(|len| *len >= head);
        let len = len.ok_or(Error::Malformed)?;
        match &self.rtp {
            Cipher::Cm(cm) => {
                // The identifier precedes the tag and is not authenticated (RFC 3711 §3.1).
                let (packet, rest) = packet.split_at_mut(len);
                let tag = rest.get(self.mki_len..).unwrap_or_default();
                let rollovers = u32::try_from(at.index >> 16).map_err(|_| Error::Exhausted)?;
                cm.check_tag(packet, rollovers.to_be_bytes(), tag)?;
                cm.apply(at, packet.get_mut(head..).unwrap_or_default());
            }
            Cipher::Gcm(gcm) => {
                let (sealed, _) = packet.split_at_mut(end);
                let (head, body) = sealed.split_at_mut(head);
                gcm.open(at, head, body)?;
            }
        }
        Ok(len)
    }

    /// Updates the state of a source after an authentic packet.
    fn take(
        &mut self,
        known: Option<usize>,
        header: packet::Header,
        guess: Guess,
    ) -> Result<(), Error> {
        self.fresh = self.search.is_none() || guess.index() < ROLL;
        self.newest = false;
        let Some(at) = known else {
            if self.sources.len() >= SOURCES_MAX {
                self.sources.remove(0);
            }
            self.before.retain(|before| before.ssrc != header.ssrc);
            self.sources.push(Box::new(Source::new(header.ssrc, Window::from(guess.index()))));
            return Ok(());
        };
        let source = self.sources.get_mut(at).ok_or(Error::Malformed)?;
        self.fresh = match (guess, &source.restarted) {
            (Guess::Restarted(_), Some(restarted)) if restarted.taken >= SETTLED => true,
            (guess, _) => source.window.age(guess.index()) == Age::New,
        };
        // Packets that seem to restart the numbering may be a recording.
        let is_ahead = matches!(guess, Guess::Known(index) if index > source.window.highest);
        source.take(header.sequence, guess)?;
        self.newest = is_ahead;
        self.sources[at..].rotate_left(1);
        Ok(())
    }

    /// Decrypts an RTCP packet in place and returns its new length.
    pub fn unprotect_rtcp(&mut self, packet: &mut [u8]) -> Result<usize, Error> {
        let ssrc = packet::rtcp_ssrc(packet).ok_or(Error::Malformed)?;
        let trailer = self.rtcp.tag_len() + 4 + self.mki_len;
        let len = packet.len().checked_sub(trailer).filter(|len| *len >= RTCP_HEADER);
        let len = len.ok_or(Error::Malformed)?;
        // Order of the trailer in RFC 3711 §3.4: index, identifier, tag. In RFC 7714 §9.2: tag,
        // index, identifier.
        let position = match &self.rtcp {
            Cipher::Cm(_) => len,
            Cipher::Gcm(_) => len + 16,
        };
        let word = packet.get(position..).and_then(|rest| rest.first_chunk::<4>());
        let word = *word.ok_or(Error::Malformed)?;
        let encrypted = word[0] & 0x80 != 0;
        let index = u64::from(u32::from_be_bytes(word) & !(1 << 31));
        let known = self.rtcp_sources.iter().position(|(s, _)| *s == ssrc);
        if known.is_some_and(|at| self.rtcp_sources[at].1.age(index) != Age::New) {
            return Err(Error::Repeated);
        }
        let at = Position { ssrc, index };
        match &self.rtcp {
            Cipher::Cm(cm) => {
                let (packet, rest) = packet.split_at_mut(len);
                let tag = rest.get(4 + self.mki_len..).unwrap_or_default();
                cm.check_tag(packet, word, tag)?;
                if encrypted {
                    cm.apply(at, packet.get_mut(RTCP_HEADER..).unwrap_or_default());
                }
            }
            Cipher::Gcm(gcm) => {
                // An unencrypted packet is authenticated as a whole, as associated data (RFC 7714
                // §9.3).
                let head = if encrypted { RTCP_HEADER } else { len };
                let (head, rest) = packet.split_at_mut(head);
                let aad: SmallVec<u8, 256> = head.iter().chain(&word).copied().collect();
                let body = rest.get_mut(..len + 16 - head.len()).unwrap_or_default();
                gcm.open(at, &aad, body)?;
            }
        }
        match known {
            Some(known) => {
                self.rtcp_sources[known].1.take(index);
                self.rtcp_sources[known..].rotate_left(1);
            }
            None => {
                if self.rtcp_sources.len() >= SOURCES_MAX {
                    self.rtcp_sources.remove(0);
                }
                self.rtcp_sources.push((ssrc, Box::new(Window::from(index))));
            }
        }
        Ok(len)
    }

    /// The progress of each RTP source.
    fn progress(&self) -> impl Iterator<Item = Progress> {
        self.sources.iter().map(|s| Progress { ssrc: s.ssrc, index: s.current().highest })
    }

    /// Number of RTP sources with state.
    #[cfg(test)]
    pub(super) fn sources(&self) -> usize {
        self.sources.len()
    }
}

impl Source {
    fn new(ssrc: u32, window: Window) -> Source {
        let (restarted, repeated) = (None, Run::default());
        Source { ssrc, window, restarted, may_restart: false, repeated }
    }

    /// Whether so many packets were accepted that the rollover counter is certainly right.
    fn is_found(&self) -> bool {
        self.window.taken >= FOUND
    }

    /// The numbering since a restart if it is settled, else the former one.
    fn current(&self) -> &Window {
        let restarted = self.restarted.as_ref();
        let settled = restarted.filter(|r| r.taken >= SETTLED.max(self.window.taken));
        settled.unwrap_or(&self.window)
    }

    /// Follows only the current numbering, until the source restarts.
    fn allow_restart(&mut self) {
        self.window = self.current().clone();
        self.window.taken = 0;
        (self.restarted, self.may_restart) = (None, true);
    }

    /// The possible indexes of the next packet. Never an index that was used before, unless the source
    /// may restart. Empty if the packet came before.
    fn guess(&self, sequence: u16) -> Result<Guesses, Error> {
        let near = estimate(self.window.highest, sequence);
        let mut guesses = Guesses::new();
        match self.window.age(near) {
            Age::New => guesses.push(Guess::Known(near)),
            Age::Exhausted => return Err(Error::Exhausted),
            Age::Repeated | Age::Old => {}
        }
        if let Some(restarted) = &self.restarted {
            let near = estimate(restarted.highest, sequence);
            if restarted.age(near) == Age::New {
                guesses.push(Guess::Restarted(near));
            }
            if restarted.taken > self.window.taken {
                guesses.reverse();
            }
        }
        if self.may_restart {
            guesses.push(Guess::Restarts(sequence.into()));
            // Some peers keep the rollover counter.
            let kept = self.window.highest & !(ROLL - 1) | u64::from(sequence);
            if kept >= ROLL {
                guesses.push(Guess::Restarts(kept));
            }
        }
        Ok(guesses)
    }

    /// Records the index of an authentic packet in the replay window.
    fn take(&mut self, sequence: u16, guess: Guess) -> Result<(), Error> {
        match (guess, &mut self.restarted) {
            (Guess::Known(index), _) if self.window.age(index) != Age::New => {
                return Err(Error::Repeated);
            }
            (Guess::Known(index), _) => self.window.take(index),
            (Guess::Restarted(index), Some(restarted)) => restarted.take(index),
            (Guess::Restarted(index) | Guess::Restarts(index), restarted) => {
                let windows = [Some(&self.window), restarted.as_ref()];
                let known = windows.iter().flatten().any(|w| w.age(index) == Age::Repeated);
                if known && self.repeated.add(sequence) < RESTART_REPEATED {
                    return Err(Error::Repeated);
                }
                *restarted = Some(Window::from(index));
            }
        }
        if self.window.taken >= SETTLED {
            // The source never restarted: these indexes are higher than any before, so they cannot
            // be replays.
            self.restarted = None;
        }
        let restarted = self.restarted.as_ref().map_or(0, |restarted| restarted.taken);
        if restarted.max(self.window.taken) >= SETTLED {
            self.may_restart = false;
        }
        Ok(())
    }
}

impl Guess {
    fn index(self) -> u64 {
        match self {
            Guess::Known(index) | Guess::Restarted(index) | Guess::Restarts(index) => index,
        }
    }
}
