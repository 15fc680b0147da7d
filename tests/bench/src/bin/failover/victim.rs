//! The member that is killed and suspended. It runs in a child process, with a caller of its own.
//!
//! The caller overwrites a file with its outcomes before each call. The file survives SIGKILL, so
//! only the calls in flight have no recorded outcome.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use jraft_core::block_on;

use crate::load::{Outcomes, call_member};
use crate::{Args, Result, start_member};

/// Runs in the child process, until the parent exits.
pub(crate) fn run(args: &Args, [dir, me, peers, caller]: &[String; 4]) -> Result<()> {
    std::thread::spawn(|| {
        drop(std::io::read_to_string(std::io::stdin()));
        std::process::exit(1);
    });
    let (dir, caller) = (Path::new(dir), caller.parse()?);
    let file = std::fs::File::options().write(true).open(outcomes_path(dir, caller))?;
    let service = start_member(args, dir, me, peers)?;
    block_on(service.node().wait_for_leader(Duration::from_secs(60)))?;
    let (app, never) = (service.handle(), AtomicBool::new(false));
    block_on(call_member(app, caller, args.share(), &never, |outcomes, _, _, _| {
        let Outcomes { acknowledged, rejected, unknown, wrong } = *outcomes;
        let bytes = [acknowledged, rejected, unknown, wrong].map(u64::to_le_bytes);
        file.write_all_at(bytes.as_flattened(), 0).expect("cannot record the outcomes");
    }));
    Ok(())
}

fn outcomes_path(dir: &Path, caller: u32) -> PathBuf {
    dir.join(format!("outcomes-{caller}"))
}

/// Returns what `caller` has recorded in a child process.
pub(crate) fn read_outcomes(dir: &Path, caller: u32) -> Result<Outcomes> {
    let bytes = fs_err::read(outcomes_path(dir, caller))?;
    let fields = <[[u8; 8]; 4]>::try_from(bytes.as_chunks().0)?;
    let [acknowledged, rejected, unknown, wrong] = fields.map(u64::from_le_bytes);
    Ok(Outcomes { acknowledged, rejected, unknown, wrong })
}

/// The child process. Dropping it sends SIGKILL.
pub(crate) struct Victim(Child);

impl Victim {
    pub(crate) fn start(dir: &Path, me: &str, peers: &str, caller: u32) -> Result<Self> {
        fs_err::write(outcomes_path(dir, caller), [0; 32])?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).arg("--victim").arg(dir);
        Ok(Self(command.args([me, peers, &caller.to_string()]).stdin(Stdio::piped()).spawn()?))
    }

    pub(crate) fn signal(&self, signal: &str) -> Result<()> {
        let status = Command::new("kill").args([signal, &self.0.id().to_string()]).status()?;
        if status.success() { Ok(()) } else { Err(format!("kill {signal}: {status}").into()) }
    }

    pub(crate) fn check_running(&mut self) -> Result<()> {
        let status = self.0.try_wait()?;
        status.map_or(Ok(()), |status| Err(format!("the child process ended: {status}").into()))
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}
