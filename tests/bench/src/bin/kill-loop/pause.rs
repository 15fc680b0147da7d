//! Implements `--mode pause`, which suspends a server with SIGSTOP.
//!
//! A suspended server neither responds nor refuses connections, like a machine that hangs. The
//! followers must therefore wait for their election timeout, and the clients for their own timeout.

use std::io;
use std::time::Duration;

use jraft_example::cluster::Harness;
use jraft_example::load::{Workload, WorkloadOptions};
use jraft_example::real_time;
use rustix::process::{Pid, Signal, kill_process};

/// Starts a workload whose clients have the default timeout.
///
/// A client waits for a silent member for 15% of its timeout. The long timeout of
/// [`Harness::start_workload`] would therefore multiply the measured pause.
pub(crate) fn start_workload(
    harness: &Harness,
    workers: u16,
    options: WorkloadOptions,
) -> Workload {
    let clients = harness.cluster.clients(DEFAULT_CLIENT_TIMEOUT);
    Workload::start(&clients, workers, options, &harness.workload_stats)
}

/// A suspended server. Dropping it resumes the server, which can then also be shut down after an
/// error or an interrupt.
pub(crate) struct PausedServer(Pid);

impl Drop for PausedServer {
    fn drop(&mut self) {
        // This fails only if the process has exited.
        let _ = kill_process(self.0, Signal::CONT);
    }
}

/// Suspends server `index`, and waits until every group acknowledges writes without it. Returns the
/// server, and the longest interval without an acknowledged write.
pub(crate) async fn pause(
    harness: &mut Harness,
    index: usize,
) -> io::Result<(PausedServer, Duration)> {
    let process_id = harness.cluster.server(index).process_id();
    let pid = process_id.and_then(|id| Pid::from_raw(id.cast_signed()));
    let pid = pid.ok_or_else(|| io::Error::other("cannot pause a server that is not running"))?;

    // Discard the longest gap between acknowledgements so far, to measure only from now on.
    harness.workload_stats.take_longest_gap();
    kill_process(pid, Signal::STOP)?;
    let server = PausedServer(pid);

    real_time::sleep(SIGNAL_DELAY).await;
    let stopped_at = real_time::now();
    while !harness.workload_stats.has_acked_write_started_after(stopped_at) {
        if stopped_at.elapsed() > FAILOVER_TIMEOUT {
            return Err(io::Error::other("timed out waiting for an acknowledged write"));
        }
        real_time::sleep(POLL_INTERVAL).await;
    }
    Ok((server, harness.workload_stats.take_longest_gap()))
}

const DEFAULT_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which SIGSTOP has stopped all threads. Until then, the server may still
/// acknowledge writes, which do not show that the group has recovered.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
