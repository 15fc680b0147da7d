//! One `jraft-kv serve` process, with its ports, data directory and log.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::{Port, TIMEOUT, connect, program, wait_for, wait_until};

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
    pub(super) log_file: PathBuf,
    /// The length of the log when the latest run started.
    log_offset: usize,
    process: Option<Child>,
    _ports: [Port; 2],
}

impl Machine {
    pub(super) fn new(dir: &Path, index: usize) -> Self {
        let ports = [Port::reserve(), Port::reserve()];
        Self {
            address: ports[0].address(),
            raft: ports[1].address(),
            data: dir.join(index.to_string()),
            args: Vec::new(),
            log_file: dir.join(format!("{index}.log")),
            log_offset: 0,
            process: None,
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
        self.log_offset = self.log().len();
        let log = fs::File::options().create(true).append(true).open(&self.log_file).unwrap();
        let mut command = program();
        command.args(["serve", "--exit-on-eof", "--listen", &self.address, "--raft", &self.raft]);
        command.arg("--data").arg(&self.data).args(&self.args);
        command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    /// Waits until the process accepts commands. Its shards may not have leaders yet.
    pub(crate) fn wait_until_ready(&mut self) {
        wait_until(&format!("{} to be ready", self.raft), || {
            assert_eq!(self.exit_status(), None, "{} has exited", self.raft);
            self.log()[self.log_offset..].contains("ready for clients")
        });
    }

    /// Starts the process, and waits until it is ready.
    pub(crate) fn start(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    /// Returns the process ID, from the start until the exit is awaited.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Returns the exit status if the process has exited, and that was not awaited yet.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.try_wait().unwrap()
    }

    /// Sends a signal. `Signal::STOP` pauses the process, and `Signal::CONT` resumes it.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.process.as_ref().unwrap()), signal).unwrap();
    }

    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        // `Child::wait` would close stdin, which stops the process.
        let what = format!("{} to exit", self.raft);
        let status = wait_for(&what, || self.exit_status().ok_or("it is running"));
        self.process = None;
        status
    }

    /// Sends SIGKILL, and waits for the exit.
    pub(crate) fn kill(&mut self) -> ExitStatus {
        let mut process = self.process.take().unwrap();
        process.kill().unwrap();
        process.wait().unwrap()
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
        if self.process.is_some() {
            self.kill();
        }
        drop(fs::remove_dir_all(&self.data));
    }
}
