//! One server process: started, killed, started again.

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

/// A server, running or not. Dropped, its process is killed.
#[derive(Debug)]
pub struct Server {
    peer: PeerId,
    folder: PathBuf,
    executable: PathBuf,
    arguments: Vec<String>,
    running: Option<Running>,
}

/// A process. It ends when its standard input ends: even if we are killed, it does not outlive us.
#[derive(Debug)]
struct Running {
    child: Child,
    input: ChildStdin,
}

impl Server {
    /// A server that does not run yet. `arguments` are those after the data folder.
    pub(super) const fn new(
        peer: PeerId,
        folder: PathBuf,
        executable: PathBuf,
        arguments: Vec<String>,
    ) -> Self {
        Self { peer, folder, executable, arguments, running: None }
    }

    /// The node.
    pub const fn peer(&self) -> &PeerId {
        &self.peer
    }

    /// Whether its process has been started, and not been ended by us.
    pub const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Fails if its process has ended by itself, and says with which words.
    pub fn check(&mut self) -> io::Result<()> {
        let Some(running) = &mut self.running else { return Ok(()) };
        match running.child.try_wait()? {
            Some(_) => Err(self.error("ended by itself")),
            None => Ok(()),
        }
    }

    /// Starts the process and waits until it says that it is ready.
    pub async fn start(&mut self) -> io::Result<()> {
        assert!(self.running.is_none(), "a data folder is for one process");
        fs::create_dir_all(&self.folder)?;
        let log = OpenOptions::new().create(true).append(true).open(self.log_file())?;
        let mut child = Command::new(&self.executable)
            .arg(SERVER)
            .arg(&self.folder)
            .args(&self.arguments)
            .arg("--end-with-stdin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.try_clone()?.into_file())
            // A process group of its own: Ctrl-C then reaches only this process, which ends the servers.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|reason| failed(&self.executable, reason))?;
        let input = child.stdin.take().expect("its input is a pipe");
        let output = child.stdout.take().expect("its output is a pipe");
        self.running = Some(Running { child, input });
        let lines = BufReader::new(output).lines();
        match real_time::within(START_TIMEOUT, until_ready(lines, log)).await {
            Some(Ok(true)) => Ok(()),
            Some(Ok(false)) => Err(self.error("ended")),
            Some(Err(error)) => Err(error),
            None => Err(self.error("is not ready in time")),
        }
    }

    /// Sends SIGKILL, without waiting until the server is dead.
    pub fn send_kill(&mut self) -> io::Result<()> {
        self.running.as_mut().map_or(Ok(()), |running| running.child.start_kill())
    }

    /// SIGKILL: the server cannot shut down properly. Returns when it is dead.
    pub async fn kill(&mut self) -> io::Result<()> {
        match &mut self.running {
            Some(running) => running.child.kill().await?,
            None => return Ok(()),
        }
        self.running = None;
        Ok(())
    }

    /// Asks it to end, and kills it if it does not.
    pub async fn stop(&mut self) -> io::Result<()> {
        let Some(Running { mut child, input }) = self.running.take() else {
            return Ok(());
        };
        drop(input);
        match real_time::within(STOP_TIMEOUT, child.wait()).await {
            Some(ended) => ended.map(|_| ()),
            None => child.kill().await,
        }
    }

    /// Where its output goes.
    pub fn log_file(&self) -> PathBuf {
        self.folder.join("server.log")
    }

    fn error(&self, description: &str) -> io::Error {
        let tail = tail(&self.log_file()).unwrap_or_default();
        let log = self.log_file();
        io::Error::other(format!(
            "{} {description}; the end of {}:\n{tail}",
            self.peer,
            log.display()
        ))
    }
}

/// Copies lines to the log until the one that says ready, then the others in the background. False if there was none.
async fn until_ready(mut lines: Lines<BufReader<ChildStdout>>, mut log: File) -> io::Result<bool> {
    while let Some(line) = lines.next_line().await? {
        writeln!(log, "{line}")?;
        if line.starts_with(READY) {
            real_time::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    // A log that cannot be written is no reason to let the process wait for a reader.
                    let _ = writeln!(log, "{line}");
                }
            });
            return Ok(true);
        }
    }
    Ok(false)
}

fn failed(program: &Path, reason: io::Error) -> io::Error {
    io::Error::new(reason.kind(), format!("cannot start {}: {reason}", program.display()))
}

fn tail(file: &Path) -> io::Result<String> {
    let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    Ok(lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n"))
}

/// The first argument of a process that is a server, before those of `counter-server`.
pub(super) const SERVER: &str = "server";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const SHOWN_LINES: usize = 5;
