//! Tests the measurements with a clock that only the calls advance.

use std::sync::atomic::AtomicU64;
use std::time::SystemTime;

use jraft_spi::env::BoxFuture;
use jraft_test_support::logs::Messages;

use super::*;

const TICK_MICROS: u64 = 4000;

#[derive(Default)]
pub(in crate::node) struct ManualClock {
    micros: AtomicU64,
    precise_reads: AtomicU64,
}

impl Clock for ManualClock {
    fn now(&self) -> MonoTime {
        self.precise_reads.fetch_add(1, Ordering::Relaxed);
        MonoTime::from_nanos(self.micros.load(Ordering::Relaxed) * 1000)
    }

    fn coarse_now(&self) -> MonoTime {
        MonoTime::from_nanos(self.micros.load(Ordering::Relaxed) / TICK_MICROS * TICK_MICROS * 1000)
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

struct Fixture {
    clock: Arc<ManualClock>,
    calls: Arc<Calls>,
    timer: CallTimer,
    messages: Messages,
}

impl Fixture {
    fn new() -> Self {
        let clock = Arc::new(ManualClock::default());
        let messages = Messages::default();
        let calls = Arc::new(Calls::new(Arc::clone(&clock) as _, messages.logger()));
        let timer = CallTimer::default();
        timer.cell().get_or_init(|| Arc::clone(&calls));
        Self { clock, calls, timer, messages }
    }

    fn command(&mut self, name: &'static str, micros: u64) {
        let run = || self.clock.micros.fetch_add(micros, Ordering::Relaxed);
        self.timer.command(CallName::Text(name), run, || Some("x".repeat(1000)));
    }

    fn wait(&self, seconds: u64) {
        self.clock.micros.fetch_add(seconds * 1_000_000, Ordering::Relaxed);
    }

    fn slowest(&self) -> Vec<SlowCall> {
        self.calls.slowest(self.clock.now())
    }
}

#[test]
fn short_calls_are_counted_but_rarely_read_the_precise_clock() {
    let mut fixture = Fixture::new();
    for _ in 0..100_000 {
        fixture.command("Short", 1);
    }
    assert!(fixture.clock.precise_reads.load(Ordering::Relaxed) < 8000);
    let histogram = &fixture.calls.snapshot().commands["Short"];
    assert!((100_000 - 31..=100_000).contains(&histogram.count()), "{histogram:?}");
    assert!((99..=101).contains(&histogram.sum().as_millis()), "{histogram:?}");
}

#[test]
fn slow_call_among_short_ones_is_never_missed_or_misnamed() {
    for short_calls in (0..100).chain(3950..4050) {
        let mut fixture = Fixture::new();
        for _ in 0..short_calls {
            fixture.command("Other", 1);
            fixture.command("Slow", 1);
        }
        fixture.command("Slow", 100_000);
        fixture.command("Other", 1);
        fixture.command("Slow", 1);
        let [call] = &fixture.slowest()[..] else { panic!("{:?}", fixture.slowest()) };
        assert_eq!(call.name, "Slow");
        assert!((100_000..100_000 + TICK_MICROS).contains(&call.duration_us), "{call:?}");
        assert_eq!(call.statement.as_ref().unwrap().chars().count(), 200);
        let commands = fixture.calls.snapshot().commands;
        assert_eq!(commands["Slow"].count(), short_calls + 2);
        assert!(commands["Other"].sum() < Duration::from_millis(5));
    }
}

#[test]
fn further_names_share_a_histogram_but_are_listed_when_slow() {
    let mut fixture = Fixture::new();
    for number in 0..50 {
        fixture.command(format!("Variant{number}").leak(), 1);
    }
    fixture.command("Late", 200_000);
    let metrics = fixture.calls.snapshot();
    assert_eq!(metrics.commands.len(), MAX_NAMES + 1);
    assert_eq!(metrics.commands[OTHER].count(), 51 - 32);
    assert_eq!(metrics.slowest[0].name, "Late");
}

#[test]
fn later_calls_are_listed_once_a_burst_has_expired() {
    let mut fixture = Fixture::new();
    for number in 0..30 {
        fixture.command("Burst", 900_000 + number);
    }
    fixture.wait(300);
    fixture.command("Later", 200_000);
    let durations: Vec<_> = fixture.slowest().iter().map(|call| call.duration_us).collect();
    assert_eq!(durations, (900_020..900_030).rev().collect::<Vec<_>>());

    fixture.wait(301);
    let [call] = &fixture.slowest()[..] else { panic!("{:?}", fixture.slowest()) };
    assert_eq!((call.name.as_str(), call.age_ms), ("Later", 301_000));
    fixture.wait(300);
    assert_eq!(fixture.slowest(), []);
}

#[test]
fn frequent_slow_call_is_logged_rarely_and_hides_no_other() {
    let mut fixture = Fixture::new();
    for _ in 0..1000 {
        fixture.command("Frequent", 100_000);
    }
    let lines = fixture.messages.containing("slow command").len();
    assert!((10..=14).contains(&lines), "{lines}");
    fixture.command("Rare", 100_000);
    assert_eq!(fixture.messages.containing("slow command").len(), lines + 1);
}

#[test]
fn labels_are_short() {
    let label = |name: &'static str| CallName::Type(name).label();
    assert_eq!(label(std::any::type_name::<(String, Option<u8>)>()), "(String, Option<u8>)");
    let function = CallName::of_function(&|| ()).label();
    assert_eq!(function, format!("{}::labels_are_short", module_path!()));
    assert_eq!(label("é".repeat(500).leak()).chars().count(), 100);
}
