//! Time limits of tests that also run on an emulated machine.

use std::time::Duration;

/// The limit on this machine. Under emulation, a busy host may pass only a few packets a second.
pub(crate) fn scaled(limit: Duration) -> Duration {
    if sbc_kit::guest::is_guest() { limit * 10 } else { limit }
}
