//! Builds and runs child processes: Cargo, the `jraft-example` and `jraft-bench` programs, and the
//! simulator.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use jraft_example::cluster::reserve_ports;
use jraft_test_support::process;

/// Builds the programs of the workspace, and returns the path of one.
pub fn program(name: &str) -> PathBuf {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    let dir = DIR.get_or_init(|| {
        // Naming a test selects the features of `cargo test --workspace`, whose libraries are then
        // reused.
        let targets = ["--bins", "--example=sharded_bank", "--test=tidy"];
        let command = ["build", "--workspace", "--features=jraft-bench/sqlite"];
        let output = cargo(&[command, targets].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        profile_dir()
    });
    dir.join(name)
}

/// Returns `target/PROFILE`. Cargo builds this test in the directory `build` below it.
fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let build_dir = test.ancestors().find(|dir| dir.ends_with("build")).unwrap();
    build_dir.parent().unwrap().to_owned()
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
    let is_release_test = profile_dir().ends_with("release");
    if is_release_test && !rest.contains(&"--profile") {
        command.arg("--release");
    }
    // Use one build directory for all workspaces, so that third-party packages are built only once.
    command.env("CARGO_BUILD_BUILD_DIR", target_dir());
    process::run(command.args(rest).current_dir(workspace))
}

/// Returns the target directory of this test.
pub fn target_dir() -> PathBuf {
    profile_dir().parent().unwrap().to_owned()
}

/// Builds the simulator as `cargo sim` does, regardless of the test profile, and returns its path.
pub fn simulator() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let built = BUILT.get_or_init(|| {
        let output = cargo(&["build", "-p", "jraft-sim-cli", "--profile", "checked"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        target_dir().join("checked").join("sim")
    });
    built.clone()
}

/// Returns the repository root.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Runs a program to completion.
pub fn run(name: &str, arguments: &[&str]) -> Output {
    process::run(Command::new(program(name)).args(arguments))
}

/// Returns `127.0.0.1:PORT` addresses whose ports are reserved for this process.
pub fn free_addresses<const N: usize>() -> [String; N] {
    let ports: [u16; N] = reserve_ports(N).unwrap().try_into().unwrap();
    ports.map(|port| format!("127.0.0.1:{port}"))
}
