//! [`Sim`], the entry point for testing an application's state machine.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use jraft_core::env::BoxFuture;
use jraft_core::store::Store;
use jraft_core::{App, AppHandle, StateMachine, StoredApp, StoredHandle};

use crate::adapters::{Clients, Invariant, app_spec, machine_spec, previous_app_spec};
use crate::app::checker::{AppKind, AppSpec};
use crate::app::stats::AppStats;
use crate::failure::{Failure, test_name};
use crate::plan;
use crate::plan::app::{app_plan, custom_client_plan, on_disk_plan, upgrade_plan};
use crate::plan::shrink::{Violation, shrink};
use crate::rng::SimRng;
use crate::run::{Report, run_app};
use crate::settings::{self, Plan};
use crate::stored::stored_spec;

/// Runs the state machine `S` in simulated groups and panics if an invariant is violated.
///
/// See the [crate documentation](crate) for an example.
#[must_use = "a simulation does nothing until `run` is called"]
pub struct Sim<S> {
    build: Box<dyn FnOnce(Vec<Invariant<S>>) -> AppSpec>,
    invariants: Vec<Invariant<S>>,
    seeds: Range<u64>,
    options: Vec<(String, String)>,
    plan: Option<Plan>,
}

impl<S> fmt::Debug for Sim<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sim of seeds {:?}", self.seeds)
    }
}

/// The default seeds.
const SEEDS: Range<u64> = 1..21;
/// Maximum number of groups simulated in parallel.
const MAX_PARALLEL_RUNS: usize = 8;
/// Maximum number of runs spent minimizing a failing plan.
const MAX_SHRINK_RUNS: usize = 100;

impl<A: App> Sim<A> {
    /// Creates a simulation of an [`App`] whose clients propose generated commands.
    ///
    /// `init` creates the initial state and `generate` generates a command. Use [`Sim::client`] to
    /// run your own client code instead.
    pub fn new(
        init: impl Fn() -> A + Send + Sync + 'static,
        generate: impl Fn(&mut SimRng) -> A::Command + Send + Sync + 'static,
    ) -> Self {
        Self::with_spec_builder(|invariants| {
            app_spec(init, Clients::Generate(Box::new(generate)), invariants)
        })
    }

