//! An in-memory network for tests and simulations.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use jraft_spi::Endpoint;
use jraft_spi::env::BoxFuture;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use super::{Accept, Accepted, Net, Stream, port_number};

/// An in-memory [`Net`]. All clones belong to the same network.
///
/// Host names are compared literally and never resolved.
#[derive(Clone, Default)]
pub struct PipeNet(Arc<Mutex<BTreeMap<Endpoint, mpsc::Sender<DuplexStream>>>>);

impl std::fmt::Debug for PipeNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PipeNet").finish_non_exhaustive()
    }
}

impl PipeNet {
    /// Creates a network with no open ports.
    pub fn new() -> Self {
        Self::default()
    }

    fn open(&self, to: &Endpoint) -> io::Result<DuplexStream> {
        let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
        let connection_refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let ports = self.0.lock();
        ports
            .get(to)
            .ok_or_else(connection_refused)?
            .try_send(server_end)
            .map_err(|_| connection_refused())?;
        Ok(client_end)
    }

    fn bind(&self, endpoint: &Endpoint) -> io::Result<PipeAccept> {
        let mut ports = self.0.lock();
        let mut endpoint = endpoint.clone();
        if port_number(&endpoint)? == 0 {
            let is_free = |port: &i32| !ports.contains_key(&Endpoint::new(endpoint.host(), *port));
            let free_port = (FIRST_EPHEMERAL_PORT..=i32::from(u16::MAX)).find(is_free);
            let free_port = free_port.ok_or_else(|| io::Error::from(io::ErrorKind::AddrInUse))?;
            endpoint = Endpoint::new(endpoint.host(), free_port);
        }
        if ports.get(&endpoint).is_some_and(|port| !port.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, backlog) = mpsc::channel(BACKLOG);
        ports.insert(endpoint.clone(), sender);
        Ok(PipeAccept { port: endpoint.port(), backlog })
    }
}

impl Net for PipeNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let net = self.clone();
        let to = to.clone();
        Box::pin(async move { Ok(Box::new(net.open(&to)?) as Box<dyn Stream>) })
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let net = self.clone();
        let endpoint = endpoint.clone();
        Box::pin(async move { Ok(Box::new(net.bind(&endpoint)?) as Box<dyn Accept>) })
    }
}

struct PipeAccept {
    port: i32,
    backlog: mpsc::Receiver<DuplexStream>,
}

impl Accept for PipeAccept {
    fn port(&self) -> i32 {
        self.port
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            match self.backlog.recv().await {
                Some(stream) => Ok(Accepted { stream: Box::new(stream), from: "pipe".to_owned() }),
                None => Err(io::ErrorKind::AddrInUse.into()),
            }
        })
    }
}

/// Buffer size of a pipe, per direction.
const PIPE_BYTES: usize = 64 << 10;
/// Maximum number of connections waiting to be accepted.
const BACKLOG: usize = 128;
/// The lowest port that can be assigned to a listener that binds to port 0.
const FIRST_EPHEMERAL_PORT: i32 = 40_000;
