//! A hashed timing wheel without a clock or a thread. Corresponds to the buckets of SOFAJRaft's
//! `HashedWheelTimer`.
//!
//! Tick `n` ends at `start + n * tick`, where `tick` is the tick duration. An entry is due in the
//! first tick that ends at or after its deadline. The entries of tick `n` are stored in slot
//! `n % slots`. Each slot is a linked list, whose nodes are elements of one shared vector.
//!
//! SOFAJRaft stores in each entry the number of remaining revolutions, which it must decrement on
//! every revolution. Here, entries store their absolute tick number, so advancing after a long
//! pause can skip the ticks in which nothing is due.
//!
//! The test `wheel_matches_sorted_map_model` checks that each entry fires once, in its tick.

use std::iter;
use std::time::Duration;

use jraft_spi::env::MonoTime;

/// A collection of values with deadlines. Insertion and cancellation take constant time.
#[doc(alias = "HashedWheelTimer")]
pub struct Wheel<T> {
    start: MonoTime,
    tick_nanos: u64,
    /// The last completed tick. Every entry is due after it, and no tick fires twice.
    completed_tick: u64,
    slots: Vec<Slot>,
    /// One bit for each slot, set if it has entries.
    occupied: Vec<u64>,
    entries: Vec<Entry<T>>,
    /// Head of the list of unused entries.
    free: usize,
    next_id: u64,
    len: usize,
}

impl<T> std::fmt::Debug for Wheel<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wheel").finish_non_exhaustive()
    }
}

/// Identifies an entry of a [`Wheel`]. A stale key never matches a later entry of that wheel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    index: usize,
    id: u64,
}

impl<T> Wheel<T> {
    /// The default tick duration.
    pub const DEFAULT_TICK: Duration = Duration::from_millis(1);
    /// The default number of slots.
    pub const DEFAULT_SLOTS: usize = 2048;

    /// Creates an empty wheel whose first tick begins at `start`.
    ///
    /// `slots` is rounded up to a power of two.
    ///
    /// # Panics
    ///
    /// Panics if `tick` or `slots` is zero.
    pub fn new(start: MonoTime, tick: Duration, slots: usize) -> Self {
        assert!(!tick.is_zero(), "tick must be non-zero");
        assert!(slots > 0, "slots must be non-zero");
        let slots = slots.next_power_of_two();
        Self {
            start,
            tick_nanos: u64::try_from(tick.as_nanos()).unwrap_or(u64::MAX),
            completed_tick: 0,
            slots: vec![Slot::EMPTY; slots],
            occupied: vec![0; slots.div_ceil(WORD_BITS)],
            entries: Vec::new(),
            free: NIL,
            next_id: 0,
            len: 0,
        }
    }

    /// Returns the number of pending entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no pending entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns when an entry with this deadline would fire: at the end of the first uncompleted
    /// tick that ends at or after `deadline`.
    pub fn fires_at(&self, deadline: MonoTime) -> MonoTime {
        self.tick_end(self.due_tick(deadline))
    }

    /// Inserts `value` with a deadline. A past deadline fires in the next tick.
    pub fn insert(&mut self, deadline: MonoTime, value: T) -> Key {
        let due = self.due_tick(deadline);
        let slot = self.slot_index(due);
        let id = self.next_id;
        self.next_id += 1;
        self.len += 1;
        let prev = self.slots[slot].last;
        let index = self.store(Entry { id, due, prev, next: NIL, value: Some(value) });
        match prev {
            NIL => self.slots[slot].first = index,
            prev => self.entries[prev].next = index,
        }
        self.slots[slot].last = index;
        self.slots[slot].earliest = self.slots[slot].earliest.min(due);
        self.occupied[slot / WORD_BITS] |= 1 << (slot % WORD_BITS);
        Key { index, id }
    }

    /// Removes an entry and returns its value, or `None` if it has fired or was cancelled.
    pub fn cancel(&mut self, key: Key) -> Option<T> {
        // If the entry was freed and not reused, the ID still matches, and `remove` returns `None`.
        if self.entries.get(key.index)?.id != key.id {
            return None;
        }
        self.remove(key.index)
    }

    /// Completes all ticks up to `now` and appends the due values to `fired`.
    ///
    /// Values are ordered by tick, then by insertion. A `now` in the past fires nothing.
    pub fn advance(&mut self, now: MonoTime, fired: &mut Vec<T>) {
        let target_tick = now.as_nanos().saturating_sub(self.start.as_nanos()) / self.tick_nanos;
        while let Some(due) = self.next_due()
            && due <= target_tick
        {
            self.completed_tick = due;
            self.fire(due, fired);
        }
        self.completed_tick = self.completed_tick.max(target_tick);
    }

