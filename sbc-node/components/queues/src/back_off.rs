//! The pauses between the calls that an agent does not take.

/// The rest of an agent that has not taken a caller.
pub(crate) const RETRY_MS: u64 = 5_000;
/// The longest rest of an agent that keeps declining, and that of an unreachable one. An outside number
/// never registers, so only a call shows that it is back.
pub(crate) const REST_MAX_MS: u64 = 60_000;

pub(crate) fn doubled(first_ms: u64, times: u32, max_ms: u64) -> u64 {
    first_ms.saturating_mul(2u64.saturating_pow(times)).min(max_ms)
}
