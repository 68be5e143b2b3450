//! The quality of an endpoint's audio: MOS, loss, jitter and round trip.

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
    /// Packets that were lost in this interval, in hundredths of a percent.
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
    pub worst: Interval,
    /// The latest known round trip.
    pub round_trip_ms: Option<u32>,
}
