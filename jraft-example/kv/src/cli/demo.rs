//! Runs a cluster of three local processes.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use indicatif::ProgressBar;
use jraft_cluster::admin::{Admin, InitOptions};
use jraft_core::Runtime;
use jraft_core::shutdown_signal;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::sleep;

use crate::{Result, say};

const MACHINES: u16 = 3;
/// The distance from a machine's port for clients to its Raft port, and from there to its status
/// port.
const PORT_STEP: u16 = 100;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Run a cluster of three processes on this machine, until Ctrl-C
///
/// Prints how to connect, and where the status page is. A process that you kill is restarted after
/// a few seconds. The data is deleted at the end.
#[derive(clap::Args)]
pub(super) struct Args {
    /// Port for clients of the first process. The others use the next two, and the Raft and status
    /// ports are 100 and 200 higher [default: 7001, or the next free range]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..65_000))]
    port: Option<u16>,
    /// Number of shards. With more than one, the keys of a transaction or script must share a slot
    #[arg(long, default_value_t = 1)]
    shards: usize,
}

struct Demo {
    dir: PathBuf,
    port: u16,
    shards: usize,
    program: PathBuf,
}

/// The process of a machine.
struct Process {
    child: Child,
    /// The process exits when this pipe is closed.
    _stdin: Option<ChildStdin>,
}

/// What a machine serves on a port.
#[derive(Clone, Copy)]
enum Service {
    Clients,
    Raft,
    Status,
}

impl Service {
    const ALL: [Self; 3] = [Self::Clients, Self::Raft, Self::Status];

    const fn port(self, first_port: u16, machine: u16) -> u16 {
        first_port + machine + self as u16 * PORT_STEP
    }
}

pub(super) async fn run(args: Args) -> Result<()> {
    let signal = shutdown_signal()?;
    let port = args.port.or_else(|| (7001..9000).step_by(10).find(|port| are_ports_free(*port)));
    let Some(port) = port.filter(|port| are_ports_free(*port)) else {
        return Err("the ports are in use: try another --port".into());
    };
    let dir = tempfile::Builder::new().prefix("jraft-kv-").tempdir()?;
    let demo = Demo {
        dir: dir.path().to_owned(),
        port,
        shards: args.shards,
        program: std::env::current_exe()?,
    };

    let mut processes = Vec::new();
    for machine in 0..MACHINES {
        processes.push(demo.spawn(machine)?);
    }
    let result = tokio::select! {
        result = demo.supervise(&mut processes) => result,
        _ = signal => Ok(()),
    };
    join_all(processes.iter_mut().map(|process| process.child.kill())).await;
    result
}

/// Checks the ports of all machines, and of the one that the instructions add.
fn are_ports_free(first_port: u16) -> bool {
    Service::ALL
        .into_iter()
        .flat_map(|service| (0..=MACHINES).map(move |machine| service.port(first_port, machine)))
        .all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}

impl Demo {
    fn address(&self, machine: u16, service: Service) -> String {
        format!("127.0.0.1:{}", service.port(self.port, machine))
    }

    fn log_path(&self, machine: u16) -> PathBuf {
        self.dir.join(format!("{}.log", machine + 1))
    }

    fn spawn(&self, machine: u16) -> Result<Process> {
        let peers: Vec<_> = (0..MACHINES).map(|peer| self.address(peer, Service::Raft)).collect();
        let log =
            std::fs::File::options().create(true).append(true).open(self.log_path(machine))?;
        let mut child = Command::new(&self.program)
            .args(["serve", "--exit-on-eof", "--seeds", &peers.join(","), "--data"])
            .arg(self.dir.join((machine + 1).to_string()))
            .args(["--listen", &self.address(machine, Service::Clients)])
            .args(["--raft", &self.address(machine, Service::Raft)])
            .args(["--status", &self.address(machine, Service::Status)])
            .env_remove("JRAFT_KV_PASSWORD_FILE")
            .env_remove("JRAFT_SECRET_FILE")
            // Ctrl-C must reach only the demo, which would otherwise restart the process.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        // `Child::wait` would close it.
        let stdin = child.stdin.take();
        Ok(Process { child, _stdin: stdin })
    }

    async fn create_cluster(&self) -> Result<()> {
        let bar = ProgressBar::new(self.shards as u64 + 1);
        let seed = self.address(0, Service::Raft);
        let admin = Admin::new(&Runtime::new()?, &seed)?.timeout(START_TIMEOUT);
        let admin = admin.on_progress(move |progress| bar.set_position(progress.done as u64));
        Ok(admin.init(self.shards, InitOptions::default()).await?)
    }

    async fn supervise(&self, processes: &mut [Process]) -> Result<()> {
        tokio::select! {
            result = self.create_cluster() => result?,
            machine = first_exit(processes) => {
                return Err(start_error(&self.log_path(machine)).into());
            }
        }
        self.print_instructions(processes);

        loop {
            let machine = first_exit(processes).await;
            let address = self.address(machine, Service::Clients);
            say(format_args!("{address} has exited. Restarting it in {RESTART_DELAY:?}."));
            sleep(RESTART_DELAY).await;
            let process = &mut processes[usize::from(machine)];
            *process = self.spawn(machine)?;
            say(format_args!("{address} is process {} now.", process.child.id().unwrap_or(0)));
        }
    }

    fn print_instructions(&self, processes: &[Process]) {
        let program = self.program.display();
        let dir = self.dir.display();
        let port = self.port;
        let last_port = port + MACHINES - 1;
        let raft = self.address(0, Service::Raft);
        let status = self.address(0, Service::Status);
        let pid = processes.last().and_then(|process| process.child.id()).unwrap_or(0);
        let new_clients = self.address(MACHINES, Service::Clients);
        let new_raft = self.address(MACHINES, Service::Raft);
        say(format_args!(
            "\
Three processes are serving on ports {port} to {last_port}. Their data and logs are in {dir}.

Status page:  http://{status}

Connect to any of them:
  redis-cli -p {port} set greeting hello
  redis-cli -p {last_port} get greeting

Run a load, and kill a process meanwhile. The client sees no error:
  redis-benchmark -p {port} -t set,get -n 200000 -r 100000 -q
  kill -9 {pid}

Add a machine, and remove it again. With `demo --shards 16`, you can watch shards move
(`cargo install --locked --path jraft-core/admin` provides jraft-admin):
  {program} serve --data {dir}/4 --listen {new_clients} --raft {new_raft} --seeds {raft}
  jraft-admin {raft} status
  jraft-admin {raft} cluster drain {new_raft}

Ctrl-C stops the cluster and deletes its data."
        ));
    }
}

/// Waits until a process exits, and returns the number of its machine.
async fn first_exit(processes: &mut [Process]) -> u16 {
    let exits = processes.iter_mut().map(|process| Box::pin(process.child.wait()));
    let (_, machine, _) = select_all(exits).await;
    machine as u16
}

fn start_error(log: &Path) -> String {
    let text = fs_err::read_to_string(log).unwrap_or_default();
    let mut last_lines: Vec<_> = text.lines().rev().take(5).collect();
    last_lines.reverse();
    format!("a process did not start. Its log ends with:\n{}", last_lines.join("\n"))
}
