//! Runs a cluster of three local processes.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use indicatif::ProgressBar;
use jraft_cluster::admin::{Admin, InitOptions};
use jraft_cluster::cli::shutdown_signal;
use jraft_core::Runtime;
use tokio::process::{Child, Command};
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

pub(super) async fn run(args: Args) -> Result<()> {
    let signal = shutdown_signal()?;
    let port = args.port.or_else(|| (7001..9000).step_by(10).find(|port| is_free(*port)));
    let port =
        port.filter(|port| is_free(*port)).ok_or("the ports are in use: try another --port")?;
    let dir = tempfile::Builder::new().prefix("jraft-kv-").tempdir()?;
    let demo = Demo {
        dir: dir.path().to_owned(),
        port,
        shards: args.shards,
        program: std::env::current_exe()?,
    };
    let mut children = (0..MACHINES).map(|it| demo.spawn(it)).collect::<Result<Vec<_>>>()?;
    let result = tokio::select! {
        result = demo.supervise(&mut children) => result,
        () = signal => Ok(()),
    };
    join_all(children.iter_mut().map(|(child, _)| child.kill())).await;
    result
}

fn is_free(port: u16) -> bool {
    let offsets = (0..3).flat_map(|kind| (0..=MACHINES).map(move |it| kind * PORT_STEP + it));
    offsets.into_iter().all(|offset| TcpListener::bind(("127.0.0.1", port + offset)).is_ok())
}

impl Demo {
    /// Returns an address of a machine: for clients (0), Raft (1) or the status page (2).
    fn address(&self, machine: u16, kind: u16) -> String {
        format!("127.0.0.1:{}", self.port + machine + kind * PORT_STEP)
    }

    fn log_path(&self, machine: u16) -> PathBuf {
        self.dir.join(format!("{}.log", machine + 1))
    }

    fn spawn(&self, machine: u16) -> Result<Process> {
        let peers: Vec<_> = (0..MACHINES).map(|peer| self.address(peer, 1)).collect();
        let log =
            std::fs::File::options().create(true).append(true).open(self.log_path(machine))?;
        let mut child = Command::new(&self.program)
            .args(["serve", "--exit-on-eof", "--seeds", &peers.join(","), "--data"])
            .arg(self.dir.join((machine + 1).to_string()))
            .args(["--listen", &self.address(machine, 0), "--raft", &self.address(machine, 1)])
            .args(["--status", &self.address(machine, 2)])
            .env_remove("JRAFT_KV_PASSWORD_FILE")
            // Ctrl-C must reach only the demo, which would otherwise restart the process.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        // `Child::wait` would close it.
        let stdin = child.stdin.take();
        Ok((child, stdin))
    }

    async fn create_cluster(&self) -> Result<()> {
        let bar = ProgressBar::new(self.shards as u64 + 1);
        let admin = Admin::new(&Runtime::new()?, &self.address(0, 1))?.timeout(START_TIMEOUT);
        let admin = admin.on_progress(move |progress| bar.set_position(progress.done as u64));
        Ok(admin.init(self.shards, InitOptions::default()).await?)
    }

    async fn supervise(&self, children: &mut [Process]) -> Result<()> {
        tokio::select! {
            result = self.create_cluster() => result?,
            machine = first_exit(children) => return Err(start_error(&self.log_path(machine)).into()),
        }
        self.print_instructions(children);
        loop {
            let machine = first_exit(children).await;
            let address = self.address(machine, 0);
            say(format_args!("{address} has exited. Restarting it in {RESTART_DELAY:?}."));
            sleep(RESTART_DELAY).await;
            let process = &mut children[usize::from(machine)];
            *process = self.spawn(machine)?;
            say(format_args!("{address} is process {} now.", process.0.id().unwrap_or(0)));
        }
    }

    fn print_instructions(&self, children: &[Process]) {
        let (port, program, dir) = (self.port, self.program.display(), self.dir.display());
        let (last_port, raft, status) =
            (port + MACHINES - 1, self.address(0, 1), self.address(0, 2));
        let pid = children.last().and_then(|process| process.0.id()).unwrap_or(0);
        let (new_clients, new_raft) = (self.address(MACHINES, 0), self.address(MACHINES, 1));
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
  jraft-admin {raft} cluster status
  jraft-admin {raft} cluster drain {new_raft}

Ctrl-C stops the cluster and deletes its data."
        ));
    }
}

/// A child, and the pipe whose closing makes it exit.
type Process = (Child, Option<tokio::process::ChildStdin>);

async fn first_exit(children: &mut [Process]) -> u16 {
    select_all(children.iter_mut().map(|(child, _)| Box::pin(child.wait()))).await.1 as u16
}

fn start_error(log: &Path) -> String {
    let text = fs_err::read_to_string(log).unwrap_or_default();
    let last_lines: Vec<_> = text.lines().rev().take(5).collect();
    let last_lines: Vec<_> = last_lines.into_iter().rev().collect();
    format!("a process did not start. Its log ends with:\n{}", last_lines.join("\n"))
}
