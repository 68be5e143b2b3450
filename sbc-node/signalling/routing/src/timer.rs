//! A hierarchical timer wheel with millisecond resolution. Insert and cancel are O(1). It allocates
//! only when the number of timers reaches a new maximum.
//!
//! The wheel reads no clock and makes no callbacks: its owner asks for [`TimerWheel::deadline`] and
//! calls [`TimerWheel::pop`] until it returns `None`. The owner's `T` defines what a timer means.
//!
//! There are eight levels of 64 slots. The level of a timer is the highest group of six bits in
//! which its tick differs from the cursor. As the cursor enters a slot above level 0, the timers
//! of that slot move down. Slots are doubly linked lists in order of insertion, so timers of the
//! same millisecond fire in the order in which they were inserted. One further list has the timers that
//! are due, and that their owner holds back.

use std::time::{Duration, Instant};

const LEVELS: usize = 8;
const BITS: u32 = 6;
const SLOTS: usize = 1 << BITS;
/// The position of the list of held timers.
const HELD: usize = LEVELS * SLOTS;
const NIL: u32 = u32::MAX;
/// Largest difference in ticks that the levels can represent: 2^48 ms, 8,900 years.
const HORIZON: u64 = (1 << 48) - 1;

/// Identifies one armed timer. It becomes invalid when the timer fires or is cancelled: the entry
/// may be reused, but with another generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TimerKey {
    index: u32,
    generation: u32,
}

#[derive(Clone, Copy, Debug)]
struct Entry<T> {
    /// `None` while the entry is on the free list.
    value: Option<T>,
    tick: u64,
    prev: u32,
    next: u32,
    generation: u32,
    /// `level * 64 + slot`.
    position: u16,
}

#[derive(Clone, Copy, Debug)]
struct List {
    head: u32,
    tail: u32,
}

const EMPTY: List = List { head: NIL, tail: NIL };

/// Timers of one shard. `T` says what to do when one fires; it should be small.
///
/// The wheel has no limit of its own: every timer belongs to an entry of a bounded table.
#[derive(Debug)]
pub struct TimerWheel<T> {
    epoch: Instant,
    /// A cache of the last instant that was converted, and its distance from the epoch. A shard
    /// often converts the same instant several times.
    clock: (Instant, Duration),
    /// The time of the last [`pop`](Self::pop).
    popped: Instant,
    /// All ticks before this one have been processed.
    cursor: u64,
    entries: Vec<Entry<T>>,
    free: u32,
    len: usize,
    lists: Box<[List]>,
    occupied: [u64; LEVELS],
}

impl<T: Copy> TimerWheel<T> {
    /// A wheel whose time starts at `epoch`; earlier times count as `epoch`.
    pub fn new(epoch: Instant) -> Self {
        TimerWheel::with_capacity(epoch, 0)
    }

    /// Like [`new`](Self::new), with memory reserved for `capacity` timers.
    pub fn with_capacity(epoch: Instant, capacity: usize) -> Self {
        TimerWheel {
            epoch,
            clock: (epoch, Duration::ZERO),
            popped: epoch,
            cursor: 0,
            entries: Vec::with_capacity(capacity),
            free: NIL,
            len: 0,
            lists: vec![EMPTY; HELD + 1].into_boxed_slice(),
            occupied: [0; LEVELS],
        }
    }

    /// Number of armed timers.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Arms a timer. It fires at the first [`pop`](Self::pop) at or after `at`, rounded up to the
    /// next millisecond. If `at` has passed, it fires at the next pop.
    pub fn insert(&mut self, at: Instant, value: T) -> TimerKey {
        let tick = ticks_up(at.saturating_duration_since(self.epoch));
        self.insert_at(tick, value)
    }

    /// The tick for a time `after` now, as an argument for [`insert_at`](Self::insert_at).
    pub fn tick_after(&mut self, now: Instant, after: Duration) -> u64 {
        ticks_up(self.elapsed(now).saturating_add(after))
    }

