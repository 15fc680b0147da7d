//! Checks that the operations on a whole state take no more than ten times the time and memory if
//! that state is ten times as large.

use std::time::{Duration, Instant};

use futures_util::future::{try_join, try_join_all};
use jraft_cluster::BoxError;

use crate::Args;
use crate::calls::{Command, Inputs, Query, Record};
use crate::deployment::Group;
use crate::measure::micros;
use crate::states::State;
use crate::table::Row;

const FACTOR: u64 = 10;
/// Watches pause after each 5 ms of checks. Fewer would need no pause with the small state.
const RECORDS_PER_WATCH: u64 = 5;
const OPERATIONS: [&str; 8] =
    ["status", "watches", "snapshot", "hash-check", "backup", "restart", "repair", "memory"];

/// Prints the selected rows.
pub(crate) async fn run<S: State>(args: &Args, state: &str) -> Result<(), BoxError> {
    let label = |operation: &str| format!("{state} {operation} growth");
    let is_selected = |operation: &&str| args.selects(&label(operation));
    let operations: Vec<_> = OPERATIONS.into_iter().filter(is_selected).collect();
    if operations.is_empty() {
        return Ok(());
    }
    let small = measure::<S>(&operations, args.inputs(args.records)).await?;
    let large = measure::<S>(&operations, args.inputs(args.records * FACTOR)).await?;
    for ((operation, small), large) in operations.into_iter().zip(small).zip(large) {
        let mut row = Row { label: label(operation), ..Row::default() };
        row.set_costs(large, "10 x small", small * FACTOR as f64);
        row.print_json()?;
    }
    Ok(())
}

/// Returns the microseconds that each operation takes, or for `memory`, the peak in KiB.
async fn measure<S: State>(operations: &[&str], mut inputs: Inputs) -> Result<Vec<f64>, BoxError> {
    let mut group = Group::<S>::start(/* has_secret */ false, &mut inputs).await?;
    let admin = group.site.admin()?;
    let backup = group.site.dir.path().join("backup").display().to_string();
    let mut costs = Vec::new();
    for &operation in operations {
        let started_at = Instant::now();
        match operation {
            "status" => admin.run(&["status"]).await?,
            "watches" => wake_watches(&group, &mut inputs).await?,
            "snapshot" => {
                for member in &group.members {
                    member.node().snapshot().await?;
                }
            }
            "hash-check" => admin.run(&["check-hash"]).await?,
            "backup" => admin.run(&["backup", &backup]).await?,
            "restart" => restart_follower(&mut group, /* loses_data */ false).await?,
            "repair" => restart_follower(&mut group, /* loses_data */ true).await?,
            _ => {
                costs.push(peak_memory_kib()?);
                continue;
            }
        }
        costs.push(micros(started_at.elapsed()));
    }
    group.stop().await?;
    Ok(costs)
}

/// Starts watches for a record that does not exist, and then writes it.
async fn wake_watches<S: State>(group: &Group<S>, inputs: &mut Inputs) -> Result<(), BoxError> {
    let app = group.members[0].handle();
    let id = inputs.records;
    let count = inputs.records / RECORDS_PER_WATCH;
    let (on_check, mut first_checks) = tokio::sync::mpsc::channel::<()>(1);
    let watch = |_| {
        let mut on_check = Some(on_check.clone());
        app.wait_for(move |view| {
            drop(on_check.take());
            S::answer(view, Query::Get(id)).ok()?.pop()
        })
    };
    let watches = try_join_all((0..count).map(watch));
    drop(on_check);
    let write = async {
        first_checks.recv().await;
        let record = Record::random(id, &mut inputs.rng);
        Ok::<_, BoxError>(app.propose(Command::Put(vec![record])).await?)
    };
    try_join(async { Ok(watches.await?) }, write).await.map(drop)
}

/// Returns once the follower serves a linearizable read again.
async fn restart_follower<S: State>(
    group: &mut Group<S>,
    loses_data: bool,
) -> Result<(), BoxError> {
    const TIMEOUT: Duration = Duration::from_secs(600);
    let number = group.find(/* is_leader */ false)?;
    group.members.remove(number).shutdown().await?;
    if loses_data {
        fs_err::remove_dir_all(group.site.data_dir(number))?;
    }
    let member = group.site.start_member::<S>(number).await?;
    let started_at = Instant::now();
    while let Err(error) = member.handle().read(|_| ()).await {
        if started_at.elapsed() > TIMEOUT {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    group.members.insert(number, member);
    Ok(())
}

fn peak_memory_kib() -> Result<f64, BoxError> {
    let status = fs_err::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    Ok(peak.ok_or("the system reports no peak memory")?.trim_end_matches("kB").trim().parse()?)
}
