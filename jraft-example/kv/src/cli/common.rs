//! What the subcommands share: addresses, TLS, signals and output.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use jraft_core::members::{Endpoint, ParseError};
use jraft_core::{Runtime, RuntimeBuilder, TlsFiles};
use tokio::signal::unix::{SignalKind, signal};

use crate::Result;
use crate::placement::{Placement, ask_machines, join};

/// The progress bars on the terminal, which other output must clear first.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

pub(super) fn parse_address(text: &str) -> std::result::Result<Endpoint, ParseError> {
    text.parse().and_then(Endpoint::validate_port)
}

/// Mutual TLS on the Raft port.
#[derive(clap::Args)]
#[command(next_help_heading = "TLS between processes")]
pub(super) struct TlsArgs {
    /// Certificate in PEM format, valid for both servers and clients. It must name the host of
    /// --raft
    #[arg(long, value_name = "FILE", requires_all = ["key", "ca"])]
    pub(super) cert: Option<PathBuf>,
    /// Private key of the certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The cluster's own CA. Every certificate that it has signed gives full access
    #[arg(long, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
}

impl TlsArgs {
    pub(super) fn runtime_builder(&self) -> RuntimeBuilder {
        match (&self.cert, &self.key, &self.ca) {
            (Some(cert), Some(key), Some(ca)) => {
                Runtime::builder().tls(TlsFiles::new(cert, key, ca))
            }
            _ => Runtime::builder(),
        }
    }
}

/// Returns the newest copy of the placement that any of `machines` has.
pub(super) async fn find_cluster(runtime: &Runtime, machines: &[Endpoint]) -> Result<Placement> {
    // A machine that hangs should not cause a long wait, unless no other responds.
    let mut results = ask_machines(runtime, machines, Duration::from_secs(1)).await;
    if results.iter().all(Result::is_err) {
        results = ask_machines(runtime, machines, Duration::from_secs(5)).await;
    }
    let (mut copies, mut errors) = (Vec::new(), String::new());
    for (machine, result) in machines.iter().zip(results) {
        match result {
            Ok(copy) => copies.push(copy),
            Err(error) => errors += &format!("; {machine}: {error}"),
        }
    }
    if copies.iter().any(|copy| copy.cluster_id != copies[0].cluster_id) {
        return Err(format!("{} belong to different clusters", join(machines)).into());
    }
    let newest = copies.into_iter().max_by_key(|copy| copy.version);
    let hint = "Give the --raft address of a machine, not its --listen address. If the cluster is \
                new or uses certificates, its logs have the reason";
    Ok(newest.ok_or_else(|| format!("found no cluster{errors}. {hint}"))?)
}

/// Returns a future that resolves on Ctrl-C, SIGTERM or SIGHUP. This call installs the handlers.
pub(super) fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hang_up.recv() => {}
        }
    })
}

/// Prints a line. Errors are ignored, because a closed pipe must not stop a server.
pub(super) fn say(line: impl std::fmt::Display) {
    drop(BARS.suspend(|| writeln!(io::stdout(), "{line}")));
}

/// Writes to stderr, above the progress bars. Each write must consist of whole lines.
pub(super) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        BARS.suspend(|| io::stderr().write_all(lines)).map(|()| lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Shows progress on stderr: a bar on a terminal, and otherwise a line per second if it changes.
pub(super) fn progress_bar(label: &str, unit: &'static str, total: u64) -> ProgressBar {
    let template = format!("{label} [{{bar:30}}] {{human_pos}}/{{human_len}} {unit} {{wide_msg}}");
    let style =
        ProgressStyle::with_template(&template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = BARS.add(ProgressBar::new(total).with_style(style.progress_chars("=> ")));
    if !io::stderr().is_terminal() {
        let (weak, label, mut last_line) = (bar.downgrade(), label.to_owned(), String::new());
        tokio::spawn(async move {
            while let Some(bar) = weak.upgrade().filter(|bar| !bar.is_finished()) {
                let (done, total) = (bar.position(), bar.length().unwrap_or(0));
                let line = format!("{label}: {done}/{total} {unit} {}", bar.message());
                drop(bar);
                if line != last_line {
                    drop(writeln!(io::stderr(), "{}", line.trim_end()));
                    last_line = line;
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }
    bar
}
