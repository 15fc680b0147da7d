//! The standard `process_*` metrics of Prometheus clients, read from `/proc`. Linux only.

use std::fmt::Write;
use std::fs;

/// Appends the process metrics that are available.
pub(super) fn render(text: &mut String) {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Parse only the fields after the command name, because the name, which is in parentheses, may
    // itself contain spaces and parentheses.
    let fields: Vec<u64> = stat
        .rsplit_once(") ")
        .map(|(_, rest)| rest.split(' ').map(|field| field.parse().unwrap_or(0)).collect())
        .unwrap_or_default();
    // Fields are numbered as in proc(5), and `fields` starts at number 3. Number 14 is `utime`, 15
    // is `stime` and 22 is `starttime`.
    let field = |number: usize| fields.get(number - 3).map(|value| *value as f64);

    let cpu = field(14).zip(field(15)).map(|(user, system)| (user + system) / TICKS_PER_SECOND);
    write_sample(text, "process_cpu_seconds_total", "counter", cpu);
    let resident_bytes = resident_kib().map(|kib| kib * 1024.0);
    write_sample(text, "process_resident_memory_bytes", "gauge", resident_bytes);
    let start_time =
        boot_time().zip(field(22)).map(|(boot_time, ticks)| boot_time + ticks / TICKS_PER_SECOND);
    write_sample(text, "process_start_time_seconds", "gauge", start_time);
    let open_fds = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    write_sample(text, "process_open_fds", "gauge", open_fds);
    write_sample(text, "process_max_fds", "gauge", max_open_files());
}

fn write_sample(text: &mut String, name: &str, kind: &str, value: Option<f64>) {
    if let Some(value) = value {
        // Writes to a `String` cannot fail.
        let _ = writeln!(text, "# TYPE {name} {kind}\n{name} {value}");
    }
}

/// `USER_HZ`, the unit of times in `/proc`. It is independent of the kernel's tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

fn boot_time() -> Option<f64> {
    read_number("/proc/stat", "btime")
}

fn max_open_files() -> Option<f64> {
    read_number("/proc/self/limits", "Max open files")
}

/// Returns the resident set size in KiB.
fn resident_kib() -> Option<f64> {
    read_number("/proc/self/status", "VmRSS:")
}

/// Returns the first number after `prefix` on the line of the file that starts with `prefix`.
fn read_number(path: &str, prefix: &str) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    line.split_whitespace().next()?.parse().ok()
}
