//! RTCP of our own (RFC 3550 §6), for an endpoint that gets none from the other side. Handsets and cloud
//! platforms end a call in which they get neither RTP nor RTCP, as on hold.

use std::time::{Duration, Instant};

use media_types::{OwnRtcp, Side, StreamKind};

use super::super::session::Stream;
use super::context::StreamContext;
use crate::ids::Component;
use crate::rfc3550::Progress;
use crate::rtp::{self, RECEIVER_REPORT, SENDER_REPORT};

/// The intervals vary by a fifth around this one, so that calls do not report in step (§6.2).
const INTERVAL: Duration = Duration::from_secs(5);
/// The other side has stopped reporting after this time, because its intervals vary by a half (§6.3.1).
const OTHER_SILENT_AFTER: Duration = Duration::from_secs(8);
/// Reports go on for this long after the last audio: the five intervals of §6.3.5.
const AUDIO_TIMEOUT: Duration = Duration::from_secs(25);
/// The seconds from 1900, where the time of NTP begins, to 1970.
const NTP_UNIX_OFFSET_S: u64 = 2_208_988_800;
const SOURCE_DESCRIPTION: u8 = 202;
const CNAME: u8 = 1;

pub(super) struct Reporter {
    due: Instant,
    /// Random bits for the CNAME and the intervals.
    seed: u64,
    count: u32,
    /// The endpoint's source at the last report.
    reported: Option<Progress>,
    /// The stamp of the endpoint's last sender report, and its arrival.
    heard: Option<(u32, Instant)>,
}

impl Reporter {
    /// The first report leaves after half an interval (§6.2).
    pub(super) fn new(now: Instant, seed: u64) -> Reporter {
        Reporter { due: now + INTERVAL / 2, seed, count: 0, reported: None, heard: None }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.due
    }

    /// Takes an RTCP packet of the endpoint.
    pub(super) fn hear(&mut self, now: Instant, packet: &[u8]) {
        self.heard = rtp::sender_stamp(packet).map(|stamp| (stamp, now)).or(self.heard);
    }

    /// The endpoint has got RTCP of the other side.
    pub(super) fn yield_to_other(&mut self, now: Instant) {
        self.due = now + OTHER_SILENT_AFTER;
    }

    /// Sends a report to the endpoint of a side, if one is due.
    pub(super) fn pace(&mut self, context: &mut StreamContext, side: Side, when: OwnRtcp) {
        let now = context.now;
        if now < self.due {
            return;
        }
        self.count = self.count.wrapping_add(1);
        let [random, ..] = self.seed.rotate_left(self.count % 64).to_le_bytes();
        self.due = now + INTERVAL * 4 / 5 + INTERVAL * 2 / 5 * u32::from(random) / 256;
        let unix_ms = context.clock.unix_ms_at(now);
        let Some(stream) = context.stream().filter(|stream| is_reportable(stream, side)) else {
            return;
        };
        let has_audio =
            stream.side(side).source.sent_at().is_some_and(|at| now < at + AUDIO_TIMEOUT);
        if when == OwnRtcp::WithAudio && !has_audio {
            return;
        }
        let packet = self.report((now, unix_ms), stream, side);
        if let Some(stamp) = rtp::sender_stamp(&packet) {
            stream.side_mut(side).round_trip.get_or_insert_default().report(now, stamp);
        }
        context.send_rtcp(side, packet);
    }

    /// A compound packet: a sender or receiver report, and the CNAME (§6.1).
    fn report(&mut self, (now, unix_ms): (Instant, u64), stream: &Stream, side: Side) -> Vec<u8> {
        let to = stream.side(side);
        let ssrc = to.source.reporting_ssrc(now).to_be_bytes();
        let mut report = ssrc.to_vec();
        // §6.4: a sender has sent since the report before the last one.
        let is_sender = to.source.sent_at().is_some_and(|at| now < at + 2 * INTERVAL);
        let sent = to.source.sent(now, stream.relayed(side.other())).filter(|_| is_sender);
        if let Some(sent) = sent {
            report.extend(ntp_time(unix_ms).to_be_bytes());
            report
                .extend([sent.timestamp, sent.packets, sent.bytes].map(u32::to_be_bytes).concat());
        }
        let block = to.reception.progress().and_then(|progress| self.block(now, progress));
        report.extend(block.iter().flatten().flat_map(|word| word.to_be_bytes()));

        // RFC 7022 §4.2: a random name reveals no host.
        let name = format!("{:016x}", self.seed);
        let description = [&ssrc[..], &[CNAME, 16], name.as_bytes(), &[0, 0]].concat();
        let kind = if sent.is_some() { SENDER_REPORT } else { RECEIVER_REPORT };
        [part(kind, block.is_some().into(), &report), part(SOURCE_DESCRIPTION, 1, &description)]
            .concat()
    }

    /// The words of the report block (§6.4.1, §A.3); `None` if nothing has come since the last one.
    fn block(&mut self, now: Instant, progress: Progress) -> Option<[u32; 6]> {
        let Progress { ssrc, highest, received, lost, jitter } = progress;
        let before = self.reported.replace(progress);
        let before = before.filter(|before| before.ssrc == ssrc && before.received <= received);
        let newly_received = received - before.map_or(0, |before| before.received);
        if newly_received == 0 {
            return None;
        }
        let newly_lost = lost.saturating_sub(before.map_or(0, |before| before.lost));
        let fraction = newly_lost * 256 / (newly_lost + newly_received);
        let losses = u32::try_from(fraction << 24 | lost.min(0x7f_ffff)).ok()?;
        let (stamp, delay) = self.heard.map_or((0, 0), |(stamp, at)| {
            let delay = now.saturating_duration_since(at).as_micros() * 65_536 / 1_000_000;
            (stamp, u32::try_from(delay).unwrap_or(u32::MAX))
        });
        Some([ssrc, losses, highest, jitter, stamp, delay])
    }
}

/// The numbers of audio in the kernel are unknown here, and its receiver sees that the call is alive.
/// Another session of this node would take our reports for a sign of life of the far endpoint.
fn is_reportable(stream: &Stream, side: Side) -> bool {
    let is_in_kernel = stream.side(side.other()).flow(Component::Rtp).is_in_kernel();
    let to = stream.side(side);
    stream.kind == StreamKind::Audio && !is_in_kernel && !to.is_internal() && !to.is_in_process()
}

/// One part of a compound packet, whose body is whole words.
fn part(kind: u8, count: u8, body: &[u8]) -> Vec<u8> {
    let words = u16::try_from(body.len() / 4).unwrap_or(0);
    [&[0x80 | count, kind][..], &words.to_be_bytes(), body].concat()
}

/// Seconds and their fraction, with 32 bits each. The seconds wrap around (§4).
fn ntp_time(unix_ms: u64) -> u64 {
    ((unix_ms / 1_000 + NTP_UNIX_OFFSET_S) << 32) | (((unix_ms % 1_000) << 32) / 1_000)
}
