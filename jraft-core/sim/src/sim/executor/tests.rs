//! Unit tests of the executor: pauses, dead processes, and violations inside tasks.

use super::*;

fn executor() -> Arc<Executor> {
    Executor::new(1, 1, Policy::Fair)
}

#[test]
#[cfg(target_os = "linux")]
#[expect(
    clippy::disallowed_methods,
    reason = "the test checks that the executor detects these calls"
)]
fn system_call_in_task_is_violation() {
    // Each case has a word that the violation must contain. The last case makes no system call, and
    // "nothing" stands for the absence of a violation.
    let cases: [(&str, fn()); 3] = [
        ("clock", || _ = std::time::Instant::now()),
        ("environment", || drop(std::env::var("HOME"))),
        ("nothing", || drop(vec![1, 2, 3])),
    ];
    for (name, call) in cases {
        let executor = executor();
        executor.spawn(None, "system call", Box::pin(async move { call() }));
        while executor.step(1_000) != StepOutcome::Idle {}
        let violation = executor.violation().unwrap_or_else(|| "nothing".to_owned());
        assert!(violation.contains(name), "{name}: {violation}");
    }
}

#[test]
fn panic_in_task_is_violation() {
    let executor = executor();
    executor.spawn(None, "faulty", Box::pin(async { panic!("on purpose") }));
    while executor.step(1_000) != StepOutcome::Idle {}
    assert!(executor.violation().is_some_and(|violation| violation.contains("faulty")));
}

#[test]
fn paused_and_dead_processes_do_not_run() {
    let (executor, run_count) = (executor(), Arc::new(AtomicU64::new(0)));
    let pid = executor.start(0);
    let spawn_counter = |executor: &Arc<Executor>| {
        let run_count = Arc::clone(&run_count);
        let task = Box::pin(async move { _ = run_count.fetch_add(1, Ordering::Relaxed) });
        executor.spawn(Some(pid), "counts", task);
    };
    executor.pause(0);
    spawn_counter(&executor);
    while executor.step(1_000) != StepOutcome::Idle {}
    assert_eq!(run_count.load(Ordering::Relaxed), 0);
    executor.resume(0);
    while executor.step(1_000) != StepOutcome::Idle {}
    assert_eq!(run_count.load(Ordering::Relaxed), 1);
    spawn_counter(&executor);
    executor.stop(0);
    assert_eq!(executor.take_dead_tasks().len(), 1, "the pending task must be returned");
    spawn_counter(&executor);
    assert!(executor.take_dead_tasks().is_empty(), "a dead process must not spawn tasks");
    while executor.step(1_000) != StepOutcome::Idle {}
    assert_eq!(run_count.load(Ordering::Relaxed), 1);
}
