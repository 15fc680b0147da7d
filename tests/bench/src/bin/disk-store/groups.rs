//! Runs many groups under a constant load, for `tests/faults/scenarios/busy-repair.sh`.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::task::RawHandle;
use jraft_core::{RaftGroupService, Runtime};
use redb::Database;

use crate::store::{Calls, Store};
use crate::{Arguments, write};

/// The number of rows in each group.
const ROWS: u64 = 256;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

struct Group {
    service: RaftGroupService<RawHandle>,
    calls: Arc<Calls>,
    acknowledged: AtomicU64,
}

/// Runs `count` groups until the process is killed, each with its own database.
pub(crate) async fn run(
    args: &Arguments,
    count: u32,
    runtime: &Runtime,
) -> Result<(), Box<dyn Error>> {
    let mut groups = Vec::new();
    for number in 0..count {
        let path = args.dir.join(format!("redb-{number}"));
        let database = Database::builder().set_cache_size(1 << 20).create(path)?;
        let calls = Arc::new(Calls::default());
        let store = Store::new(Arc::new(database), Arc::clone(&calls));
        let builder = args.builder(&format!("store-{number}"), runtime)?;
        let service = builder.start_forwarding(store).await?;
        groups.push(Group { service, calls, acknowledged: AtomicU64::new(0) });
    }
    tokio::select! {
        biased;
        _ = join_all(groups.iter().map(|group| write_while_leader(group, runtime))) => Ok(()),
        result = report_status(&args.dir, &groups, runtime) => result,
    }
}

async fn write_while_leader(group: &Group, runtime: &Runtime) {
    let store = group.service.handle();
    loop {
        let next_write = runtime.env().sleep(WRITE_INTERVAL);
        let key = store.node().status().last_log.index.0 % ROWS;
        if store.node().is_leader() && write(store, key, /* with_id */ false).await.is_ok() {
            group.acknowledged.fetch_add(1, Relaxed);
        }
        next_write.await;
    }
}

/// Keeps the file `status` current. It has one line for each group: the first and last index of the
/// log, and the numbers of acknowledged writes, full snapshots saved, and snapshots loaded.
async fn report_status(
    dir: &Path,
    groups: &[Group],
    runtime: &Runtime,
) -> Result<(), Box<dyn Error>> {
    loop {
        let mut text = String::new();
        for Group { service, calls, acknowledged } in groups {
            let node = service.node();
            let (first, last) = (node.metrics().log.first, node.status().last_log.index);
            let [writes, saves, loads] =
                [acknowledged, &calls.saves, &calls.loads].map(|count| count.load(Relaxed));
            writeln!(text, "{first} {last} {writes} {saves} {loads}")?;
        }
        fs_err::write(dir.join("status.new"), text)?;
        fs_err::rename(dir.join("status.new"), dir.join("status"))?;
        runtime.env().sleep(STATUS_INTERVAL).await;
    }
}
