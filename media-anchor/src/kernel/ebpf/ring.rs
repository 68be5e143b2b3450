//! Reads the ring buffer into which the program copies the packets of recorded flows.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use aya::maps::{Map, MapData, RingBuf};
use nix::time::{ClockId, clock_gettime};

use crate::offload::{Copied, Copies};

/// Maximum number of packets in one call of `drain`, so that the call ends under any load.
const DRAINED_MAX: usize = 65_536;

/// The ring of the program that is loaded now.
#[derive(Default)]
pub(super) struct Ring(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Missing,
    /// A node that records nothing does not map the ring into its memory.
    Unmapped(Map),
    Mapped(RingBuf<MapData>),
}

impl Ring {
    /// Changes to the ring of a program that was loaded again.
    pub(super) fn replace(&self, map: Map) {
        *self.lock() = State::Unmapped(map);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Copies for Ring {
    fn drain(&self, each: &mut dyn FnMut(Copied<'_>)) {
        let mut state = self.lock();
        *state = match std::mem::take(&mut *state) {
            State::Unmapped(map) => mapped(map),
            other @ (State::Missing | State::Mapped(_)) => other,
        };
        let State::Mapped(ring) = &mut *state else { return };
        // The program uses the same clock as `Instant`, but an `Instant` cannot be built from a
        // number.
        let Ok(monotonic) = clock_gettime(ClockId::CLOCK_MONOTONIC) else { return };
        let now = (Instant::now(), Duration::from(monotonic));
        for _ in 0..DRAINED_MAX {
            let Some(record) = ring.next() else { return };
            if let Some(copied) = copied(&record, now) {
                each(copied);
            }
        }
    }
}

fn mapped(map: Map) -> State {
    match RingBuf::try_from(map) {
        Ok(ring) => State::Mapped(ring),
        Err(error) => {
            tracing::error!(%error, "the kernel's copies of recorded media cannot be read");
            State::Missing
        }
    }
}

/// Decodes `struct copy`.
fn copied(record: &[u8], (now, monotonic): (Instant, Duration)) -> Option<Copied<'_>> {
    let (arrived_ns, rest) = record.split_first_chunk::<8>()?;
    let (tap, rest) = rest.split_first_chunk::<4>()?;
    let (len, rest) = rest.split_first_chunk::<2>()?;
    let (missed, rest) = rest.split_first_chunk::<2>()?;
    let age = monotonic.saturating_sub(Duration::from_nanos(u64::from_ne_bytes(*arrived_ns)));
    Some(Copied {
        tap: u32::from_ne_bytes(*tap),
        at: now.checked_sub(age).unwrap_or(now),
        follows_gap: *missed != [0; 2],
        packet: rest.get(..usize::from(u16::from_ne_bytes(*len)))?,
    })
}
