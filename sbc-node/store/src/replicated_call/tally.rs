//! The counters of a stream in the record of a call. A value that is out of range is clamped,
//! because a statistic is no reason to lose a call.

use sbc_contract::media::{FaxReport, Interval, Mos, Quality, Tally};
use sbc_proto::record::v1 as wire;

pub(super) fn to_wire(tally: &Tally) -> wire::Tally {
    wire::Tally {
        packets: tally.packets,
        bytes: tally.bytes,
        dropped: tally.dropped,
        lost: tally.lost,
        quality: tally.quality.map(|quality| wire::Quality {
            mean_mos: quality.mean.0.into(),
            weight: quality.weight,
            round_trip_ms: quality.round_trip_ms,
            worst_mos: quality.worst.mos.0.into(),
            worst_at_ms: quality.worst.at_ms,
            worst_loss: quality.worst.loss.into(),
            worst_jitter_us: quality.worst.jitter_us,
            worst_round_trip_ms: quality.worst.round_trip_ms,
        }),
        fax: tally.fax.map(|fax| wire::Fax {
            pages: fax.pages.into(),
            bit_rate: fax.bit_rate.map(u32::from),
            ecm: fax.ecm,
            complete: fax.is_complete,
        }),
    }
}

pub(super) fn from_wire(tally: &wire::Tally) -> Tally {
    Tally {
        packets: tally.packets,
        bytes: tally.bytes,
        dropped: tally.dropped,
        lost: tally.lost,
        quality: tally.quality.as_ref().map(|quality| Quality {
            mean: Mos(clamped(quality.mean_mos)),
            weight: quality.weight,
            round_trip_ms: quality.round_trip_ms,
            worst: Interval {
                mos: Mos(clamped(quality.worst_mos)),
                at_ms: quality.worst_at_ms,
                loss: clamped(quality.worst_loss),
                jitter_us: quality.worst_jitter_us,
                round_trip_ms: quality.worst_round_trip_ms,
            },
        }),
        fax: tally.fax.as_ref().map(|fax| FaxReport {
            pages: clamped(fax.pages),
            bit_rate: fax.bit_rate.map(clamped),
            ecm: fax.ecm,
            is_complete: fax.complete,
        }),
    }
}

fn clamped(value: u32) -> u16 {
    u16::try_from(value).unwrap_or(u16::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    prop_compose! {
        fn quality()(
            [mean, worst, loss] in any::<[u16; 3]>(),
            [weight, at_ms] in any::<[u64; 2]>(),
            jitter_us in any::<u32>(),
            [round_trip_ms, then_ms] in any::<[Option<u32>; 2]>(),
        ) -> Quality {
            let worst = Interval { at_ms, loss, jitter_us, round_trip_ms: then_ms, mos: Mos(worst) };
            Quality { mean: Mos(mean), weight, worst, round_trip_ms }
        }
    }

    prop_compose! {
        pub(in super::super) fn tally()(
            [packets, bytes, dropped, lost] in any::<[u64; 4]>(),
            quality in proptest::option::of(quality()),
            fax in any::<Option<(u16, Option<u16>, bool, bool)>>(),
        ) -> Tally {
            let fax = fax.map(|(pages, bit_rate, ecm, is_complete)| {
                FaxReport { pages, bit_rate, ecm, is_complete }
            });
            Tally { packets, bytes, dropped, lost, quality, fax }
        }
    }
}
