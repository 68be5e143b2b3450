//! The quality of an endpoint's audio: MOS, loss, jitter and round trip; the result of a fax.

/// A mean opinion score by the E-model (ITU-T G.107), in hundredths: from 100 to 450.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Mos(pub u16);

impl Mos {
    /// The MOS on its usual scale, from 1 to 4.5.
    pub fn value(self) -> f64 {
        f64::from(self.0) / 100.0
    }
}

/// The audio that one endpoint sent within 10 s, or in the shorter rest of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// Unix time of its end.
    pub at_ms: u64,
    /// The audio of this interval that was lost, dropped or not sent although it was due, in
    /// hundredths of a percent.
    pub loss: u16,
    pub jitter_us: u32,
    /// The round trip between the SBC and the endpoint; known only from RTCP.
    pub round_trip_ms: Option<u32>,
    pub mos: Mos,
}

/// The intervals of one endpoint so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quality {
    pub mean: Mos,
    /// The number of packets, received or missing, that the mean stands for.
    pub weight: u64,
    pub worst: Interval,
    /// The latest known round trip.
    pub round_trip_ms: Option<u32>,
}

impl Quality {
    /// The quality of these intervals and the `later` ones together.
    pub fn followed_by(self, later: Quality) -> Quality {
        let weight = self.weight.saturating_add(later.weight);
        let sum = |part: Quality| u128::from(part.mean.0) * u128::from(part.weight);
        let mean = (sum(self) + sum(later) + u128::from(weight / 2)).checked_div(weight.into());
        Quality {
            mean: mean.and_then(|mean| u16::try_from(mean).ok()).map_or(later.mean, Mos),
            weight,
            worst: if later.worst.mos < self.worst.mos { later.worst } else { self.worst },
            round_trip_ms: later.round_trip_ms.or(self.round_trip_ms),
        }
    }
}

/// The counters of the media from one endpoint, which a node that takes the call over continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub packets: u64,
    pub bytes: u64,
    pub dropped: u64,
    pub lost: u64,
    pub quality: Option<Quality>,
    /// The fax of a side that has T.38 while the SBC is the gateway.
    pub fax: Option<FaxReport>,
}

/// The progress of a fax through the T.38 gateway, by its control messages (ITU-T T.30).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaxReport {
    /// The pages that the receiving machine has confirmed.
    pub pages: u16,
    /// The last bit rate that the sending machine has chosen.
    pub bit_rate: Option<u16>,
    /// The machines use error correction mode.
    pub ecm: bool,
    /// The last page is confirmed.
    pub is_complete: bool,
}
