//! TLS tests. They use in-memory pipes instead of sockets, and most use virtual time.

mod access;
mod certificates;
mod floods;
mod guests;
mod handshakes;
mod plaintext;
mod reloads;
mod saved_files;
mod secrets;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use crate::support::*;
use jraft_rpc::internal::{BoltRpcFactory, PipeNet, TlsNet};
use jraft_rpc::{Net, TlsFiles};
use jraft_spi::env::{BoxFuture, Clock, Env, MonoTime};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RuntimeOptions};
use jraft_test_support::certificates::Authority;
use tempfile::TempDir;
use tokio::sync::mpsc;

/// A network, a CA, and a directory for certificate files.
struct TlsFixture {
    pipes: PipeNet,
    authority: Authority,
    dir: TempDir,
}

impl TlsFixture {
    fn new() -> Self {
        let authority = Authority::new("first");
        Self { pipes: PipeNet::new(), authority, dir: tempfile::tempdir().unwrap() }
    }

    /// Creates a subdirectory for certificate files, and returns its path.
    fn create_dir(&self, name: &str) -> PathBuf {
        // Windows allows neither character in a file name.
        let path = self.dir.path().join(name.replace(['*', ':'], "_"));
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    /// Issues a certificate for these subject names, and returns the TLS configuration that uses
    /// it.
    fn issue_certificate(&self, names: &[&str]) -> TlsFiles {
        self.authority
            .issue_certificate(&self.create_dir(&names.join("").replace('/', "_")), names)
            .convert(TlsFiles::new)
    }

    fn net(&self, env: &Env, files: TlsFiles) -> Arc<TlsNet> {
        Arc::new(TlsNet::new(env, Arc::new(self.pipes.clone()), files).unwrap())
    }

    /// Starts a server that listens on `server:1`.
    async fn start_server(&self, files: TlsFiles) -> TestServer {
        TestServer::open(|env| self.net(env, files)).await
    }

    fn client(&self, files: TlsFiles) -> Arc<dyn RaftClientService> {
        client(&env(), self.net(&env(), files))
    }

    fn plain_client(&self) -> Arc<dyn RaftClientService> {
        client(&env(), Arc::new(self.pipes.clone()))
    }
}

fn client(env: &Env, net: Arc<dyn Net>) -> Arc<dyn RaftClientService> {
    BoltRpcFactory::new(env.clone(), net, RuntimeOptions::default()).client()
}

/// A listening server and its log output.
struct TestServer {
    endpoint: Endpoint,
    node: Arc<FakeNode>,
    listener: Box<dyn RpcListener>,
    log_lines: mpsc::UnboundedReceiver<String>,
}

impl TestServer {
    async fn open<N: Net>(make_net: impl FnOnce(&mut Env) -> Arc<N>) -> Self {
        let (sender, log_lines) = mpsc::unbounded_channel();
        let mut env =
            env_with_log(slog::Logger::root(slog::Drain::fuse(ChannelDrain(sender)), slog::o!()));
        let net = make_net(&mut env);
        let factory = BoltRpcFactory::new(env, net, RuntimeOptions::default());
        let (endpoint, node): (Endpoint, Arc<FakeNode>) =
            ("server:1".parse().unwrap(), Arc::default());
        let raft = Arc::clone(&node) as Arc<dyn RaftServerService>;
        let listener = factory.listen(&endpoint, raft, echo_processors()).await.unwrap();
        Self { endpoint, node, listener, log_lines }
    }

    /// Waits for a log line that contains the given text.
    async fn expect_log(&mut self, text: &str) {
        let mut skipped_lines = Vec::new();
        while let Ok(Some(line)) = with_timeout(TIMEOUT, self.log_lines.recv()).await {
            if line.contains(text) {
                return;
            }
            skipped_lines.push(line);
        }
        panic!("no log line contains {text:?}: {skipped_lines:?}");
    }
}

async fn ping(client: &Arc<dyn RaftClientService>, to: &Endpoint) -> Result<RaftResponse, String> {
    client.call(to, RaftRequest::Ping, TIMEOUT).await.map_err(|error| error.to_string())
}

/// A clock whose wall time is fixed in a configurable year.
#[derive(Clone)]
struct FakeWallClock {
    clock: Arc<dyn Clock>,
    year: Arc<AtomicU64>,
}

impl FakeWallClock {
    /// Replaces the clock of `env`.
    fn install(env: &mut Env, year: u64) -> Self {
        let wall_clock = Self { clock: Arc::clone(&env.clock), year: Arc::new(year.into()) };
        env.clock = Arc::new(wall_clock.clone());
        wall_clock
    }

    fn set_year(&self, year: u64) {
        self.year.store(year, Ordering::Relaxed);
    }
}

impl Clock for FakeWallClock {
    fn now(&self) -> MonoTime {
        self.clock.now()
    }

    /// Returns the middle of the configured year. Half of an average year is 15,778,476 s.
    fn wall(&self) -> SystemTime {
        let half_years = (self.year.load(Ordering::Relaxed) - 1970) * 2 + 1;
        SystemTime::UNIX_EPOCH + Duration::from_secs(half_years * 15_778_476)
    }

    fn sleep_until(&self, deadline: MonoTime) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(deadline)
    }
}
