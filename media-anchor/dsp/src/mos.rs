//! Estimates the MOS of a call by the E-model (ITU-T G.107) with its default values.

use media_types::{AmrBand, AudioCodec, Mos};

use crate::signal::to_sample;

/// The rating of a connection without impairments (G.107 §7.7).
const BEST_RATING: f64 = 93.2;
/// The packetization delay, which is also the minimum delay of a jitter buffer.
const PACKET_MS: f64 = 20.0;
/// A jitter buffer holds this many times the jitter, which is a mean deviation.
const BUFFER_PER_JITTER: f64 = 4.0;

/// The network's impairments of one endpoint's audio.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impairments {
    /// Lost packets, in hundredths of a percent. The model takes them as lost at random.
    pub loss: u16,
    pub jitter_us: u32,
    /// Counts as zero if it is unknown.
    pub round_trip_ms: Option<u32>,
}

/// The values of a codec in G.113 Appendix I.
struct CodecValues {
    /// The equipment impairment, Ie.
    impairment: f64,
    /// The robustness against loss, Bpl.
    robustness: f64,
    look_ahead_ms: f64,
}

impl CodecValues {
    fn of(codec: Option<AudioCodec>) -> CodecValues {
        match codec {
            Some(AudioCodec::G729) => {
                CodecValues { impairment: 11.0, robustness: 19.0, look_ahead_ms: 5.0 }
            }
            // GSM-EFR, which is the highest mode of AMR.
            Some(AudioCodec::Amr(format)) if format.band == AmrBand::Narrow => {
                CodecValues { impairment: 5.0, robustness: 10.0, look_ahead_ms: 5.0 }
            }
            // G.711 with concealment of loss. The scale is that of narrowband telephony, which has
            // no values for G.722, Opus and AMR-WB, and no rating above that of G.711.
            Some(
                AudioCodec::Pcmu
                | AudioCodec::Pcma
                | AudioCodec::G722
                | AudioCodec::Opus
                | AudioCodec::Amr(_),
            )
            | None => CodecValues { impairment: 0.0, robustness: 25.1, look_ahead_ms: 0.0 },
        }
    }
}

/// The MOS of audio in this codec; an unknown codec counts as G.711. The best MOS is 4.41.
pub fn mos(codec: Option<AudioCodec>, impairments: Impairments) -> Mos {
    let CodecValues { impairment, robustness, look_ahead_ms } = CodecValues::of(codec);
    let loss = (f64::from(impairments.loss) / 100.0).min(100.0);
    let equipment = impairment + (95.0 - impairment) * loss / (loss + robustness);
    let buffer_ms = (BUFFER_PER_JITTER * f64::from(impairments.jitter_us) / 1e3).max(PACKET_MS);
    let network_ms = f64::from(impairments.round_trip_ms.unwrap_or(0)) / 2.0;
    let delay = delay_impairment(PACKET_MS + look_ahead_ms + network_ms + buffer_ms);
    from_rating(BEST_RATING - delay - equipment)
}

/// Idd, the impairment by the delay from mouth to ear (G.107 §7.4).
fn delay_impairment(delay_ms: f64) -> f64 {
    if delay_ms <= 100.0 {
        return 0.0;
    }
    let x = (delay_ms / 100.0).log2();
    let root = |x: f64| (1.0 + x.powi(6)).powf(1.0 / 6.0);
    25.0 * (root(x) - 3.0 * root(x / 3.0) + 2.0)
}

/// G.107 Annex B.
fn from_rating(rating: f64) -> Mos {
    let r = rating.clamp(0.0, 100.0);
    let score = 1.0 + 0.035 * r + r * (r - 60.0) * (100.0 - r) * 7e-6;
    Mos(to_sample(100.0 * score.max(1.0)).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn g107_annex_b_ratings_have_their_mos() {
        for (rating, score) in [(90.0, 434), (80.0, 402), (70.0, 360), (60.0, 310), (-5.0, 100)] {
            assert_eq!(from_rating(rating), Mos(score));
        }
    }

    #[test]
    fn codec_loss_delay_and_jitter_each_lower_the_mos() {
        let clean = Impairments::default();
        assert_eq!(mos(Some(AudioCodec::Pcma), clean), Mos(441));
        assert_eq!(mos(Some(AudioCodec::G729), clean), Mos(410));
        // Ie,eff = 95 × 5 / 30.1 = 15.8
        assert_eq!(mos(None, Impairments { loss: 500, ..clean }), Mos(392));
        // 400 ms from mouth to ear: Idd = 24.1
        assert_eq!(mos(None, Impairments { round_trip_ms: Some(720), ..clean }), Mos(356));
        assert_eq!(mos(None, Impairments { jitter_us: 95_000, ..clean }), Mos(356));
        assert_eq!(mos(None, Impairments { round_trip_ms: Some(100), ..clean }), Mos(441));
    }

    proptest! {
        #[test]
        fn a_mos_is_on_the_scale_and_more_loss_never_raises_it(
            loss: u16, more: u16, jitter_us: u32, round_trip_ms: Option<u32>,
        ) {
            let less = Impairments { loss, jitter_us, round_trip_ms };
            let more = Impairments { loss: loss.saturating_add(more), ..less };
            prop_assert!((Mos(100)..=Mos(441)).contains(&mos(None, less)));
            prop_assert!(mos(None, more) <= mos(None, less));
        }
    }
}
