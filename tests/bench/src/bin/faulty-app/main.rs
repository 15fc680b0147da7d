//! `faulty-app`: checks on real processes that a mistake in a `StoredApp` fails only one call.

mod app;
mod group;
mod load;
mod server;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use jraft_example::logging::exit_status;
use jraft_example::real_time;
use tokio::process::Command;

use app::{BONUS, Totals, WITH_BROKEN_MIGRATION, WITH_BUG, WITH_FIX, WITH_MIGRATION};
use group::Group;
use load::{Counts, Load};
use server::MemberState;

type Result<T = (), E = Box<dyn Error>> = std::result::Result<T, E>;

/// Check that the errors, panics and broken releases of a StoredApp lose and duplicate nothing
#[derive(Parser)]
#[command(name = "faulty-app", version)]
enum Program {
    /// Roll out five releases to three members under load, with kills and power losses after each
    ///
    /// The releases are one with a bug, its fix, a migration that fails, the rollback to the fix,
    /// and a migration that succeeds. Prints the counts of the outcomes as JSON. Exits with 1
    /// unless the databases are equal, the sums are exact, and each retry gets its first outcome.
    Run(Arguments),
    #[command(hide = true)]
    Server(server::Arguments),
}

#[derive(clap::Args)]
struct Arguments {
    /// A directory without data. Member 1 keeps its data and its log in DIR/data1/node, and so on
    dir: PathBuf,
    /// `rows`, or with the Cargo feature of that name, `sqlite`
    #[arg(long, default_value = "rows")]
    store: String,
    /// Kill at least this many processes
    #[arg(long, default_value_t = 100)]
    kills: usize,
    /// Once for each release, kill all members and run this Bash command. It should discard what
    /// their disks have not fsynced
    #[arg(long, value_name = "COMMAND")]
    power_loss: Option<String>,
}

/// The releases in the order in which they are rolled out.
const RELEASES: [u8; 5] = [WITH_BUG, WITH_FIX, WITH_BROKEN_MIGRATION, WITH_FIX, WITH_MIGRATION];
const TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[tokio::main]
async fn main() -> ExitCode {
    let result = match Program::parse() {
        Program::Run(args) => run(&args).await,
        Program::Server(args) => server::run(&args).await,
    };
    exit_status(result.map(|()| ExitCode::SUCCESS))
}

async fn run(args: &Arguments) -> Result {
    let mut group = Group::start(&args.dir, &args.store).await?;
    let load = Load::new(group.client()?);
    let ((), kills) = tokio::try_join!(load.run(), run_releases(args, &mut group, &load))?;

    let counts = load.counts();
    let expected = Totals { amount: counts.totals.amount + BONUS, ..counts.totals };
    for MemberState { totals, .. } in group.states().await? {
        if totals != expected {
            return Err(format!("expected {expected:?} from the replies, got {totals:?}").into());
        }
    }
    if counts.numbers != expected.count * (expected.count + 1) / 2 {
        return Err(format!("the receipts are not numbered consecutively: {counts:?}").into());
    }
    group.check_hash().await?;
    group.stop().await?;
    writeln!(io::stdout(), "{}", serde_json::json!({ "kills": kills, "counts": counts }))?;
    Ok(())
}

/// Rolls out each release and injects faults, and then stops the load. Returns the number of kills,
/// without those of the power losses.
async fn run_releases(args: &Arguments, group: &mut Group, load: &Load) -> Result<usize> {
    let mut kills = 0;
    for (step, release) in (1..).zip(RELEASES) {
        if release != WITH_BUG {
            for index in 0..group::SIZE {
                group.replace(index, release).await?;
                wait_for_deposits(load).await?;
            }
            load.expect_fix();
        }
        wait_for_effect(release, group, load).await?;

        while kills < args.kills * step / RELEASES.len() {
            let victims = choose_victims(group).await?;
            group.kill(&victims).await?;
            group.restart_killed().await?;
            wait_for_deposits(load).await?;
            kills += victims.len();
        }
        if let Some(command) = &args.power_loss {
            cut_power(group, command).await?;
            wait_for_deposits(load).await?;
        }
        group.check_hash().await?;
        writeln!(io::stderr(), "release {release} passed; {kills} kills; {:?}", load.counts())?;
    }
    load.stop();
    Ok(kills)
}

/// Waits until the clients and the members show what `release` must cause.
async fn wait_for_effect(release: u8, group: &Group, load: &Load) -> Result {
    let before = load.counts();
    retry(&format!("the effect of release {release}"), async || {
        let states = group.states().await?;
        let counts = load.counts();
        let version = if release == WITH_MIGRATION { 2 } else { 1 };
        let reports_migration = states.iter().any(|state| state.reports_migration);
        let has_effect = states.iter().all(|state| state.version == version)
            && reports_migration == (release == WITH_BROKEN_MIGRATION)
            && has_all_outcomes(release, &before, &counts);
        if has_effect { Ok(()) } else { Err(format!("{states:?}, {counts:?}").into()) }
    })
    .await
}

/// Returns whether each outcome that `release` can have has occurred since `before`.
const fn has_all_outcomes(release: u8, before: &Counts, now: &Counts) -> bool {
    let has_round_amount = if release == WITH_BUG {
        now.round_failures > before.round_failures
    } else {
        now.round_successes > before.round_successes
    };
    has_round_amount && now.errors > before.errors && now.panics > before.panics
}

/// Waits for a random number of deposits, so that faults occur at varying points.
async fn wait_for_deposits(load: &Load) -> Result {
    let target = load.counts().totals.count + fastrand::u64(20..300);
    retry("successful deposits", async || {
        let count = load.counts().totals.count;
        if count >= target { Ok(()) } else { Err(format!("{count} of {target}").into()) }
    })
    .await
}

/// Chooses all members, the leader, or any one member.
async fn choose_victims(group: &Group) -> Result<Vec<usize>> {
    let leader = group.states().await?.iter().position(|state| state.is_leader);
    Ok(match (fastrand::u8(..5), leader) {
        (0, _) => (0..group::SIZE).collect(),
        (1 | 2, Some(leader)) => vec![leader],
        _ => vec![fastrand::usize(..group::SIZE)],
    })
}

async fn cut_power(group: &mut Group, command: &str) -> Result {
    group.kill(&Vec::from_iter(0..group::SIZE)).await?;
    let status = Command::new("bash").args(["-c", command]).status().await?;
    if !status.success() {
        return Err(format!("`{command}` failed: {status}").into());
    }
    group.restart_killed().await
}

/// Repeats `attempt` until it succeeds. After a timeout, fails with its last error.
async fn retry<T>(goal: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = real_time::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > TIMEOUT => {
                return Err(format!("timed out waiting for {goal}: {error}").into());
            }
            Err(_) => real_time::sleep(RETRY_INTERVAL).await,
        }
    }
}