    /// [`insert`](Self::insert) with a tick instead of a time.
    pub fn insert_at(&mut self, tick: u64, value: T) -> TimerKey {
        if self.len == 0 {
            // The cursor does not move while the wheel is empty.
            let popped = ticks_down(self.elapsed(self.popped));
            self.cursor = self.cursor.max(popped);
        }
        let index = self.allocate(value, self.clamped(tick));
        self.link(index);
        self.len += 1;
        TimerKey { index, generation: self.entries[index as usize].generation }
    }

    /// Moves an armed timer; `false` if it has fired or was cancelled.
    pub fn move_to(&mut self, key: TimerKey, tick: u64) -> bool {
        let tick = self.clamped(tick);
        let armed = |e: &Entry<T>| e.generation == key.generation && e.value.is_some();
        let Some(entry) = self.entries.get(key.index as usize).filter(|e| armed(e)) else {
            return false;
        };
        if entry.tick != tick {
            self.unlink(key.index);
            self.entries[key.index as usize].tick = tick;
            self.link(key.index);
        }
        true
    }

    /// Disarms a timer; `None` if it has fired or was cancelled.
    pub fn cancel(&mut self, key: TimerKey) -> Option<T> {
        let entry = self.entries.get(key.index as usize)?;
        if entry.generation != key.generation {
            return None;
        }
        entry.value?;
        self.unlink(key.index);
        self.release(key.index)
    }

    /// The time at which to call [`pop`](Self::pop) next; `None` without timers.
    ///
    /// Never later than the earliest timer. It is earlier if that timer is far ahead and first has
    /// to move to a finer level (at most once per level); `pop` then returns nothing.
    pub fn deadline(&self) -> Option<Instant> {
        let (_, tick) = self.next_slot()?;
        self.epoch.checked_add(Duration::from_millis(tick))
    }

    /// Removes the next timer that is due at `now`, ordered by time and then by insertion. Returns
    /// the time it was set for (in whole milliseconds since the epoch, rounded up).
    #[inline]
    pub fn pop(&mut self, now: Instant) -> Option<(Instant, T)> {
        self.pop_unless(now, |_| false)
    }

    /// Like [`pop`](Self::pop), but keeps the due timers for which `is_held` is true until
    /// [`release_held`](Self::release_held). They can still be moved and cancelled.
    #[inline]
    pub fn pop_unless(
        &mut self,
        now: Instant,
        is_held: impl Fn(T) -> bool,
    ) -> Option<(Instant, T)> {
        self.popped = now;
        if self.len == 0 { None } else { self.pop_armed(now, is_held) }
    }

    /// Makes the held timers due again, in their order.
    pub fn release_held(&mut self) {
        self.relink(HELD);
    }

    fn pop_armed(&mut self, now: Instant, is_held: impl Fn(T) -> bool) -> Option<(Instant, T)> {
        let now_tick = ticks_down(self.elapsed(now));
        loop {
            let Some((position, tick)) = self.next_slot().filter(|&(_, tick)| tick <= now_tick)
            else {
                self.cursor = self.cursor.max(now_tick);
                return None;
            };
            self.cursor = tick;
            if position >= SLOTS {
                self.occupied[position / SLOTS] &= !(1 << (position % SLOTS));
                self.relink(position);
                continue;
            }
            let index = self.lists[position].head;
            self.unlink(index);
            let Entry { value, tick, .. } = self.entries[index as usize];
            if !value.is_some_and(&is_held) {
                let at = self.epoch + Duration::from_millis(tick);
                return self.release(index).map(|value| (at, value));
            }
            self.append(index, HELD);
        }
    }

    /// Moves every timer of a list to its level relative to the cursor.
    fn relink(&mut self, position: usize) {
        let mut index = self.lists[position].head;
        self.lists[position] = EMPTY;
        while index != NIL {
            let next = self.entries[index as usize].next;
            self.link(index);
            index = next;
        }
    }

