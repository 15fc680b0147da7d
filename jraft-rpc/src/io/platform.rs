//! The socket operations that differ between Unix and Windows.

use std::io;

use tokio::net::TcpSocket;

/// Lets a restarted node bind its port while old connections are in TIME_WAIT.
pub(super) fn allow_rebinding(socket: &TcpSocket) -> io::Result<()> {
    // Windows always allows that. There, the option would let two processes listen on one port.
    socket.set_reuseaddr(cfg!(unix))
}

/// Lets an IPv6 socket that binds `[::]` accept IPv4 connections too, as it does on Unix.
#[cfg_attr(unix, expect(unused_variables, reason = "Unix does so"))]
pub(super) fn accept_ipv4(socket: &TcpSocket) -> io::Result<()> {
    #[cfg(windows)]
    socket2::SockRef::from(socket).set_only_v6(false)?;
    Ok(())
}

/// Returns whether the system has no sockets of the requested family, as when IPv6 is disabled.
pub(super) fn is_family_unsupported(error: &io::Error) -> bool {
    #[cfg(unix)]
    const CODE: i32 = rustix::io::Errno::AFNOSUPPORT.raw_os_error();
    #[cfg(windows)]
    const CODE: i32 = 10047; // WSAEAFNOSUPPORT
    error.raw_os_error() == Some(CODE)
}

/// Returns how many files and sockets the process may have open, or `None` if there is no limit.
pub(super) fn open_file_limit() -> Option<usize> {
    #[cfg(unix)]
    {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        usize::try_from(limit.current?).ok()
    }
    #[cfg(windows)]
    None
}
