//! Writes to the data directory every few seconds, and measures its size.
//!
//! An idle machine writes nothing else, and would not notice that its disk has failed.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use jraft_core::env::MonoTime;
use jraft_core::storage::Disk;
use parking_lot::Mutex;

use crate::error::Error;
use crate::files::DiskPath;
use crate::protocol::{DiskUsage, Health};

const FILE: &str = "disk-check";
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct DiskCheck(Mutex<State>);

#[derive(Default)]
struct State {
    running_since: Option<MonoTime>,
    error: Option<String>,
    usage: Option<DiskUsage>,
}

impl DiskCheck {
    pub(super) async fn run(&self, dir: &DiskPath) -> ! {
        let env = dir.runtime.env();
        loop {
            self.0.lock().running_since = Some(env.clock.now());
            let written = dir.run(|disk, path| write(disk, path).map_err(Error::storage)).await;
            let usage = dir.run(|disk, path| Ok(measure(disk, path))).await.ok().flatten();
            let error = written.err().map(|error| error.to_string());
            *self.0.lock() = State { running_since: None, error, usage };
            env.sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) fn add_to(&self, health: &mut Health, now: MonoTime) {
        let state = self.0.lock();
        health.disk_stall = health.disk_stall.max(now.since(state.running_since.unwrap_or(now)));
        health.disk_error.clone_from(&state.error);
        health.disk_usage = state.usage;
    }
}

fn write(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let file = disk.create(&dir.join(FILE))?;
    file.write_at(0, b"The machine rewrites this file to check its disk.\n")?;
    file.sync_data()
}

fn measure(disk: &dyn Disk, dir: &Path) -> Option<DiskUsage> {
    if !disk.is_real() {
        return None;
    }
    let file_system = rustix::fs::statvfs(dir).ok()?;
    Some(DiskUsage {
        data_bytes: size_of_tree(dir),
        free_bytes: file_system.f_bavail * file_system.f_frsize,
        total_bytes: file_system.f_blocks * file_system.f_frsize,
    })
}

/// Skips the files that are deleted meanwhile. Opens none, because closing a file would release
/// SQLite's locks on it.
fn size_of_tree(dir: &Path) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { size_of_tree(&entry.path()) } else { metadata.len() };
    }
    bytes
}
