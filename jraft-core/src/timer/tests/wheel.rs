//! Tests of `Wheel`, including a comparison with a sorted map.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use proptest::prelude::*;

use crate::timer::{Key, Wheel};

/// The time at which the wheel starts, in nanoseconds. A nonzero value lets the tests cover two
/// edge cases: a deadline before the start, and a last tick that is cut short at `u64::MAX`.
const START: u64 = 5;

#[derive(Clone, Copy, Debug)]
enum Op {
    /// Inserts with a deadline in nanoseconds from now, negative for the past.
    Insert(i64),
    InsertAt(u64),
    /// Cancels any key issued so far, including stale ones.
    Cancel(prop::sample::Index),
    Advance(u64),
    AdvanceTo(u64),
    /// Advances to `next_deadline` repeatedly until an entry fires, as the timer's driver does.
    AdvanceToNext,
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (-20_i64..100).prop_map(Op::Insert),
        3 => (0_i64..5_000).prop_map(Op::Insert),
        2 => (0_i64..1 << 40).prop_map(Op::Insert),
        1 => prop_oneof![0..START, u64::MAX - 1_000..=u64::MAX].prop_map(Op::InsertAt),
        4 => any::<prop::sample::Index>().prop_map(Op::Cancel),
        4 => (0_u64..20).prop_map(Op::Advance),
        2 => (0_u64..3_000).prop_map(Op::Advance),
        1 => (0_u64..1 << 40).prop_map(Op::Advance),
        1 => prop_oneof![0..START, Just(u64::MAX)].prop_map(Op::AdvanceTo),
        4 => Just(Op::AdvanceToNext),
    ]
}

/// The reference model: a map sorted by tick, then by insertion order.
struct Model {
    tick_nanos: u64,
    slots: usize,
    now: u64,
    tick: u64,
    /// Maps (the tick in which an entry is due, its insertion number) to the entry's value.
    waiting: BTreeMap<(u64, usize), usize>,
    /// Each key that the wheel has issued, and the corresponding key in `waiting`.
    keys: Vec<(Key, (u64, usize))>,
    has_cancelled: bool,
}

impl Model {
    fn tick_end(&self, tick: u64) -> u64 {
        u64::try_from(u128::from(tick) * u128::from(self.tick_nanos) + u128::from(START))
            .unwrap_or(u64::MAX)
    }

    fn insert(&mut self, wheel: &mut Wheel<usize>, deadline: u64) {
        let value = self.keys.len();
        let mut due_tick = self.tick + 1;
        if deadline > self.tick_end(due_tick) {
            due_tick = (deadline - START).div_ceil(self.tick_nanos);
        }
        let deadline = MonoTime::from_nanos(deadline);
        assert_eq!(wheel.fires_at(deadline).as_nanos(), self.tick_end(due_tick));
        self.keys.push((wheel.insert(deadline, value), (due_tick, value)));
        self.waiting.insert((due_tick, value), value);
    }

    fn cancel(&mut self, wheel: &mut Wheel<usize>, key_choice: prop::sample::Index) {
        if !self.keys.is_empty() {
            let (key, model_key) = self.keys[key_choice.index(self.keys.len())];
            assert_eq!(wheel.cancel(key), self.waiting.remove(&model_key));
            self.has_cancelled = true;
        }
    }

    /// Advances the model and the wheel, checks that the same entries fire, and returns their
    /// number.
    fn advance(&mut self, wheel: &mut Wheel<usize>, now: u64) -> usize {
        self.now = self.now.max(now);
        self.tick = self.tick.max(now.saturating_sub(START) / self.tick_nanos);
        let later_entries = self.waiting.split_off(&(self.tick + 1, 0));
        let due: Vec<usize> =
            std::mem::replace(&mut self.waiting, later_entries).into_values().collect();
        let mut fired = Vec::new();
        wheel.advance(MonoTime::from_nanos(now), &mut fired);
        assert_eq!(fired, due);
        fired.len()
    }

    fn advance_to_next(&mut self, wheel: &mut Wheel<usize>) {
        let Some((&(due_tick, _), _)) = self.waiting.first_key_value() else { return };
        if self.tick_end(due_tick) == u64::MAX {
            return;
        }
        // Allow one spurious wake-up per slot whose earliest entry was cancelled.
        for _ in 0..=self.slots {
            let next = wheel.next_deadline().expect("the wheel must not be empty").as_nanos();
            if self.advance(wheel, next) > 0 {
                assert_eq!(next, self.tick_end(due_tick));
                return;
            }
        }
        panic!("too many spurious wake-ups");
    }

