//! Tests of `Timer` and its driver, the task that runs the jobs that are due.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};

use super::support::TestEnv;
use crate::sync::Mutex;
use crate::timer::Timer;

/// Records the ID and time of each job that runs.
#[derive(Clone)]
struct Runs {
    clock: Arc<dyn Clock>,
    runs: Arc<Mutex<Vec<(usize, MonoTime)>>>,
}

impl Runs {
    fn new(test_env: &TestEnv) -> Self {
        Self { clock: test_env.env.clock.clone(), runs: Arc::default() }
    }

    fn job(&self, id: usize) -> Box<dyn FnOnce() + Send> {
        let this = self.clone();
        Box::new(move || this.runs.lock().push((id, this.clock.now())))
    }

    fn ids(&self) -> Vec<usize> {
        self.runs.lock().iter().map(|run| run.0).collect()
    }
}

/// Schedules one job per delay, and asserts that each runs at most one tick (1 ms) after its
/// deadline.
fn assert_jobs_fire_on_time(start_offset: Duration, delays: impl IntoIterator<Item = Duration>) {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    test_env.advance(start_offset);
    let delays: Vec<Duration> = delays.into_iter().collect();
    let now = test_env.now();
    for (id, delay) in delays.iter().enumerate() {
        timer.schedule(*delay, runs.job(id)).unwrap();
    }
    test_env.advance(*delays.iter().max().unwrap() + Duration::from_millis(1));
    let runs = runs.runs.lock();
    assert_eq!(runs.len(), delays.len());
    for &(id, fired_at) in &*runs {
        let delay = delays[id];
        assert!(fired_at >= now + delay, "{delay:?} fired early");
        assert!(fired_at <= now + delay + Duration::from_millis(1), "{delay:?} fired late");
    }
    assert!(runs.is_sorted_by_key(|run| run.1));
    assert_eq!(timer.pending(), 0);
}

#[test]
fn never_fires_before_deadline() {
    for start_offset in [0, 1, 499_999, 1_000_000, 77_777_777] {
        assert_jobs_fire_on_time(
            Duration::from_nanos(start_offset),
            (0..3_000).map(|n| Duration::from_nanos(n * 1_337)),
        );
    }
}

#[test]
fn fires_within_one_tick() {
    assert_jobs_fire_on_time(
        Duration::from_nanos(123_456),
        (0..3_000).map(|n| Duration::from_micros(n * 333)),
    );
}

#[test]
fn fires_after_several_wheel_rounds() {
    // One round of the timer wheel, in ticks of 1 ms.
    let round = 2_048;
    let ticks = (1..6).flat_map(|n| [n * round - 1, n * round, n * round + 1]);
    let distant_delays = [3_600_000, 86_400_000, 86_400_001];
    assert_jobs_fire_on_time(
        Duration::from_millis(700),
        ticks.chain(distant_delays).map(Duration::from_millis),
    );
}

#[test]
fn cancel_succeeds_only_before_expiry() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    let retained = timer.schedule(Duration::from_millis(10), runs.job(0)).unwrap();
    let cancelled = timer.schedule(Duration::from_millis(10), runs.job(1)).unwrap();
    test_env.advance_ms(9);
    assert!(cancelled.cancel());
    assert!(!cancelled.cancel());
    assert_eq!(timer.pending(), 1);
    test_env.advance_ms(1);
    assert!(!retained.cancel());
    assert_eq!(runs.ids(), [0]);
    // The new jobs reuse the storage slots of the old ones, whose handles must not cancel them.
    timer.schedule(Duration::from_millis(10), runs.job(2)).unwrap();
    timer.schedule(Duration::from_millis(10), runs.job(3)).unwrap();
    assert!(!retained.cancel() && !cancelled.cancel());
    test_env.advance_ms(10);
    assert_eq!(runs.ids(), [0, 2, 3]);
}

