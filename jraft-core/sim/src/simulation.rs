//! `Sim`: the state machine of an application in simulated groups.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use jraft_core::env::BoxFuture;
use jraft_core::{App, AppHandle, ForwardingStateMachine};

use crate::failure::{Failure, test_name};
use crate::guests::{Clients, Rule, program_of_app, program_of_machine};
use crate::settings::{self, Plan};
use crate::sim::app::checker::AppSpec;
use crate::sim::app::stats::AppStats;
use crate::sim::plan;
use crate::sim::plan::app::{app_plan, session_plan};
use crate::sim::plan::shrink::{Violation, shrink};
use crate::sim::rng::SimRng;
use crate::sim::run::{Report, run_app};

/// Runs the state machine `S` in simulated groups, and panics if a rule breaks. The [first page](crate) tells more.
#[must_use = "nothing happens before `run`"]
pub struct Sim<S> {
    build: Box<dyn FnOnce(Vec<Rule<S>>) -> AppSpec>,
    rules: Vec<Rule<S>>,
    seeds: Range<u64>,
    options: Vec<(String, String)>,
    plan: Option<Plan>,
}

impl<S> fmt::Debug for Sim<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sim of seeds {:?}", self.seeds)
    }
}

/// The seeds of a test, unless it or its environment says others.
const SEEDS: Range<u64> = 1..21;
/// So many groups run at the same time, at most.
const MOST_TOGETHER: usize = 8;
/// A failure is made small in so many runs.
const RUNS: usize = 100;

impl<A: App> Sim<A> {
    /// Simulates groups of an [`App`]. `fresh` makes its first state, and `cmd` draws the commands that clients send. [`Sim::client`] runs code of yours
    /// instead.
    pub fn new(
        fresh: impl Fn() -> A + Send + Sync + 'static,
        cmd: impl Fn(&mut SimRng) -> A::Cmd + Send + Sync + 'static,
    ) -> Self {
        Self::of(|rules| program_of_app(fresh, Clients::Draw(Box::new(cmd)), rules))
    }

    /// Simulates groups of an [`App`] whose clients run code of yours, with an [`AppHandle`] as in a product: what a service does for a request, and how
    /// it repeats what failed. `fresh` makes the first state, and `run` is what a client does.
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
    ///     type Cmd = (u64, u64);      // an account, and a sum
    ///     type Out = u64;             // what is in the account then
    ///
    ///     fn apply(&mut self, (account, sum): (u64, u64)) -> u64 {
    ///         let total = self.0.entry(account).or_default();
    ///         *total += sum;
    ///         *total
    ///     }
    /// }
    ///
    /// /// A part of the service. Without the id, some payments would count twice, and the test would fail.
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
    /// fn payments_count_once() {
    ///     Sim::client(Bank::default, |bank, mut rng| async move {
    ///         let account = rng.below(u64::MAX);     // nobody else has it
    ///         let first = rng.within(1, 100);
    ///         assert_eq!(pay(&bank, account, first).await, first);
    ///         assert_eq!(pay(&bank, account, 7).await, first + 7);
    ///     })
    /// #   .seeds(1..2)
    ///     .run();
    /// }
    /// # payments_count_once();
    /// ```
    ///
    /// Each member has a client. When `run` has ended, the client pauses, and begins again with other rng. If `run` panics, the test fails as it does for a
    /// broken rule. At the end of a group, clients are dropped wherever they are; `--show-output` tells how many came to their end.
    ///
    /// **A member that dies takes its client along**, in the middle of what it does, as in a product. It begins again when the member is up. So what one
    /// call of `run` has left half done, others will find. A member that lives answers with the errors that `AppHandle` names. Many groups have an
    /// `rpc_default_timeout` of 100 ms, so that clients are often told *unknown*. Set it with [`option`](Self::option) if your code needs more.
    ///
    /// | what the client calls | what is checked for it |
    /// | --------------------- | ---------------------- |
    /// | `propose`, `propose_once` | Each command counts once, with all its repetitions, and never if all attempts were refused. All attempts get the answer that the commands in their order give. A client is told *unknown* only for one of the reasons that `AppHandle::propose` names. |
    /// | `read` | It sees all commands whose answers any client had before. |
    /// | `read_local`, `read_after`, `wait_for`, `while_leading` | Nothing. Compare in `run` what you rely on. |
    ///
    /// **The same seed must be the same run.** So take chance from the rng, and ids from the handle. A client that asks the operating system for time or chance fails
    /// the test; `tokio::time` goes as the simulated clock of the member does. `tokio::select!` needs `biased`. Several groups run at once, so clients must
    /// share nothing but the state of their group. There are no sockets. Tasks of `tokio::spawn` run as long as `run` does, and nobody notices what they ask
    /// the operating system for.
    pub fn client<F: Future<Output = ()> + Send + 'static>(
        fresh: impl Fn() -> A + Send + Sync + 'static,
        run: impl Fn(AppHandle<A>, SimRng) -> F + Send + Sync + 'static,
    ) -> Self {
        let run =
            Arc::new(move |handle, rng| -> BoxFuture<'static, ()> { Box::pin(run(handle, rng)) });
        Self::of(|rules| program_of_app(fresh, Clients::Run(run), rules))
    }
}