    /// Creates a simulation of an [`App`] whose clients run your code against an [`AppHandle`].
    ///
    /// Use it to test request handlers and retry logic. `init` creates the initial state and `run`
    /// is the body of a client.
    ///
    /// ```
    /// use std::{collections::BTreeMap, time::Duration};
    ///
    /// use jraft_core::{App, AppHandle};
    /// use jraft_sim::Sim;
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Bank(BTreeMap<u64, u64>);
    ///
    /// impl App for Bank {
    ///     type Command = (u64, u64);      // account and amount
    ///     type Reply = u64;             // the new balance
    ///
    ///     fn apply(&mut self, (account, sum): (u64, u64)) -> u64 {
    ///         let total = self.0.entry(account).or_default();
    ///         *total += sum;
    ///         *total
    ///     }
    /// }
    ///
    /// /// Without the request ID, a retry could apply a payment twice and fail the test.
    /// async fn pay(bank: &AppHandle<Bank>, account: u64, sum: u64) -> u64 {
    ///     let id = bank.new_request_id();
    ///     loop {
    ///         if let Ok(total) = bank.propose_once(id, (account, sum)).await {
    ///             return total;
    ///         }
    ///         tokio::time::sleep(Duration::from_millis(10)).await;
    ///     }
    /// }
    ///
    /// // #[test]
    /// fn payments_are_applied_once() {
    ///     Sim::client(Bank::default, |bank, mut rng| async move {
    ///         let account = rng.below(u64::MAX);     // unique to this client
    ///         let first = rng.within(1, 100);
    ///         assert_eq!(pay(&bank, account, first).await, first);
    ///         assert_eq!(pay(&bank, account, 7).await, first + 7);
    ///     })
    /// #   .seeds(1..2)
    ///     .run();
    /// }
    /// # payments_are_applied_once();
    /// ```
    ///
    /// Each member has one client. When the `run` closure returns, the client pauses and calls it
    /// again with a new random generator. A panic in `run` fails the test like an invariant
    /// violation. When the simulation ends, unfinished calls are dropped;
    /// `cargo test -- --show-output` reports how many calls completed.
    ///
    /// **When a member crashes, its client is dropped mid-call**, as in production. A new client
    /// calls `run` once the member has restarted. Other calls can therefore see the partial work of
    /// the interrupted call. While a member is running, its handle returns the errors documented on
    /// `AppHandle`. Many simulated groups use a `request_timeout_ms` of 100 ms, so *unknown*
    /// outcomes are frequent. Raise that timeout with [`option`](Self::option) if your code needs
    /// more time.
    ///
    /// The simulator checks these calls:
    ///
    /// - `propose` and `propose_once`: a command is applied at most once across retries, and never
    ///   if all attempts were rejected. Every reply, including the reply to a retry, equals the
    ///   result of applying the commands in log order. An outcome is *unknown* only for a reason
    ///   documented on `AppHandle::propose`.
    /// - `read`: it observes every command whose reply any client had already received.
    ///
    /// For `read_local`, `read_after`, `wait_for` and `while_leading`, add your own assertions to
    /// the `run` closure.
    ///
    /// **Clients must be deterministic.** Take randomness from the generator and request IDs from
    /// the handle. A client that reads the system clock or entropy fails the test; `tokio::time`
    /// follows the member's simulated clock. Use `biased` in `tokio::select!`, which otherwise
    /// polls its branches in random order. Groups run in parallel, so clients must share nothing
    /// but their group's state. Sockets are not available. Tasks started with `tokio::spawn` make
    /// progress only while a call of `run` is in progress, and are dropped with their client. If
    /// such a task reads the system clock or entropy, the simulator does not detect it.
    pub fn client<F: Future<Output = ()> + Send + 'static>(
        init: impl Fn() -> A + Send + Sync + 'static,
        run: impl Fn(AppHandle<A>, SimRng) -> F + Send + Sync + 'static,
    ) -> Self {
        let run =
            Arc::new(move |handle, rng| -> BoxFuture<'static, ()> { Box::pin(run(handle, rng)) });
        Self::with_spec_builder(|invariants| app_spec(init, Clients::Run(run), invariants))
    }

    /// Creates a simulation of a rolling upgrade from the application `Old` to `A`.
    ///
    /// All members start with `Old`, and are restarted with `A` one at a time. Many of them save a
    /// snapshot first, and in half of the runs one member is rolled back temporarily. Meanwhile,
    /// members crash and lag as in any other simulation. A client takes its commands from the
    /// generator of the version that its member runs.
    ///
    /// In addition to the usual checks, the test fails if:
    ///
    /// - a member cannot decode a committed command or a snapshot of the other version;
    /// - the state of an old member, when loaded by `A`, differs from that of a new member;
    /// - the reply of a new member, when decoded by `Old`, differs from that of an old member.
    ///
    /// Invariants from [`always`](Self::always) are checked only on members that run `A`.
    ///
    /// ```
    /// use jraft_core::App;
    /// use jraft_sim::{Sim, SimRng};
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct OldCounter(i64);
    ///
    /// impl App for OldCounter {
    ///     type Command = u8;
    ///     type Reply = ();
    ///
    ///     fn apply(&mut self, amount: u8) {
    ///         self.0 += i64::from(amount);
    ///     }
    /// }
    ///
    /// /// Version 2 also accepts negative amounts.
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Counter(i64);
    ///
    /// impl App for Counter {
    ///     type Command = i16;
    ///     type Reply = ();
    ///     const VERSION: u32 = 2;
    ///
    ///     fn required_version(amount: &i16) -> u32 {
    ///         if u8::try_from(*amount).is_ok() { 1 } else { 2 }
    ///     }
    ///
    ///     fn apply(&mut self, amount: i16) {
    ///         self.0 += i64::from(amount);
    ///     }
    /// }
    ///
    /// // #[test]
    /// fn upgrade_is_safe() {
    ///     let old_command = |rng: &mut SimRng| rng.below(10) as u8;
    ///     let new_command = |rng: &mut SimRng| rng.below(10) as i16 - 3;
    ///     Sim::upgrade(OldCounter::default, old_command, Counter::default, new_command)
    /// #       .seeds(1..2)
    ///         .run();
    /// }
    /// # upgrade_is_safe();
    /// ```
    pub fn upgrade<Old: App>(
        old_init: impl Fn() -> Old + Send + Sync + 'static,
        old_generate: impl Fn(&mut SimRng) -> Old::Command + Send + Sync + 'static,
        init: impl Fn() -> A + Send + Sync + 'static,
        generate: impl Fn(&mut SimRng) -> A::Command + Send + Sync + 'static,
    ) -> Self {
        Self::with_spec_builder(|invariants| AppSpec {
            previous: Some(Box::new(previous_app_spec::<Old, A>(old_init, Box::new(old_generate)))),
            ..app_spec(init, Clients::Generate(Box::new(generate)), invariants)
        })
    }
}

