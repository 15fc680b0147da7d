//! What differs between operating systems: clocks and signals. Files are in `jraft-storage`, and
//! sockets in `jraft-rpc`.

use std::time::Duration;

#[cfg(unix)]
use rustix::time::ClockId;

/// Returns a monotonic time that keeps advancing while the system is suspended. If the clock
/// stopped during a suspension, a leader could rely on an expired lease after the system resumes.
pub(crate) fn uptime() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    return read_clock(ClockId::Boottime);

    // On macOS, `CLOCK_MONOTONIC` advances while the system is suspended, but `Instant` does not.
    #[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
    return read_clock(ClockId::Monotonic);

    // `Instant` reads `QueryPerformanceCounter`, which counts the time of a suspension.
    #[cfg(windows)]
    {
        use std::sync::LazyLock;
        use std::time::Instant;

        #[expect(clippy::disallowed_methods, reason = "this is the clock of `Env`")]
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        START.elapsed()
    }
}

/// Returns a text that two processes share only if their [`uptime`] has the same origin, or `None`
/// if the system has none. Only Linux has these files.
pub(crate) fn boot_identity() -> Option<String> {
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    // A time namespace shifts the uptime. A kernel without time namespaces lacks the file.
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    Some(boot_id + &offsets)
}

/// Returns a monotonic time that advances with the kernel's tick, every 1 to 10 ms. Reading it
/// needs no access to a hardware counter.
pub(crate) fn coarse_time() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    return read_clock(ClockId::MonotonicCoarse);

    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    Duration::from_millis(uptime().as_millis() as u64)
}

/// Returns for how long the system has been suspended since it booted, or zero if it does not tell.
pub(crate) fn suspended_time() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        let awake_time = read_clock(ClockId::Monotonic);
        uptime().saturating_sub(awake_time)
    }
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    Duration::ZERO
}

#[cfg(unix)]
fn read_clock(clock: ClockId) -> Duration {
    let time = rustix::time::clock_gettime(clock);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Returns a future that resolves when the process is asked to exit, with the name of the signal.
///
/// Wait for it, and then shut the node down. A leader then transfers its leadership, so that the
/// group need not wait for an election. These signals count:
///
/// - On Unix: Ctrl-C, SIGTERM (from systemd, Docker or Kubernetes), and SIGHUP if the standard
///   output is a terminal.
/// - On Windows: Ctrl-C, Ctrl-Break, the closing of the console, and the shutdown of the system.
///
/// The handlers are installed by this call, not by the first poll, and stay until the process
/// exits. The signals then no longer end the process by themselves.
///
/// # Examples
/// ```
/// # use jraft_core::RaftGroupService;
/// # async fn example(service: RaftGroupService) -> Result<(), Box<dyn std::error::Error>> {
/// tokio::select! {
///     error = service.stopped() => return Err(error.into()),
///     _ = jraft_core::shutdown_signal()? => service.shutdown().await?,
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Fails if a handler cannot be installed.
///
/// # Panics
/// On Unix, panics unless it is called in a tokio runtime that has I/O enabled.
#[cfg(feature = "signal")]
pub fn shutdown_signal() -> std::io::Result<impl Future<Output = &'static str> + Send> {
    signals::listen()
}

#[cfg(all(feature = "signal", unix))]
mod signals {
    use std::io::{self, IsTerminal};

    use tokio::signal::unix::{SignalKind, signal};

    pub(super) fn listen() -> io::Result<impl Future<Output = &'static str> + Send> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        // `nohup` redirects the output, and a handler would undo its effect.
        let has_terminal = io::stdout().is_terminal();
        let mut hang_up = has_terminal.then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(async move {
            tokio::select! {
                biased;
                _ = interrupt.recv() => "Ctrl-C",
                _ = terminate.recv() => "SIGTERM",
                Some(()) = async { hang_up.as_mut()?.recv().await } => "SIGHUP",
            }
        })
    }
}

#[cfg(all(feature = "signal", windows))]
mod signals {
    use std::io;

    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};

    pub(super) fn listen() -> io::Result<impl Future<Output = &'static str> + Send> {
        let mut interrupt = ctrl_c()?;
        let mut break_key = ctrl_break()?;
        let mut close = ctrl_close()?;
        let mut shutdown = ctrl_shutdown()?;
        Ok(async move {
            tokio::select! {
                biased;
                _ = interrupt.recv() => "Ctrl-C",
                _ = break_key.recv() => "Ctrl-Break",
                _ = close.recv() => "closed console",
                _ = shutdown.recv() => "system shutdown",
            }
        })
    }
}
