//! The machines and the load of `tests/faults/transfers.py`.
#![allow(clippy::print_stdout, reason = "a script reads the results")]
#![allow(clippy::disallowed_methods, reason = "the load runs in real time")]

mod app;
mod group;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use futures_util::future::join_all;
use jraft_cluster::cli::MachineArgs;
use jraft_cluster::placement::slot_of;
use jraft_cluster::{BoxError, ClusterClient};
use jraft_core::client::GroupClient;
use jraft_db::rows::Rows;
use jraft_db::sqlite::Sqlite;
use serde::Serialize;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval, sleep};

use self::app::{Command, Totals, Values, ValuesApi, first_key};

const VALUE_BYTES: usize = 900;
const CALLERS: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(120);

/// A table of values of 900 bytes
#[derive(Parser)]
struct Cli {
    /// Use a single group instead of a sharded cluster
    #[arg(long)]
    single_group: bool,
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run a machine on the rows store
    Rows(Box<MachineArgs>),
    /// Run a machine on SQLite
    Sqlite(Box<MachineArgs>),
    /// Insert rows, and then overwrite random ones until standard input ends. Prints statistics
    /// when the rows exist and for each line of input, and at the end the expected totals
    Load { seeds: String, rows: u64, writes_per_sec: u32 },
    /// Print the number of rows and the sum of their numbers
    Totals { seeds: String },
}

#[derive(Default, Serialize)]
struct Statistics {
    writes: u64,
    errors: u64,
    last_error: String,
    longest_ms: u64,
}

enum Client {
    Cluster(ClusterClient<ValuesApi>),
    Group(GroupClient<ValuesApi>),
}

struct Load {
    client: Client,
    statistics: RefCell<Statistics>,
    /// When each pending write started, by row.
    pending: RefCell<BTreeMap<u64, Instant>>,
    is_stopping: Cell<bool>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let Cli { single_group, task } = Cli::parse();
    match task {
        Task::Rows(args) if single_group => group::run_member::<Rows>(&args).await?,
        Task::Sqlite(args) if single_group => group::run_member::<Sqlite>(&args).await?,
        Task::Rows(args) => args.run::<Values<Rows>>("values").await?,
        Task::Sqlite(args) => args.run::<Values<Sqlite>>("values").await?,
        Task::Load { seeds, rows, writes_per_sec } => {
            let client = Client::connect(&seeds, single_group).await?;
            let load = Load {
                client,
                statistics: RefCell::default(),
                pending: RefCell::default(),
                is_stopping: Cell::new(false),
            };
            println!("{}", json!(load.run(rows, writes_per_sec).await));
        }
        Task::Totals { seeds } => {
            let client = Client::connect(&seeds, single_group).await?;
            println!("{}", json!(client.totals().await?));
        }
    }
    Ok(())
}

impl Client {
    async fn connect(seeds: &str, single_group: bool) -> Result<Self, BoxError> {
        if single_group {
            return Ok(Self::Group(group::connect(seeds, TIMEOUT)?));
        }
        Ok(Self::Cluster(ClusterClient::connect(seeds).await?.with_timeout(TIMEOUT)))
    }

    async fn propose(&self, row: u64, command: Command) -> Result<usize, jraft_core::Error> {
        match self {
            Self::Cluster(cluster) => cluster.shard_for(row.to_be_bytes()).propose(command).await,
            Self::Group(group) => group.propose(command).await,
        }
    }

    async fn totals(&self) -> Result<Totals, BoxError> {
        let cluster = match self {
            Self::Cluster(cluster) => cluster,
            Self::Group(group) => return Ok(group.query(()).await?),
        };
        let mut totals = Totals::default();
        for shard in cluster.shards() {
            let Totals { rows, sum } = shard.query(()).await?;
            totals.rows += rows;
            totals.sum += sum;
        }
        Ok(totals)
    }
}

fn key_of(row: u64) -> u64 {
    first_key(slot_of(row.to_be_bytes())) + row
}

impl Load {
    async fn run(&self, rows: u64, writes_per_sec: u32) -> Totals {
        // Insertions in the order of the keys are much faster.
        let mut sorted: Vec<u64> = (0..rows).collect();
        sorted.sort_by_cached_key(|row| key_of(*row));
        let remaining = RefCell::new(sorted.iter());
        let next_row = || remaining.borrow_mut().next();
        let insert = |_| async {
            while let Some(row) = next_row() {
                self.write(*row, 0).await;
            }
        };
        join_all((0..CALLERS).map(insert)).await;

        // Each row has one caller, which therefore knows its number.
        let period = Duration::from_secs(CALLERS as u64) / writes_per_sec;
        let callers = sorted.chunks(sorted.len().div_ceil(CALLERS));
        let callers = join_all(callers.map(|rows| self.overwrite(rows, period)));
        let (sums, ()) = tokio::join!(biased; callers, self.report_on_request());
        Totals { rows, sum: sums.into_iter().sum() }
    }

    /// Increments the numbers of random `rows`, and returns their sum.
    async fn overwrite(&self, rows: &[u64], period: Duration) -> u64 {
        sleep(period.min(Duration::from_secs(1)).mul_f64(fastrand::f64())).await;
        let mut numbers = vec![0; rows.len()];
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !self.is_stopping.get() {
            ticks.tick().await;
            let position = fastrand::usize(..rows.len());
            numbers[position] += 1;
            self.write(rows[position], numbers[position]).await;
        }
        numbers.into_iter().sum()
    }

    /// Repeats a write until it is acknowledged.
    async fn write(&self, row: u64, number: u64) {
        let mut value = number.to_be_bytes().to_vec();
        value.resize(VALUE_BYTES, row as u8);
        let command = Command::Put(key_of(row), value.into());
        let started_at = Instant::now();
        self.pending.borrow_mut().insert(row, started_at);
        while let Err(error) = self.client.propose(row, command.clone()).await {
            self.statistics.borrow_mut().errors += 1;
            self.statistics.borrow_mut().last_error = error.to_string();
            sleep(Duration::from_millis(200)).await;
        }
        self.pending.borrow_mut().remove(&row);
        let mut statistics = self.statistics.borrow_mut();
        statistics.writes += 1;
        statistics.longest_ms = statistics.longest_ms.max(started_at.elapsed().as_millis() as u64);
    }

    async fn report_on_request(&self) {
        while !self.is_stopping.get() {
            // A write counts for the period in which it has started.
            let now = Instant::now();
            while self.pending.borrow().values().any(|started_at| *started_at < now) {
                sleep(Duration::from_millis(10)).await;
            }
            println!("{}", json!(self.statistics.take()));
            let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await;
            self.is_stopping.set(!matches!(line, Ok(Some(Ok(_)))));
        }
    }
}