impl<V: 'static> Sim<V> {
    /// Creates a simulation of a [`StoredApp`] whose clients propose generated commands.
    ///
    /// Each member runs the real store in a temporary directory, and a power failure loses
    /// transactions that were not synced. Each transaction has at most one command. The database is
    /// exported and compared after each, so keep it small. [`always`](Self::always) receives a
    /// view.
    ///
    /// As in production, only the leader runs the application, and all members replay its writes.
    /// The application may therefore be nondeterministic, and a command may fail or panic without
    /// failing the test. `cargo test -- --show-output` lists the most frequent replies and errors.
    /// The test fails if members have different databases after the same entry, or if the first
    /// migration fails.
    ///
    /// A failure is reproducible only if the application takes no input from the system clock or
    /// from entropy. `evaluation_timeout_ms` does not apply, so an endless query hangs the test.
    ///
    /// ```ignore
    /// Sim::stored(Bank, |rng| (rng.choose(&["ann", "bob"]).to_owned(), rng.below(9) as i32 - 4))
    ///     .always("no debts", |db| !db.prepare(DEBTS).unwrap().exists([]).unwrap())
    ///     .run();
    /// ```
    pub fn stored<A: StoredApp<Store: Store<View = V>>>(
        app: A,
        generate: impl Fn(&mut SimRng) -> A::Command + Send + Sync + 'static,
    ) -> Self {
        Self::with_spec_builder(|invariants| {
            stored_spec(app, Clients::Generate(Box::new(generate)), invariants)
        })
    }

    /// Like [`Sim::client`], for a [`StoredApp`]. A command that fails or panics returns
    /// [`Error::Command`](jraft_core::Error::Command).
    pub fn stored_client<
        A: StoredApp<Store: Store<View = V>>,
        F: Future<Output = ()> + Send + 'static,
    >(
        app: A,
        run: impl Fn(StoredHandle<A>, SimRng) -> F + Send + Sync + 'static,
    ) -> Self {
        let run =
            Arc::new(move |handle, rng| -> BoxFuture<'static, ()> { Box::pin(run(handle, rng)) });
        Self::with_spec_builder(|invariants| stored_spec(app, Clients::Run(run), invariants))
    }

    /// Like [`Sim::upgrade`], for a [`StoredApp`].
    ///
    /// `A` may behave differently from `Old`. If both have the same `VERSION`, this simulates the
    /// rollout of a fix. Otherwise the group migrates once all members run `A`. That migration may
    /// fail, and the group must then keep serving the old version. The members that run `A` check
    /// the invariants with both schemas.
    pub fn stored_upgrade<Old: StoredApp, A: StoredApp<Store: Store<View = V>>>(
        old_app: Old,
        old_generate: impl Fn(&mut SimRng) -> Old::Command + Send + Sync + 'static,
        app: A,
        generate: impl Fn(&mut SimRng) -> A::Command + Send + Sync + 'static,
    ) -> Self {
        let previous = stored_spec(old_app, Clients::Generate(Box::new(old_generate)), Vec::new());
        Self::with_spec_builder(|invariants| AppSpec {
            previous: Some(Box::new(previous)),
            ..stored_spec(app, Clients::Generate(Box::new(generate)), invariants)
        })
    }
}

impl<M: StateMachine> Sim<M> {
    /// Creates a simulation of a [`StateMachine`]. Its replies, if any, must be `Bytes`.
    ///
    /// `init` creates the initial state and `generate` generates a command. States are compared by
    /// taking a snapshot after each command, so equal states must produce identical snapshot files.
    pub fn machine(
        init: impl Fn() -> M + Send + Sync + 'static,
        generate: impl Fn(&mut SimRng) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        Self::with_spec_builder(|invariants| machine_spec(init, generate, invariants))
    }
}

impl<S> Sim<S> {
    fn with_spec_builder(build: impl FnOnce(Vec<Invariant<S>>) -> AppSpec + 'static) -> Self {
        Self {
            build: Box::new(build),
            invariants: Vec::new(),
            seeds: SEEDS,
            options: Vec::new(),
            plan: None,
        }
    }

