//! The counters of a stream in the record of a call. A value that is out of range is clamped,
//! because a statistic is no reason to lose a call.

use sbc_contract::media::{FaxReport, Interval, Mos, Quality, Tally};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields};

fields! { Tally <=> wire::Tally { packets, bytes, dropped, lost, quality, fax } }

fields! {
    Quality <=> wire::Quality { weight, round_trip_ms }
    write(quality) { mean_mos: quality.mean.0.into(), ..quality.worst.to_wire() }
    read(stored) {
        mean: Mos(clamped(stored.mean_mos)),
        worst: Interval::take_from(stored, "worst interval")?,
    }
}

fields! {
    Interval <=> wire::Quality {
        at_ms as worst_at_ms,
        jitter_us as worst_jitter_us,
        round_trip_ms as worst_round_trip_ms,
    }
    write(it) { worst_mos: it.mos.0.into(), worst_loss: it.loss.into(), ..Default::default() }
    read(stored) { mos: Mos(clamped(stored.worst_mos)), loss: clamped(stored.worst_loss) }
}

fields! {
    FaxReport <=> wire::Fax { ecm, is_complete as complete }
    write(fax) { pages: fax.pages.into(), bit_rate: fax.bit_rate.map(u32::from) }
    read(stored) { pages: clamped(stored.pages), bit_rate: stored.bit_rate.map(clamped) }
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