#[test]
fn stop_returns_number_of_pending_jobs() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    for id in 1..=5 {
        timer.schedule(Duration::from_millis(id as u64), runs.job(id)).unwrap();
    }
    test_env.advance_ms(2);
    assert_eq!(timer.stop(), 3);
    assert_eq!(timer.stop(), 0);
    assert!(timer.schedule(Duration::ZERO, runs.job(6)).is_none());
    assert_eq!(test_env.live_task_count(), 0, "the driver must exit");
    test_env.advance_ms(100);
    assert_eq!(runs.ids(), [1, 2]);
}

#[test]
fn job_can_stop_timer() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    let dropped_jobs = Arc::new(AtomicUsize::new(0));
    let (timer_handle, count) = (timer.clone(), dropped_jobs.clone());
    let stop_job = Box::new(move || count.store(timer_handle.stop(), Ordering::Relaxed));
    timer.schedule(Duration::from_millis(1), runs.job(1)).unwrap();
    timer.schedule(Duration::from_millis(1), stop_job).unwrap();
    // Although this job is due in the same tick as the one that stops the timer, it must not run.
    timer.schedule(Duration::from_millis(1), runs.job(2)).unwrap();
    timer.schedule(Duration::from_millis(9), runs.job(3)).unwrap();
    test_env.advance_ms(100);
    assert_eq!((runs.ids(), dropped_jobs.load(Ordering::Relaxed)), (vec![1], 2));
}

#[test]
fn accepts_maximum_delay() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    let longest = timer.schedule(Duration::MAX, runs.job(0)).unwrap();
    timer.schedule(Duration::from_nanos(u64::MAX), runs.job(1)).unwrap();
    timer.schedule(Duration::from_millis(1), runs.job(2)).unwrap();
    test_env.advance(Duration::from_secs(500 * 365 * 86_400));
    assert_eq!(runs.ids(), [2]);
    assert!(longest.cancel());
    assert_eq!(timer.stop(), 1);
}

#[test]
fn yields_while_running_many_due_jobs() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let run_count = Arc::new(AtomicUsize::new(0));
    for _ in 0..100_001 {
        let run_count = run_count.clone();
        let job = move || {
            run_count.fetch_add(1, Ordering::Relaxed);
        };
        timer.schedule(Duration::from_millis(3), Box::new(job)).unwrap();
    }
    // Another task on the event loop must get to run between the jobs.
    let (clock, observed_runs) = (test_env.env.clock.clone(), run_count.clone());
    let runs_at_yield = Arc::new(AtomicUsize::new(0));
    let recorded = runs_at_yield.clone();
    let deadline = clock.now() + Duration::from_millis(3);
    test_env.env.spawn_on_loop("other", async move {
        clock.sleep_until(deadline).await;
        while observed_runs.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        recorded.store(observed_runs.load(Ordering::Relaxed), Ordering::Relaxed);
    });
    test_env.advance_ms(2);
    assert_eq!(run_count.load(Ordering::Relaxed), 0);
    test_env.advance_ms(1);
    assert_eq!((run_count.load(Ordering::Relaxed), timer.pending()), (100_001, 0));
    let runs_at_yield = runs_at_yield.load(Ordering::Relaxed);
    assert!(
        (1..100_001).contains(&runs_at_yield),
        "the other task must run between jobs, but ran after {runs_at_yield}"
    );
}

#[test]
fn job_panic_does_not_stop_driver() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    timer.schedule(Duration::from_millis(1), Box::new(|| panic!("injected panic"))).unwrap();
    timer.schedule(Duration::from_millis(1), runs.job(0)).unwrap();
    // A formatted message makes the panic payload a `String` instead of a `&str`.
    timer.schedule(Duration::from_millis(2), Box::new(|| panic!("{}", "formatted"))).unwrap();
    timer.schedule(Duration::from_millis(3), runs.job(1)).unwrap();
    test_env.advance_ms(3);
    // Each of the two panics is logged.
    assert_eq!((runs.ids(), test_env.log_line_count()), (vec![0, 1], 2));
}

