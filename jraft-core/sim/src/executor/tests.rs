//! Unit tests of the executor: paused and dead processes, and tasks that panic or make a system
//! call. The executor reports such a task as a *violation*, which fails the simulation.

use super::*;

fn executor() -> Arc<Executor> {
    Executor::new(/* seed */ 1, /* nodes */ 1, Policy::Fair)
}

fn run_until_idle(executor: &Arc<Executor>) {
    let time_limit_nanos = 1_000;
    while executor.step(time_limit_nanos) != StepOutcome::Idle {}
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
    for (expected_word, call) in cases {
        let executor = executor();
        executor.spawn(/* pid */ None, "system call", Box::pin(async move { call() }));
        run_until_idle(&executor);
        let violation = executor.violation().unwrap_or_else(|| "nothing".to_owned());
        assert!(violation.contains(expected_word), "{expected_word}: {violation}");
    }
}

#[test]
fn panic_in_task_is_violation() {
    let executor = executor();
    executor.spawn(/* pid */ None, "faulty", Box::pin(async { panic!("on purpose") }));
    run_until_idle(&executor);
    assert!(executor.violation().is_some_and(|violation| violation.contains("faulty")));
}

#[test]
fn paused_and_dead_processes_do_not_run() {
    let (executor, run_count) = (executor(), Arc::new(AtomicU64::new(0)));
    let pid = executor.start(/* node */ 0);
    let spawn_counter = |executor: &Arc<Executor>| {
        let run_count = Arc::clone(&run_count);
        let task = Box::pin(async move { _ = run_count.fetch_add(1, Ordering::Relaxed) });
        executor.spawn(Some(pid), "counts", task);
    };
    executor.pause(pid.node);
    spawn_counter(&executor);
    run_until_idle(&executor);
    assert_eq!(run_count.load(Ordering::Relaxed), 0);
    executor.resume(pid.node);
    run_until_idle(&executor);
    assert_eq!(run_count.load(Ordering::Relaxed), 1);
    spawn_counter(&executor);
    executor.stop(pid.node);
    assert_eq!(
        executor.take_tasks_of_dead_processes().len(),
        1,
        "the pending task must be returned"
    );
    spawn_counter(&executor);
    assert!(
        executor.take_tasks_of_dead_processes().is_empty(),
        "a dead process must not spawn tasks"
    );
    run_until_idle(&executor);
    assert_eq!(run_count.load(Ordering::Relaxed), 1);
}
