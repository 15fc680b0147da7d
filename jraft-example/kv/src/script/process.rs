//! Starts, reuses and kills the processes of interpreters.

use std::io::{self, BufReader, ErrorKind, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::process::{Pid, setpriority_process};

use super::protocol::{Event, Request, receive, send};
use crate::keyspace::{Failure, Result};
use crate::resp::Reply;

const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the time limit is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// After this time, a script gets a lower priority than replication and short scripts.
const HIGH_PRIORITY_TIME: Duration = Duration::from_millis(150);
const LOW_PRIORITY: i32 = 10;

static IDLE: Mutex<Vec<Process>> = Mutex::new(Vec::new());

/// Executes a request, and subtracts its duration from `time_left`. `call` executes the commands of
/// the script. Fails with [`Failure::Retry`] if the time runs out.
pub(super) fn execute(
    request: &Request,
    time_left: &mut Duration,
    call: impl FnMut(Vec<Bytes>) -> Result,
) -> Result {
    let mut process = Process::reuse_or_start().map_err(|error| {
        Failure::Abort(Reply::error(format!("cannot start the Lua interpreter: {error}")))
    })?;
    process.set_time_limit(*time_left);
    let result = process.execute(request, call);
    let used = process.socket.get_ref().used;
    *time_left = time_left.saturating_sub(used);

    match result {
        Ok(result) => {
            // Only a privileged process could restore a lowered priority.
            if result.is_ok() && used <= HIGH_PRIORITY_TIME {
                IDLE.lock().push(process);
            }
            result
        }
        Err(_) if time_left.is_zero() => Err(Failure::Retry),
        Err(_) => Err(Failure::Abort(Reply::error("the script crashed the Lua interpreter"))),
    }
}

/// An interpreter. Dropping it kills it.
struct Process {
    child: Child,
    socket: BufReader<TimedSocket>,
}

impl Process {
    fn reuse_or_start() -> io::Result<Self> {
        for mut process in std::iter::from_fn(|| IDLE.lock().pop()) {
            if process.child.try_wait()?.is_none() {
                return Ok(process);
            }
        }
        Self::start()
    }

    fn start() -> io::Result<Self> {
        let (stream, remote) = UnixStream::pair()?;
        stream.set_read_timeout(Some(CHECK_INTERVAL))?;
        stream.set_write_timeout(Some(START_TIMEOUT))?;
        // This link stays valid when an upgrade replaces the file.
        let link = PathBuf::from("/proc/self/exe");
        let program = if link.exists() { link } else { std::env::current_exe()? };
        let child = Command::new(program)
            .arg0("jraft-kv")
            .arg("interpreter")
            .stdin(OwnedFd::from(remote))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        let socket = TimedSocket {
            stream,
            pid: None,
            limit: START_TIMEOUT,
            used: Duration::ZERO,
            checked_at: Instant::now(),
        };
        let mut process = Self { child, socket: BufReader::new(socket) };
        receive::<Event>(&mut process.socket)?;
        Ok(process)
    }

    fn set_time_limit(&mut self, limit: Duration) {
        let socket = self.socket.get_mut();
        socket.limit = limit;
        socket.used = Duration::ZERO;
        socket.checked_at = Instant::now();
        socket.pid = Some(Pid::from_child(&self.child));
    }

    /// The outer error is that of the socket.
    fn execute(
        &mut self,
        request: &Request,
        mut call: impl FnMut(Vec<Bytes>) -> Result,
    ) -> io::Result<Result> {
        send(&self.socket.get_ref().stream, request)?;
        loop {
            match receive(&mut self.socket)? {
                Event::Call(command) => match call(command) {
                    Ok(reply) => send(&self.socket.get_ref().stream, &reply)?,
                    failure => return Ok(failure),
                },
                Event::Returned(reply) => return Ok(Ok(reply)),
                Event::Aborted(error) => return Ok(Err(Failure::Abort(error))),
                Event::Started => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            drop(self.child.wait());
        }
    }
}

/// A socket whose reads fail once its time has run out.
struct TimedSocket {
    stream: UnixStream,
    /// The process, while it runs a script with its initial priority.
    pid: Option<Pid>,
    limit: Duration,
    used: Duration,
    checked_at: Instant,
}

impl Read for TimedSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.used < self.limit {
            let result = self.stream.read(buffer);
            let now = Instant::now();
            // A pause of this process or of its disk is not the script's fault.
            self.used += (now - self.checked_at).min(4 * CHECK_INTERVAL);
            self.checked_at = now;
            if self.used > HIGH_PRIORITY_TIME
                && let Some(pid) = self.pid.take()
            {
                _ = setpriority_process(Some(pid), LOW_PRIORITY);
            }
            if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return result;
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}
