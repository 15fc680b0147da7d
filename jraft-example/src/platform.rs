//! The operations on processes and sockets that differ between Unix and Windows.

use std::io;

use tokio::net::TcpSocket;
use tokio::process::Command;

/// Keeps Ctrl-C in the terminal from reaching the process that `command` starts.
pub(crate) fn use_own_process_group(command: &mut Command) {
    #[cfg(unix)]
    command.process_group(0);
    #[cfg(windows)]
    {
        const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
        command.creation_flags(CREATE_NEW_PROCESS_GROUP);
    }
}

/// Lets `socket` bind a port whose old connections are in TIME_WAIT, as a node does.
pub(crate) fn allow_rebinding(socket: &TcpSocket) -> io::Result<()> {
    // Windows always allows that. There, the option would also allow a port that is in use.
    socket.set_reuseaddr(cfg!(unix))
}

/// Returns a future that resolves on SIGHUP, even without a terminal. Windows has no such signal.
pub(crate) fn hang_up() -> io::Result<impl Future<Output = Option<()>>> {
    #[cfg(unix)]
    {
        let mut signal = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
        Ok(async move { signal.recv().await })
    }
    #[cfg(windows)]
    Ok(std::future::pending())
}