    /// The first slot that holds a timer, and the tick at which the cursor enters it.
    ///
    /// Timers of a lower level are due before those of a higher one, and within a level no occupied
    /// slot is behind the cursor.
    fn next_slot(&self) -> Option<(usize, u64)> {
        let (level, bits) = (0u32..).zip(self.occupied).find(|&(_, bits)| bits != 0)?;
        let slot = bits.trailing_zeros();
        let shift = BITS * level;
        let above = self.cursor >> shift >> BITS << BITS << shift;
        let start = above | (u64::from(slot) << shift);
        Some((level as usize * SLOTS + slot as usize, start.max(self.cursor)))
    }

    fn elapsed(&mut self, now: Instant) -> Duration {
        if self.clock.0 != now {
            self.clock = (now, now.saturating_duration_since(self.epoch));
        }
        self.clock.1
    }

    fn clamped(&self, tick: u64) -> u64 {
        tick.clamp(self.cursor, self.cursor | HORIZON)
    }

    fn allocate(&mut self, value: T, tick: u64) -> u32 {
        if self.free != NIL {
            let index = self.free;
            let entry = &mut self.entries[index as usize];
            self.free = entry.next;
            entry.value = Some(value);
            entry.tick = tick;
            return index;
        }
        let index = u32::try_from(self.entries.len())
            .ok()
            .filter(|&index| index != NIL)
            .expect("owners' tables hold far fewer than 2^32 timers");
        self.entries.push(Entry {
            value: Some(value),
            tick,
            prev: NIL,
            next: NIL,
            generation: 0,
            position: 0,
        });
        index
    }

    /// Puts an unlinked entry on the free list and returns its value.
    fn release(&mut self, index: u32) -> Option<T> {
        let entry = &mut self.entries[index as usize];
        entry.generation = entry.generation.wrapping_add(1);
        entry.next = self.free;
        self.free = index;
        self.len -= 1;
        entry.value.take()
    }

    fn link(&mut self, index: u32) {
        // A timer that was held is behind the cursor.
        let tick = self.entries[index as usize].tick.max(self.cursor);
        let differing = (tick ^ self.cursor) & HORIZON;
        let level = (63 - (differing | 1).leading_zeros()) / BITS;
        let slot = ((tick >> (BITS * level)) & 63) as usize;
        self.append(index, level as usize * SLOTS + slot);
        self.occupied[level as usize] |= 1 << slot;
    }

    fn append(&mut self, index: u32, position: usize) {
        let list = &mut self.lists[position];
        let tail = list.tail;
        list.tail = index;
        if tail == NIL {
            list.head = index;
        } else {
            self.entries[tail as usize].next = index;
        }
        let entry = &mut self.entries[index as usize];
        entry.prev = tail;
        entry.next = NIL;
        entry.position = u16::try_from(position).expect("HELD fits u16");
    }

    fn unlink(&mut self, index: u32) {
        let Entry { prev, next, position, .. } = self.entries[index as usize];
        let position = usize::from(position);
        if prev == NIL {
            self.lists[position].head = next;
        } else {
            self.entries[prev as usize].next = next;
        }
        if next == NIL {
            self.lists[position].tail = prev;
        } else {
            self.entries[next as usize].prev = prev;
        }
        if position != HELD && self.lists[position].head == NIL {
            self.occupied[position / SLOTS] &= !(1 << (position % SLOTS));
        }
    }
}

/// Whole milliseconds, rounded down.
#[inline]
fn ticks_down(elapsed: Duration) -> u64 {
    let millis = elapsed.as_secs().saturating_mul(1_000);
    millis.saturating_add(u64::from(elapsed.subsec_millis())).min(HORIZON)
}

/// Whole milliseconds, rounded up.
#[inline]
fn ticks_up(elapsed: Duration) -> u64 {
    let millis = elapsed.as_secs().saturating_mul(1_000);
    let rest = elapsed.subsec_nanos().div_ceil(1_000_000);
    millis.saturating_add(u64::from(rest)).min(HORIZON)
}

#[cfg(test)]
mod tests;