impl<M: ForwardingStateMachine> Sim<M> {
    /// Simulates groups of a [`StateMachine`], as [`start_forwarding`](jraft_core::RaftGroupBuilder::start_forwarding) starts them.
    ///
    /// Its state is compared by the files of its snapshots, and a snapshot is taken after each command. So the same state must have the same files.
    pub fn machine(
        fresh: impl Fn() -> M + Send + Sync + 'static,
        command: impl Fn(&mut SimRng) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        Self::of(|rules| program_of_machine(fresh, command, rules))
    }
}

impl<S> Sim<S> {
    fn of(build: impl FnOnce(Vec<Rule<S>>) -> AppSpec + 'static) -> Self {
        Self {
            build: Box::new(build),
            rules: Vec::new(),
            seeds: SEEDS,
            options: Vec::new(),
            plan: None,
        }
    }

    /// This must hold on each member, after each command.
    pub fn always(
        mut self,
        name: &'static str,
        holds: impl Fn(&S) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.rules.push((name, Box::new(holds)));
        self
    }

    /// Runs these seeds, each of which is another group with other faults. Without it, 20 seeds run.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Sets an option of all members, by its name in option files, such as `raft.apply_batch`. A [plan](Self::plan) has its own.
    pub fn option(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.options.push((name.to_owned(), value.to_string()));
        self
    }

    /// Runs this plan and no seeds: a failure of the past must not come back.
    pub fn plan(mut self, plan: Plan) -> Self {
        self.plan = Some(plan);
        self
    }

    /// Runs all of it.
    ///
    /// # Panics
    /// A rule breaks. Then the message has the rule, the plan, and the place of a page that shows what happened.
    #[track_caller]
    pub fn run(self) {
        let name = test_name();
        let program = Arc::new((self.build)(self.rules));
        // Plans of the past run as they are, whatever the environment says.
        let plan = self.plan.or_else(settings::plan).map(|Plan(plan)| plan);
        // They are small already.
        let (seeds, most_runs) = match plan {
            Some(_) => (0..0, 0),
            None => (settings::seeds().unwrap_or(self.seeds), RUNS),
        };
        let new_plan = |seed| {
            let has_sessions = program.command.is_none();
            let mut plan = if has_sessions { session_plan(seed) } else { app_plan(seed) };
            plan.options.extend(self.options.iter().cloned());
            plan
        };
        let mut plans = plan.into_iter().chain(seeds.map(new_plan));
        let together = thread::available_parallelism().map_or(1, usize::from).min(MOST_TOGETHER);
        let mut stats = AppStats::default();
        loop {
            let some: Vec<plan::Plan> = plans.by_ref().take(together).collect();
            if some.is_empty() {
                return tell(&stats);
            }
            let reports = run(&program, &some, false);
            reports.iter().for_each(|report| stats.add(&report.stats));
            let broken =
                some.iter().zip(reports).find_map(|(plan, report)| Some((plan, broken(report)?)));
            if let Some((plan, broken)) = broken {
                panic!("{}", explain(&program, plan, broken, most_runs).keep(&name));
            }
        }
    }
}

/// `cargo test -- --show-output` shows it.
#[expect(clippy::print_stdout, reason = "tests tell it there")]
fn tell(stats: &AppStats) {
    println!("{stats}");
}

