//! Runs many groups under a constant load, for `tests/faults/scenarios/busy-repair.sh`.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::{RaftGroupService, Runtime};
use jraft_example::ledger::Table;

use crate::Arguments;
use crate::store::{Handle, Values, write};

/// The number of rows in each group.
const ROWS: u64 = 256;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

struct Group<S: Table> {
    service: RaftGroupService<Handle<S>>,
    acknowledged: AtomicU64,
}

/// Runs `count` groups until the process is killed.
pub(crate) async fn run<S: Table>(
    args: &Arguments,
    count: u32,
    runtime: &Runtime,
) -> Result<(), Box<dyn Error>> {
    let mut groups = Vec::new();
    for number in 0..count {
        let builder = args.builder(&format!("store-{number}"), runtime)?;
        let service = builder.start_stored(Values::<S>::default()).await?;
        groups.push(Group { service, acknowledged: AtomicU64::new(0) });
    }
    tokio::select! {
        biased;
        _ = join_all(groups.iter().map(|group| write_while_leader(group, runtime))) => Ok(()),
        result = report_status(&args.dir, &groups, runtime) => result,
    }
}

async fn write_while_leader<S: Table>(group: &Group<S>, runtime: &Runtime) {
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
/// log, and the number of acknowledged writes.
async fn report_status<S: Table>(
    dir: &Path,
    groups: &[Group<S>],
    runtime: &Runtime,
) -> Result<(), Box<dyn Error>> {
    loop {
        let mut text = String::new();
        for Group { service, acknowledged } in groups {
            let node = service.node();
            let (first, last) = (node.metrics().log.first, node.status().last_log.index);
            writeln!(text, "{first} {last} {}", acknowledged.load(Relaxed))?;
        }
        fs_err::write(dir.join("status.new"), text)?;
        fs_err::rename(dir.join("status.new"), dir.join("status"))?;
        runtime.env().sleep(STATUS_INTERVAL).await;
    }
}