#[test]
fn threads_schedule_and_cancel_concurrently() {
    const THREADS: usize = 4;
    const JOBS: usize = 3_000;
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs: Vec<AtomicUsize> = (0..THREADS * JOBS).map(|_| AtomicUsize::new(0)).collect();
    let runs = Arc::new(runs);
    let add_and_cancel = |thread: usize, timer: &Timer| {
        let add = |job: usize| {
            let runs = runs.clone();
            let run = move || {
                runs[job].fetch_add(1, Ordering::SeqCst);
            };
            // Multiplying by a prime scatters the delays over 20 ms.
            let delay = Duration::from_micros(job as u64 * 7_919 % 20_000);
            (job, timer.schedule(delay, Box::new(run)).unwrap())
        };
        let mut cancelled = Vec::new();
        let mut retained = Vec::new();
        for job in thread * JOBS..(thread + 1) * JOBS {
            retained.push(add(job));
            if job % 3 == 0 {
                let (job, timeout) = retained.swap_remove(retained.len() / 2);
                cancelled.push((job, timeout.cancel()));
            }
        }
        cancelled
    };
    let cancelled: Vec<(usize, bool)> = std::thread::scope(|scope| {
        let add_and_cancel = &add_and_cancel;
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| (timer.clone(), thread))
            .map(|(timer, thread)| scope.spawn(move || add_and_cancel(thread, &timer)))
            .collect();
        while !threads.iter().all(|thread| thread.is_finished()) {
            test_env.advance_ms(1);
        }
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    test_env.advance_ms(50);
    let mut expected = vec![1; THREADS * JOBS];
    for (job, was_cancelled) in cancelled {
        expected[job] = usize::from(!was_cancelled);
    }
    let run_count: Vec<usize> = runs.iter().map(|runs| runs.load(Ordering::SeqCst)).collect();
    assert_eq!(run_count, expected);
    assert_eq!(timer.pending(), 0);
}

#[test]
fn only_earlier_deadline_wakes_driver() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    timer.schedule(Duration::from_secs(3_600), runs.job(0)).unwrap();
    test_env.advance_ms(10);
    // `sleep_count` is the number of sleeps that the driver has started so far.
    assert_eq!(test_env.sleep_count(), 1);
    timer.schedule(Duration::from_secs(7_200), runs.job(1)).unwrap();
    test_env.advance_ms(10);
    assert_eq!(test_env.sleep_count(), 1);
    timer.schedule(Duration::from_millis(5), runs.job(2)).unwrap();
    test_env.advance_ms(5);
    assert_eq!((runs.ids(), test_env.sleep_count()), (vec![2], 3));
    test_env.advance(Duration::from_secs(7_200));
    assert_eq!(
        (runs.ids(), test_env.sleep_count()),
        (vec![2, 0, 1], 4),
        "the driver must sleep only once more, between the two remaining jobs"
    );
}

#[test]
fn self_rescheduling_job_does_not_starve_loop() {
    fn reschedule(timer: Timer, run_count: Arc<AtomicUsize>) {
        run_count.fetch_add(1, Ordering::Relaxed);
        let next = timer.clone();
        timer.schedule(Duration::ZERO, Box::new(move || reschedule(next, run_count))).unwrap();
    }
    let test_env = TestEnv::new();
    let run_count = Arc::new(AtomicUsize::new(0));
    reschedule(test_env.timer(), run_count.clone());
    test_env.advance_ms(10);
    assert_eq!(run_count.load(Ordering::Relaxed), 11);
}

#[test]
fn dropping_last_handle_stops_timer() {
    let test_env = TestEnv::new();
    let timer = test_env.timer();
    let runs = Runs::new(&test_env);
    let timeout = timer.clone().schedule(Duration::from_millis(5), runs.job(0)).unwrap();
    assert_eq!(test_env.live_task_count(), 1);
    drop(timer);
    assert_eq!((test_env.live_task_count(), timeout.cancel()), (0, false));
    test_env.advance_ms(10);
    assert!(runs.ids().is_empty());
}
