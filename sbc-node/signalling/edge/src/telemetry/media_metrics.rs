//! Metrics of the media relay, in userspace and in the kernel.

use std::sync::Arc;

use media_anchor::kernel::{Reason, Report};
use media_anchor::{MediaAnchor, ServiceTotals};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_contract::media::RecordingFault;
use sbc_record::peers::without_addresses;

/// Adds the metrics of the relay in userspace. `interface` gives the name of an interface's id.
pub fn samples(anchor: &MediaAnchor, interface: impl Fn(u16) -> String, out: &mut Vec<Sample>) {
    let totals = anchor.totals();
    samples! { out;
        /// Media datagrams relayed in userspace.
        counter "sbc_media_relayed_datagrams" = totals.relayed;
        /// Payload bytes relayed in userspace.
        counter "sbc_media_relayed_bytes" = totals.bytes;
        /// Media datagrams received by bypassing the kernel's network stack.
        counter "sbc_media_bypass_received_datagrams" = totals.bypassed_in;
        /// Media datagrams sent by bypassing the kernel's network stack.
        counter "sbc_media_bypass_sent_datagrams" = totals.bypassed_out;
        /// Media sessions.
        gauge "sbc_media_sessions" = totals.sessions;
        /// Media ports open.
        gauge "sbc_media_sockets" = totals.sockets;
    }
    services(&totals.services, out);
    let reasons = media_anchor::DropReason::ALL.map(|r| (r.label(), totals.dropped_for(r)));
    for (reason, dropped) in reasons.into_iter().chain([("flood", totals.flooded)]) {
        samples! { out;
            /// Media datagrams dropped.
            counter "sbc_media_dropped_datagrams" {reason} = dropped;
        }
    }
    for (id, address, counts) in &totals.ports {
        let interface = interface(id.0);
        let address = without_addresses(&address.to_string()).into_owned();
        let free = counts.total.saturating_sub(counts.used);
        for (state, pairs) in [("used", counts.used), ("free", free)] {
            samples! { out;
                /// Media port pairs.
                gauge "sbc_media_port_pairs" {interface, address, state} = pairs;
            }
        }
    }
}

/// Adds the metrics of transcoding, announcements, DTMF, fax and recordings.
fn services(totals: &ServiceTotals, out: &mut Vec<Sample>) {
    samples! { out;
        /// Calls that are being transcoded.
        gauge "sbc_media_converted_sessions" = totals.transcoded_sessions;
        /// The load of the transcoding threads in the last second.
        gauge "sbc_media_codec_load_percent" = totals.worker_load_percent;
        /// The load of the relay threads in the last second. They also transcode G.711 and G.722.
        gauge "sbc_media_relay_load_percent" = totals.relay_load_percent;
        /// Packets dropped because the transcoding threads were too slow, or a sender far too fast.
        counter "sbc_media_codec_drops" = totals.worker_drops;
        /// Packets that could not be decoded.
        counter "sbc_media_bad_payloads" = totals.bad_payloads;
        /// Jumps of a sender's clock in transcoded or recorded audio.
        counter "sbc_media_clock_jumps" = totals.clock_jumps;
        /// Announcements, ringback tones and music on hold that are being played.
        gauge "sbc_media_players" = totals.players;
        /// DTMF digits detected in the media. Prefer `sbc_media_dtmf_digits_total`, which has the
        /// same value.
        counter "sbc_media_keys" = totals.digits;
        /// DTMF digits detected in the media.
        counter "sbc_media_dtmf_digits" = totals.digits;
        /// DTMF digits not sent in the media because the queue was full.
        counter "sbc_media_keys_dropped" = totals.digits_dropped;
        /// Faxes that are being converted between T.38 and G.711.
        gauge "sbc_fax_gateways" = totals.fax_gateways;
        /// Faxes for which no gateway could be opened.
        counter "sbc_fax_refused" = totals.fax_refused;
        /// Crashes of the fax gateway process.
        counter "sbc_fax_crashes" = totals.fax_crashes;
        /// Packets that did not reach their fax gateway.
        counter "sbc_fax_dropped" = totals.fax_dropped;
        /// Recording files being written.
        gauge "sbc_recording_files_open" = totals.recordings_open;
        /// Recording files finished.
        counter "sbc_recording_files_finished" = totals.recordings_finished;
        /// Recording files recovered at startup after a crash.
        counter "sbc_recording_files_recovered" = totals.recordings_recovered;
        /// Audio that did not reach its file, in milliseconds.
        counter "sbc_recording_dropped_audio_ms" = totals.dropped_audio_ms;
    }
    for (fault, count) in totals.recordings_failed {
        let fault = match fault {
            RecordingFault::DiskFull => "disk-full",
            RecordingFault::TooSlow => "too-slow",
            RecordingFault::Unwritable => "unwritable",
            RecordingFault::Codec => "codec",
            RecordingFault::Takeover => "takeover",
        };
        samples! { out;
            /// Recording files with missing audio, by cause.
            counter "sbc_recording_files_failed" {fault} = count;
        }
    }
}

/// The metrics of the kernel relay.
pub struct KernelMetrics(pub Arc<Report>);

impl Source for KernelMetrics {
    fn samples(&self, out: &mut Vec<Sample>) {
        let status = self.0.status();
        samples! { out;
            /// Flows (one direction of one stream component each) that the kernel relays.
            gauge "sbc_kernel_flows" {way: status.backend} = status.flows;
            /// Kernel flows on standby for other nodes' calls.
            gauge "sbc_kernel_standby_flows" = status.standby;
        }
        let totals = status.totals;
        for (change, count) in [
            ("installed", totals.installed),
            ("removed", totals.removed),
            ("inexact", totals.inexact),
            ("replanned", totals.replanned),
            ("evicted", totals.evicted),
            ("promoted", totals.promoted),
        ] {
            samples! { out;
                /// Kernel flows installed, removed, replanned, evicted or promoted from standby.
                /// `inexact`: removed with a possibly incomplete packet count (eBPF before Linux
                /// 5.14).
                counter "sbc_kernel_flow_changes" {change} = count;
            }
        }
        for (what, count) in [
            ("missing", totals.missing),
            ("leaked", totals.leaked),
            ("table", totals.rebuilt),
            ("split", totals.split),
        ] {
            samples! { out;
                /// Kernel relay entries that a periodic check found wrong and repaired.
                counter "sbc_kernel_repairs" {what} = count;
            }
        }
        for (reason, count) in Reason::ALL.into_iter().zip(status.refused) {
            samples! { out;
                /// Flows left to userspace, by reason.
                counter "sbc_kernel_refused_flows" {reason: reason.label()} = count;
            }
        }
    }
}
