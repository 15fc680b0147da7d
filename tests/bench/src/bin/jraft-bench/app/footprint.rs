//! What many groups cost apart from their calls: the time to elect all leaders, and the CPU time,
//! memory and threads of each member's process.

use std::time::Duration;

/// The results of one round that do not belong to a case.
pub(super) struct Footprint {
    pub(super) library: String,
    /// From the start of the processes until every group has a leader.
    pub(super) start: Duration,
    /// From the SIGKILL until every group has a leader again. `None` without `--kill`.
    pub(super) failover: Option<Duration>,
    pub(super) members: Vec<MemberFootprint>,
}

/// One member's process. All values but `peak_rss_mib` are from the idle period before the load.
pub(super) struct MemberFootprint {
    pub(super) leaders: u32,
    /// In percent of one CPU.
    pub(super) idle_cpu: f64,
    pub(super) rss_mib: f64,
    pub(super) threads: u64,
    /// The maximum over the whole round.
    pub(super) peak_rss_mib: f64,
}

/// The resources that a process has used so far. All zero on a system without `/proc`.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    /// User and system time, with a resolution of 10 ms.
    pub(super) cpu: Duration,
    pub(super) rss_mib: f64,
    pub(super) peak_rss_mib: f64,
    pub(super) threads: u64,
}

impl Usage {
    pub(super) fn of(pid: u32) -> Option<Self> {
        let stat = fs_err::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let ticks: Option<u64> = fields.map(|field| field.parse::<u64>().ok()).sum();
        let status = fs_err::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let number = |key: &str| -> Option<u64> {
            let value = status.lines().find_map(|line| line.strip_prefix(key))?;
            value.split_whitespace().next()?.parse().ok()
        };
        Some(Self {
            cpu: Duration::from_millis(10 * ticks?),
            rss_mib: number("VmRSS:")? as f64 / 1024.0,
            peak_rss_mib: number("VmHWM:")? as f64 / 1024.0,
            threads: number("Threads:")?,
        })
    }
}