    fn check(&self, wheel: &Wheel<usize>) {
        assert_eq!(wheel.len(), self.waiting.len());
        assert_eq!(wheel.is_empty(), self.waiting.is_empty());
        let first =
            self.waiting.first_key_value().map(|(&(due_tick, _), _)| self.tick_end(due_tick));
        let next = wheel.next_deadline().map(MonoTime::as_nanos);
        assert_eq!(next.is_some(), first.is_some());
        assert!(next <= first, "next deadline is late: got {next:?}, expected {first:?}");
        assert!(
            self.has_cancelled || next == first,
            "the next deadline must be exact: got {next:?}, expected {first:?}"
        );
    }
}

fn compare_with_model(tick_nanos: u64, slots: usize, ops: Vec<Op>) {
    let start = MonoTime::from_nanos(START);
    let mut wheel = Wheel::new(start, Duration::from_nanos(tick_nanos), slots);
    let mut model = Model {
        tick_nanos,
        slots: slots.next_power_of_two(),
        now: START,
        tick: 0,
        waiting: BTreeMap::new(),
        keys: Vec::new(),
        has_cancelled: false,
    };
    for op in ops {
        match op {
            Op::Insert(delay) => {
                let deadline = model.now.saturating_add_signed(delay);
                model.insert(&mut wheel, deadline);
            }
            Op::InsertAt(deadline) => model.insert(&mut wheel, deadline),
            Op::Cancel(key_choice) => model.cancel(&mut wheel, key_choice),
            Op::Advance(nanos) => {
                let now = model.now.saturating_add(nanos);
                model.advance(&mut wheel, now);
            }
            // With 1 ns ticks, this would advance to the last possible tick, and entries that are
            // inserted afterwards would have no tick to fire in.
            Op::AdvanceTo(u64::MAX) if tick_nanos == 1 => {}
            Op::AdvanceTo(now) => {
                model.advance(&mut wheel, now);
            }
            Op::AdvanceToNext => model.advance_to_next(&mut wheel),
        }
        model.check(&wheel);
    }
    let mut drained = wheel.drain();
    drained.sort_unstable();
    let mut waiting: Vec<usize> = model.waiting.into_values().collect();
    waiting.sort_unstable();
    assert_eq!(drained, waiting);
    assert_eq!((wheel.len(), wheel.next_deadline()), (0, None));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "takes several seconds"]
    fn wheel_matches_sorted_map_model(
        tick_nanos in 1_u64..12,
        slots in prop_oneof![1_usize..10, 60_usize..70, Just(200)],
        ops in prop::collection::vec(any_op(), 1..120),
    ) {
        compare_with_model(tick_nanos, slots, ops);
    }
}

#[test]
fn stale_key_does_not_cancel_another_entry() {
    let mut wheel = Wheel::new(MonoTime::ZERO, Duration::from_millis(1), /* slots */ 8);
    let deadline = MonoTime::from_nanos(5_000_000);
    let first = wheel.insert(deadline, "first");
    assert_eq!(wheel.cancel(first), Some("first"));
    let second = wheel.insert(deadline, "second");
    assert_eq!(wheel.cancel(first), None);
    assert_eq!(wheel.cancel(second), Some("second"));
}

#[test]
fn reuses_free_slab_entries() {
    let mut wheel = Wheel::new(MonoTime::ZERO, Duration::from_millis(1), /* slots */ 8);
    // The fields of `Key` are private, so extract the slab index from the key's `Debug` output. It
    // is in the text before the field `id`.
    let slab_index = |key: Key| format!("{key:?}").split("id").next().unwrap().to_owned();
    let first = wheel.insert(MonoTime::ZERO, ());
    wheel.cancel(first);
    for _ in 0..10 {
        let key = wheel.insert(MonoTime::ZERO, ());
        assert_eq!(slab_index(key), slab_index(first));
        wheel.advance(MonoTime::from_nanos(u64::from(u32::MAX)), &mut Vec::new());
        wheel.cancel(key);
        wheel.drain();
    }
}