    /// Adds an invariant that must hold on every member after every command.
    ///
    /// `name` identifies it in the failure message.
    pub fn always(
        mut self,
        name: &'static str,
        predicate: impl Fn(&S) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.invariants.push((name, Box::new(predicate)));
        self
    }

    /// Sets the seeds to run. Each seed generates a different group and faults. Default: `1..21`.
    ///
    /// `JRAFT_SIM_SEEDS` overrides this setting.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets an option on all members. `name` is the key used in option files, such as
    /// `raft.max_entries_size`.
    ///
    /// Has no effect on a [plan](Self::plan), which carries its own options.
    pub fn option(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.options.push((name.to_owned(), value.to_string()));
        self
    }

    /// Runs `plan` instead of generating plans from seeds, typically as a regression test for an
    /// earlier failure.
    pub fn plan(mut self, plan: Plan) -> Self {
        self.plan = Some(plan);
        self
    }

    /// Runs the simulation.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated. The message contains the violation, the plan and the
    /// path of the HTML timeline. Also panics if an option, `JRAFT_SIM_PLAN` or `JRAFT_SIM_SEEDS`
    /// is invalid.
    #[track_caller]
    pub fn run(self) {
        let name = test_name();
        let spec = Arc::new((self.build)(self.invariants));
        // A plan given in code takes precedence over `JRAFT_SIM_PLAN`.
        let plan = self.plan.or_else(settings::plan).map(|Plan(plan)| plan);
        // With a given plan, no seeds run. A given plan is not minimized either, because plans are
        // already minimized when they are saved from a failure.
        let (seeds, max_shrink_runs) = match plan {
            Some(_) => (0..0, 0),
            None => (settings::seeds().unwrap_or(self.seeds), MAX_SHRINK_RUNS),
        };
        let new_plan = |seed| {
            let mut plan = generate_plan(&spec, seed);
            plan.options.extend(self.options.iter().cloned());
            plan
        };
        let mut plans = plan.into_iter().chain(seeds.map(new_plan));

        let parallelism =
            thread::available_parallelism().map_or(1, usize::from).min(MAX_PARALLEL_RUNS);
        let mut stats = AppStats::default();
        loop {
            let batch: Vec<plan::Plan> = plans.by_ref().take(parallelism).collect();
            if batch.is_empty() {
                print_stats(&stats);
                return;
            }
            let reports = run_plans(&spec, &batch, /* with_timeline */ false);
            for report in &reports {
                stats.add(&report.stats);
            }
            let violation = batch
                .iter()
                .zip(reports)
                .find_map(|(plan, report)| Some((plan, extract_violation(report)?)));
            if let Some((plan, violation)) = violation {
                panic!(
                    "{}",
                    minimize_failure(&spec, plan, violation, max_shrink_runs).report(&name)
                );
            }
        }
    }
}

fn generate_plan(spec: &AppSpec, seed: u64) -> plan::Plan {
    let plan = match spec {
        AppSpec { previous: Some(_), .. } => upgrade_plan(seed),
        AppSpec { command_generator: None, .. } => custom_client_plan(seed),
        _ => app_plan(seed),
    };
    match spec.kind {
        AppKind::InMemory => plan,
        AppKind::Stored => on_disk_plan(plan),
    }
}

/// Prints the statistics, which `cargo test -- --show-output` displays.
#[expect(clippy::print_stdout, reason = "the test harness captures stdout")]
fn print_stats(stats: &AppStats) {
    println!("{stats}");
}

/// Runs plans in parallel, each on a new thread. To make the iteration order of `HashMap`
/// reproducible, its hasher is seeded from the plan. This requires a new thread, because the
/// standard library chooses that seed only once per thread.
fn run_plans(spec: &Arc<AppSpec>, plans: &[plan::Plan], with_timeline: bool) -> Vec<Report> {
    let run = |plan: &plan::Plan| {
        jraft_tripwire::seed_hash_maps(plan.seed);
        run_app(plan, with_timeline, spec)
    };
    thread::scope(|scope| {
        let runs: Vec<_> = plans.iter().map(|plan| scope.spawn(move || run(plan))).collect();
        let reports = runs.into_iter().map(|run| match run.join() {
            Ok(Ok(report)) => report,
            Ok(Err(error)) => panic!("cannot run the plan: {error}"),
            Err(panic) => std::panic::resume_unwind(panic),
        });
        reports.collect()
    })
}

