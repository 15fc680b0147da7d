//! Starting, stopping and killing one server process.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use fs_err::{self as fs, File, OpenOptions};
use jraft_core::PeerId;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::real_time;
use crate::server::READY;

/// A server that may or may not be running. Dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    peer: PeerId,
    dir: PathBuf,
    executable: PathBuf,
    arguments: Vec<String>,
    process: Option<Process>,
}

/// A running server process. It exits when its stdin closes, so it cannot outlive its parent, even
/// if the parent is killed with SIGKILL.
#[derive(Debug)]
struct Process {
    child: Child,
    stdin: ChildStdin,
}

impl Server {
    /// Creates a server without starting it. Its command line is
    /// `executable server DIR ARGUMENTS --exit-on-eof`.
    pub const fn new(
        peer: PeerId,
        dir: PathBuf,
        executable: PathBuf,
        arguments: Vec<String>,
    ) -> Self {
        Self { peer, dir, executable, arguments, process: None }
    }

    /// Returns the node's peer ID.
    pub const fn peer(&self) -> &PeerId {
        &self.peer
    }

    /// Returns whether the process was started and has not been stopped or killed since.
    pub const fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the process ID, or `None` if the server is not running.
    pub fn process_id(&self) -> Option<u32> {
        self.process.as_ref()?.child.id()
    }

    /// Checks that the process has not exited unexpectedly.
    ///
    /// # Errors
    /// Returns an error with the last log lines if it has.
    pub fn check_no_unexpected_exit(&mut self) -> io::Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        match process.child.try_wait()? {
            Some(_) => Err(self.error_with_log_tail("exited unexpectedly")),
            None => Ok(()),
        }
    }

    /// Starts the process and waits until it reports that it is ready.
    ///
    /// # Errors
    /// Returns an error if the process cannot be spawned, exits, or is not ready in 30 seconds.
    ///
    /// # Panics
    /// Panics if the server is already running.
    pub async fn start(&mut self) -> io::Result<()> {
        assert!(self.process.is_none(), "the server is already running");
        fs::create_dir_all(&self.dir)?;
        let log = OpenOptions::new().create(true).append(true).open(self.log_file())?;
        let mut command = Command::new(&self.executable);
        // Only the parent receives Ctrl-C, and it then stops the servers.
        crate::platform::use_own_process_group(&mut command);
        let mut child = command
            // The demo runs without TLS, also in the shell of an operator.
            .env_remove("JRAFT_SECRET_FILE")
            .arg(SERVER_SUBCOMMAND)
            .arg(&self.dir)
            .args(&self.arguments)
            .arg("--exit-on-eof")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.try_clone()?.into_file())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| spawn_error(&self.executable, error))?;
        let stdin = child.stdin.take().expect("stdin is piped");
        let output = child.stdout.take().expect("stdout is piped");
        self.process = Some(Process { child, stdin });
        let lines = BufReader::new(output).lines();
        match real_time::timeout(START_TIMEOUT, wait_until_ready(lines, log)).await {
            Some(Ok(true)) => Ok(()),
            Some(Ok(false)) => Err(self.error_with_log_tail("exited during startup")),
            Some(Err(error)) => Err(error),
            None => Err(self.error_with_log_tail("timed out during startup")),
        }
    }

    /// Sends SIGKILL without waiting for the process to exit.
    ///
    /// # Errors
    /// Returns an error if the signal cannot be sent.
    pub fn send_kill(&mut self) -> io::Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.child.start_kill()
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// Returns an error if the process cannot be killed.
    pub async fn kill(&mut self) -> io::Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.child.kill().await?;
        self.process = None;
        Ok(())
    }

    /// Shuts the server down gracefully, and kills it if that takes more than 10 seconds.
    ///
    /// # Errors
    /// Returns an error if the process cannot be awaited or killed.
    pub async fn stop(&mut self) -> io::Result<()> {
        let Some(Process { mut child, stdin }) = self.process.take() else {
            return Ok(());
        };
        drop(stdin);
        match real_time::timeout(STOP_TIMEOUT, child.wait()).await {
            Some(result) => result.map(|_| ()),
            None => child.kill().await,
        }
    }

    /// Returns the path of the file that receives the server's output.
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("server.log")
    }

    fn error_with_log_tail(&self, description: &str) -> io::Error {
        let tail = tail(&self.log_file()).unwrap_or_default();
        let log = self.log_file();
        io::Error::other(format!(
            "{} {description}; last lines of {}:\n{tail}",
            self.peer,
            log.display()
        ))
    }
}

/// Copies the server's output to `log` until a line starts with `READY`, then keeps copying in the
/// background. Returns `false` if the output ends before that line.
async fn wait_until_ready(
    mut lines: Lines<BufReader<ChildStdout>>,
    mut log: File,
) -> io::Result<bool> {
    while let Some(line) = lines.next_line().await? {
        writeln!(log, "{line}")?;
        if line.starts_with(READY) {
            real_time::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    // Keep draining the pipe after a write error, or the server would block.
                    let _ = writeln!(log, "{line}");
                }
            });
            return Ok(true);
        }
    }
    Ok(false)
}

fn spawn_error(program: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot start {}: {error}", program.display()))
}

fn tail(file: &Path) -> io::Result<String> {
    let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    Ok(lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"))
}

/// If this is its first command-line argument, the executable runs as a server. The remaining
/// arguments are the same as those of the `counter-server` program.
pub(super) const SERVER_SUBCOMMAND: &str = "server";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const LOG_TAIL_LINES: usize = 5;