    /// Returns when to call [`advance`](Self::advance) next, or `None` if the wheel is empty.
    ///
    /// The result is never later than the first entry's firing time. It can be earlier, because
    /// cancelling the earliest entry of a slot does not update the slot's due time. The next
    /// `advance` past that time fires nothing from the slot, and corrects its due time.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        self.next_due().map(|due| self.tick_end(due))
    }

    /// Removes and returns all values, in no particular order.
    pub fn drain(&mut self) -> Vec<T> {
        (0..self.entries.len()).filter_map(|index| self.remove(index)).collect()
    }

    fn due_tick(&self, deadline: MonoTime) -> u64 {
        let nanos = deadline.as_nanos().saturating_sub(self.start.as_nanos());
        nanos.div_ceil(self.tick_nanos).max(self.completed_tick.saturating_add(1))
    }

    fn tick_end(&self, tick: u64) -> MonoTime {
        let nanos = tick.saturating_mul(self.tick_nanos);
        MonoTime::from_nanos(self.start.as_nanos().saturating_add(nanos))
    }

    fn slot_index(&self, tick: u64) -> usize {
        (tick & (self.slots.len() as u64 - 1)) as usize
    }

    /// Returns the first tick that may have entries. Visits only slots, not their entries.
    fn next_due(&self) -> Option<u64> {
        let next_tick = self.completed_tick.saturating_add(1);
        let mut min_tick = None;
        for slot in self.occupied_from(self.slot_index(next_tick)) {
            let earliest = self.slots[slot].earliest;
            if earliest - next_tick < self.slots.len() as u64 {
                // This slot is due within one revolution. Slots are visited in tick order, and
                // those skipped so far are due only in later revolutions, so this is the minimum.
                return Some(earliest);
            }
            min_tick = Some(min_tick.map_or(earliest, |min_tick| earliest.min(min_tick)));
        }
        min_tick
    }

    /// Iterates over the occupied slots, once around the wheel from `start`.
    fn occupied_from(&self, start: usize) -> impl Iterator<Item = usize> {
        let words = self.occupied.len();
        let low_bits = (1_u64 << (start % WORD_BITS)) - 1;
        (0..=words).flat_map(move |step| {
            let word = (start / WORD_BITS + step) % words;
            // The first word is visited twice: its high bits first and its low bits last.
            let mask = match step {
                0 => !low_bits,
                step if step == words => low_bits,
                _ => u64::MAX,
            };
            let mut bits = self.occupied[word] & mask;
            iter::from_fn(move || {
                if bits == 0 {
                    return None;
                }
                let bit = bits.trailing_zeros() as usize;
                // Clear the lowest set bit.
                bits &= bits - 1;
                Some(word * WORD_BITS + bit)
            })
        })
    }

    fn fire(&mut self, due: u64, fired: &mut Vec<T>) {
        let slot = self.slot_index(due);
        let mut index = self.slots[slot].first;
        let mut earliest = u64::MAX;
        while index != NIL {
            let entry = &self.entries[index];
            let next = entry.next;
            if entry.due <= due {
                fired.extend(self.remove(index));
            } else {
                earliest = earliest.min(entry.due);
            }
            index = next;
        }
        self.slots[slot].earliest = earliest;
    }

    fn store(&mut self, entry: Entry<T>) -> usize {
        let index = self.free;
        if index == NIL {
            self.entries.push(entry);
            return self.entries.len() - 1;
        }
        self.free = self.entries[index].next;
        self.entries[index] = entry;
        index
    }

    fn remove(&mut self, index: usize) -> Option<T> {
        let entry = &mut self.entries[index];
        let value = entry.value.take()?;
        let due = entry.due;
        let prev = entry.prev;
        let next = entry.next;
        entry.next = self.free;
        self.free = index;
        self.len -= 1;
        let slot = self.slot_index(due);
        match prev {
            NIL => self.slots[slot].first = next,
            prev => self.entries[prev].next = next,
        }
        match next {
            NIL => self.slots[slot].last = prev,
            next => self.entries[next].prev = prev,
        }
        if self.slots[slot].first == NIL {
            self.slots[slot] = Slot::EMPTY;
            self.occupied[slot / WORD_BITS] &= !(1 << (slot % WORD_BITS));
        }
        Some(value)
    }
}

#[derive(Clone, Copy)]
struct Slot {
    first: usize,
    last: usize,
    /// Lower bound of the entries' due ticks. Cancelling an entry can leave it below the true
    /// minimum, until the slot next fires and recomputes it.
    earliest: u64,
}

impl Slot {
    const EMPTY: Self = Self { first: NIL, last: NIL, earliest: u64::MAX };
}

struct Entry<T> {
    id: u64,
    due: u64,
    prev: usize,
    next: usize,
    /// `None` for a free entry, whose `next` then links the free list.
    value: Option<T>,
}

/// The null index.
const NIL: usize = usize::MAX;

/// Bits in a word of the occupancy map.
const WORD_BITS: usize = u64::BITS as usize;
