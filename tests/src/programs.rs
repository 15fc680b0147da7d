//! Builds and runs child processes: Cargo, the `jraft-example` and `jraft-bench` programs, and the
//! simulator.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use jraft_example::cluster::reserve_ports;

use crate::until;

/// Timeout for any wait on a process.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Builds the programs of the workspace, and returns the path of one.
pub fn program(name: &str) -> PathBuf {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    let dir = DIR.get_or_init(|| {
        // Naming a test selects the features of `cargo test --workspace`, whose libraries are then
        // reused.
        let output =
            cargo(&["build", "--workspace", "--bins", "--example=sharded_bank", "--test=tidy"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        profile_dir(&std::env::current_exe().unwrap()).to_owned()
    });
    dir.join(name)
}

/// Returns `target/PROFILE`, given the path `target/PROFILE/deps/TEST` of a test binary.
fn profile_dir(test: &Path) -> &Path {
    test.ancestors().nth(2).unwrap()
}

/// Runs Cargo on this repository, with the profile and target directory of this test.
pub fn cargo(arguments: &[&str]) -> Output {
    cargo_in(&root(), &target_dir(), arguments)
}

/// Like [`cargo`], but for another workspace and target directory.
pub fn cargo_in(workspace: &Path, target: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO"));
    let (name, rest) = arguments.split_first().unwrap();
    // With `--locked`, Cargo needs the network only for packages that are not cached.
    command.args([name, "--locked", "--target-dir"]).arg(target);
    if profile_dir(&std::env::current_exe().unwrap()).ends_with("release") {
        command.arg("--release");
    }
    // Use one build directory for all workspaces, so that third-party packages are built only once.
    command.env("CARGO_BUILD_BUILD_DIR", target_dir());
    command.args(rest).current_dir(workspace).stdin(Stdio::null()).output().unwrap()
}

/// Returns the target directory of this test.
pub fn target_dir() -> PathBuf {
    profile_dir(&std::env::current_exe().unwrap()).parent().unwrap().to_owned()
}

/// Builds the simulator in release mode, regardless of the test profile, and returns its path.
pub fn simulator() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let built = BUILT.get_or_init(|| {
        let test = std::env::current_exe().unwrap();
        let mut arguments = vec!["build", "-p", "jraft-sim-cli"];
        if !profile_dir(&test).ends_with("release") {
            arguments.push("--release");
        }
        let output = cargo(&arguments);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        profile_dir(&test).with_file_name("release").join("sim")
    });
    built.clone()
}

/// Returns the repository root.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Runs a program to completion.
pub fn run(name: &str, arguments: &[&str]) -> Output {
    Command::new(program(name)).args(arguments).stdin(Stdio::null()).output().unwrap()
}

/// Returns `127.0.0.1:PORT` addresses whose ports are reserved for this process.
pub fn free_addresses<const N: usize>() -> [String; N] {
    let ports: [u16; N] = reserve_ports(N).unwrap().try_into().unwrap();
    ports.map(|port| format!("127.0.0.1:{port}"))
}

/// A `counter-server` process, which is killed on drop.
pub struct Server {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Server {
    /// Starts a server with its own data directory.
    pub fn start(data: &Path, me: &str, peers: &str, settings: &[&str]) -> Self {
        let short_timeouts = ["election_timeout_ms=300", "max_election_delay_ms=200"];
        let settings = short_timeouts.iter().chain(settings).flat_map(|pair| ["--set", pair]);
        let mut child = Command::new(program("counter-server"))
            .arg(data)
            .args(["counter", me, peers])
            .args(settings)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        Self { child, out }
    }

    /// Waits until the server prints that it is ready.
    pub fn wait_until_ready(mut self) -> Self {
        let mut line = String::new();
        while !line.starts_with("ready ") {
            line.clear();
            let read = self.out.read_line(&mut line).unwrap();
            assert!(read > 0, "the server exited before it was ready:\n{}", self.wait_for_exit().1);
        }
        self
    }

    /// Sends a signal with the `kill` program. Calling `libc::kill` would need unsafe code, which
    /// this crate forbids.
    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args([name, &pid]).status().unwrap().success());
    }

    /// Waits for the process to exit. Returns its exit code (`None` if killed by a signal) and its
    /// standard output and error.
    pub fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        until("the process exits", TIMEOUT, || self.child.try_wait().unwrap().is_some());
        let mut output = String::new();
        self.out.read_to_string(&mut output).unwrap();
        if let Some(mut err) = self.child.stderr.take() {
            err.read_to_string(&mut output).unwrap();
        }
        (self.child.wait().unwrap().code(), output)
    }

    /// Kills the process and waits for it to exit.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