/// Runs plans at the same time. Each has a thread of its own: only there the order of a `HashMap` follows from the seed.
fn run(program: &Arc<AppSpec>, plans: &[plan::Plan], with_timeline: bool) -> Vec<Report> {
    let run = |plan: &plan::Plan| {
        jraft_tripwire::seed_hash_maps(plan.seed);
        run_app(plan, with_timeline, program)
    };
    thread::scope(|scope| {
        let runs: Vec<_> = plans.iter().map(|plan| scope.spawn(move || run(plan))).collect();
        let ended = runs.into_iter().map(|run| match run.join() {
            Ok(Ok(report)) => report,
            Ok(Err(why)) => panic!("the plan cannot run: {why}"),
            Err(panic) => std::panic::resume_unwind(panic),
        });
        ended.collect()
    })
}

fn broken(report: Report) -> Option<Violation> {
    report.violation.map(|text| Violation { text, at: report.time })
}

/// Makes the plan small, with so many runs at most, and runs it once more to see what happens.
fn explain(
    program: &Arc<AppSpec>,
    plan: &plan::Plan,
    first: Violation,
    most_runs: usize,
) -> Failure {
    let run_one = |plan: &plan::Plan, with_timeline| {
        run(program, std::slice::from_ref(plan), with_timeline).remove(0)
    };
    let mut run_small = |plan: &plan::Plan| broken(run_one(plan, false));
    let small = shrink(plan, most_runs, &mut run_small, &mut |_| {});
    let (plan, broken) = match small {
        Ok(small) => (small.plan, small.violation),
        Err(_) => (plan.clone(), first),
    };
    let timeline = run_one(&plan, true).timeline;
    Failure { plan, broken: broken.text, timeline }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an application may do that"
)]
mod tests {
    use std::collections::HashMap;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use serde::{Deserialize, Serialize};
    use tokio::time::sleep;

    use super::*;

    /// Answers with any of its keys.
    #[derive(Default, Serialize, Deserialize)]
    struct Keys(HashMap<u64, u64>);

    impl App for Keys {
        type Cmd = u64;
        type Out = Option<u64>;

        fn apply(&mut self, key: u64) -> Option<u64> {
            self.0.insert(key, key);
            self.0.keys().next().copied()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl App for Sum {
        type Cmd = u64;
        type Out = u64;

        fn apply(&mut self, add: u64) -> u64 {
            self.0 = self.0.wrapping_add(add);
            self.0
        }
    }

    /// Runs a plan twice, with clients that add such numbers. Returns the digests.
    fn run_twice(draw: fn(&mut SimRng) -> u64) -> (u64, u64) {
        let client = move |sum: AppHandle<Sum>, mut rng: SimRng| -> BoxFuture<'static, ()> {
            Box::pin(async move {
                drop(sum.propose(draw(&mut rng)).await);
                sleep(Duration::from_millis(rng.below(20))).await;
                drop(sum.read(|sum| sum.0).await);
            })
        };
        let program = program_of_app(Sum::default, Clients::Run(Arc::new(client)), Vec::new());
        let plan = session_plan(5);
        let reports = run(&Arc::new(program), &[plan.clone(), plan], false);
        let [first, second] = &reports[..] else { panic!("there are two reports") };
        assert_eq!((&first.violation, &second.violation), (&None, &None));
        assert!(first.stats.sessions > Some(10), "{}", first.stats);
        (first.digest, second.digest)
    }

    #[test]
    fn clients_say_and_hear_the_same_under_the_same_seed() {
        let (first, second) = run_twice(|rng| rng.below(99));
        assert_eq!(first, second);
        // A client that shares something with other runs is noticed.
        static SHARED: AtomicU64 = AtomicU64::new(0);
        let (first, second) = run_twice(|_| SHARED.fetch_add(1, Ordering::Relaxed) % 100);
        assert_ne!(first, second);
    }

    #[test]
    fn a_failure_that_depends_on_a_hash_map_is_the_same_each_time() {
        let program = Arc::new(program_of_app(
            Keys::default,
            Clients::Draw(Box::new(|rng| rng.below(99))),
            Vec::new(),
        ));
        let plan = app_plan(3);
        let reports = run(&program, &[plan.clone(), plan], false);
        let [first, second] = &reports[..] else { panic!("there are two reports") };
        assert!(
            first.violation.as_ref().is_some_and(|broken| broken.starts_with("reply divergence: "))
        );
        assert_eq!((&first.violation, first.digest), (&second.violation, second.digest));
    }
}