fn extract_violation(report: Report) -> Option<Violation> {
    report.violation.map(|text| Violation { text, at: report.time })
}

/// Minimizes the plan in at most `max_shrink_runs` runs, then reruns it to record a timeline.
fn minimize_failure(
    spec: &Arc<AppSpec>,
    plan: &plan::Plan,
    first_violation: Violation,
    max_shrink_runs: usize,
) -> Failure {
    let run_one = |plan: &plan::Plan, with_timeline| {
        run_plans(spec, std::slice::from_ref(plan), with_timeline).remove(0)
    };
    let mut run_candidate =
        |plan: &plan::Plan| extract_violation(run_one(plan, /* with_timeline */ false));
    let shrunk =
        shrink(plan, max_shrink_runs, &mut run_candidate, /* on progress */ &mut |_| {});
    let (plan, violation) = match shrunk {
        Ok(shrunk) => (shrunk.plan, shrunk.violation),
        Err(_) => (plan.clone(), first_violation),
    };
    let timeline = run_one(&plan, /* with_timeline */ true).timeline;
    Failure { plan, violation: violation.text, timeline }
}

#[cfg(test)]
mod upgrade_tests;

#[cfg(test)]
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "these tests model faulty applications"
)]
mod tests {
    use std::collections::HashMap;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use serde::{Deserialize, Serialize};
    use tokio::time::sleep;

    use super::*;

    /// An application that replies with the first key in `HashMap` iteration order.
    #[derive(Default, Serialize, Deserialize)]
    struct KeySet(HashMap<u64, u64>);

    impl App for KeySet {
        type Command = u64;
        type Reply = Option<u64>;

        fn apply(&mut self, key: u64) -> Option<u64> {
            self.0.insert(key, key);
            self.0.keys().next().copied()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl App for Sum {
        type Command = u64;
        type Reply = u64;

        fn apply(&mut self, amount: u64) -> u64 {
            self.0 = self.0.wrapping_add(amount);
            self.0
        }
    }

    /// Runs one plan twice with clients that add generated numbers. Returns the digest of each run,
    /// which is a hash of all its events.
    fn run_twice(generate: fn(&mut SimRng) -> u64) -> (u64, u64) {
        let client = move |sum: AppHandle<Sum>, mut rng: SimRng| -> BoxFuture<'static, ()> {
            Box::pin(async move {
                drop(sum.propose(generate(&mut rng)).await);
                sleep(Duration::from_millis(rng.below(20))).await;
                drop(sum.read(|sum| sum.0).await);
            })
        };
        let spec = app_spec(Sum::default, Clients::Run(Arc::new(client)), Vec::new());
        let plan = custom_client_plan(/* seed */ 5);
        let reports =
            run_plans(&Arc::new(spec), &[plan.clone(), plan], /* with_timeline */ false);
        let [first, second] = &reports[..] else { panic!("expected two reports") };
        assert_eq!((&first.violation, &second.violation), (&None, &None));
        // `sessions` counts the completed calls of `client`.
        assert!(first.stats.sessions >= Some(10), "{}", first.stats);
        (first.digest, second.digest)
    }

    #[test]
    fn clients_are_deterministic_per_seed() {
        let (first, second) = run_twice(|rng| rng.below(99));
        assert_eq!(first, second);
        // State shared between runs changes the digest.
        static SHARED: AtomicU64 = AtomicU64::new(0);
        let (first, second) = run_twice(|_| SHARED.fetch_add(1, Ordering::Relaxed) % 100);
        assert_ne!(first, second);
    }

    #[test]
    fn hash_map_failure_is_reproducible() {
        let spec = Arc::new(app_spec(
            KeySet::default,
            Clients::Generate(Box::new(|rng| rng.below(99))),
            Vec::new(),
        ));
        let plan = app_plan(/* seed */ 3);
        let reports = run_plans(&spec, &[plan.clone(), plan], /* with_timeline */ false);
        let [first, second] = &reports[..] else { panic!("expected two reports") };
        assert!(
            first
                .violation
                .as_ref()
                .is_some_and(|violation| violation.starts_with("reply divergence: "))
        );
        assert_eq!((&first.violation, first.digest), (&second.violation, second.digest));
    }
}
