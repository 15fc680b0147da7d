//! One `jraft-kv serve` process, with its ports, data directory and log.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use jraft_test_support::ports::ReservedPort;
use jraft_test_support::process::{Process, Signal};

use super::{TIMEOUT, connect, program};

/// Part of the line that a process logs once it accepts commands.
const READY: &str = "ready for clients";

/// A machine keeps its addresses and arguments across restarts. Dropping it kills its process.
pub(crate) struct Machine {
    /// The address for Redis clients.
    pub(crate) address: String,
    /// The Raft address, which identifies the machine.
    pub(crate) raft: String,
    pub(crate) data: PathBuf,
    /// The arguments of `serve`, other than the addresses and the data directory.
    pub(crate) args: Vec<String>,
    /// Receives stdout and stderr of all runs.
    log_file: PathBuf,
    process: Option<Process>,
    /// The run that ended last. It is kept so that a failing test prints its log.
    previous_process: Option<Process>,
    _ports: [ReservedPort; 2],
}

impl Machine {
    pub(super) fn new(dir: &Path, index: usize) -> Self {
        let ports = [ReservedPort::new(), ReservedPort::new()];
        Self {
            address: ports[0].address(),
            raft: ports[1].address(),
            data: dir.join(index.to_string()),
            args: Vec::new(),
            log_file: dir.join(format!("{index}.log")),
            process: None,
            previous_process: None,
            _ports: ports,
        }
    }

    /// Appends arguments for the next start.
    pub(crate) fn add_args(&mut self, args: &[&str]) {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
    }

    /// Starts the process, without waiting until it is ready.
    pub(crate) fn spawn(&mut self) {
        assert!(self.process.is_none(), "{} is already running", self.raft);
        let mut command = program();
        command.args(["serve", "--exit-on-eof", "--listen", &self.address, "--raft", &self.raft]);
        command.arg("--data").arg(&self.data).args(&self.args);
        self.process = Some(Process::start_with_log(&mut command, &self.log_file));
    }

    /// Waits until the process accepts commands. Its shards may not have leaders yet.
    pub(crate) fn wait_until_ready(&mut self) {
        let process = self.process();
        // An earlier call may have consumed the line.
        if !process.stdout().contains(READY) {
            process.wait_for_line(|line| line.contains(READY));
        }
        assert_eq!(self.exit_status(), None, "{} has exited", self.raft);
    }

    /// Starts the process, and waits until it is ready.
    pub(crate) fn start(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    /// Returns the process ID, from the start until the exit is awaited.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    /// Returns the exit status if the process has exited, and that was not awaited yet.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.exit_status()
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.process().signal(signal);
    }

    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        let status = self.process().wait();
        self.previous_process = self.process.take();
        status
    }

    /// Sends SIGKILL, and waits for the exit.
    pub(crate) fn kill(&mut self) -> ExitStatus {
        self.process().kill();
        self.wait_for_exit()
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the machine must have been started")
    }

    /// Deletes the data directory of a stopped machine.
    pub(crate) fn wipe(&self) {
        assert!(self.process.is_none(), "{} is running", self.raft);
        fs::remove_dir_all(&self.data).unwrap();
    }

    /// Opens a plain connection.
    pub(crate) fn connect(&self) -> redis::Connection {
        connect(&self.address, TIMEOUT).unwrap()
    }

    /// Returns the output of all runs.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log_file).unwrap_or_default()).into_owned()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The process must not write to the directory any more.
        self.process = None;
        drop(fs::remove_dir_all(&self.data));
    }
}
