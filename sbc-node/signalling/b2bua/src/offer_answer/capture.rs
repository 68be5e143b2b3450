//! The formats and SRTP keys with which a capture reads the streams of a call.
//!
//! They are separate from the relay's other settings, because a capture must not change the call.

use super::encryption::{LegSdp, agreed_keys, is_end_to_end};
use super::formats;
use crate::call::Leg;
use crate::contract::CapturedStream;

/// The first `streams` streams between legs A and B.
pub(crate) fn captured_streams(a: &Leg, b: Option<&Leg>, streams: usize) -> Vec<CapturedStream> {
    let legs = [a.sdp.in_force(), b.map(|b| b.sdp.in_force()).unwrap_or_default()].map(LegSdp::of);
    let stream = |index| {
        let is_end_to_end = is_end_to_end(&legs[0], &legs[1], index);
        let formats = |leg| formats::endpoint(leg, index).unwrap_or_default().formats;
        let keys = |leg: &LegSdp<'_>| agreed_keys(&leg.local(index)?, &leg.remote(index)?);
        CapturedStream {
            formats: legs.each_ref().map(formats),
            is_end_to_end,
            keys: if is_end_to_end { legs.each_ref().map(keys) } else { [None, None] },
        }
    };
    (0..streams).map(stream).collect()
}
