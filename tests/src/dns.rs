//! A network with DNS records that a test controls.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use jraft_core::RuntimeBuilder;
use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Accept, Net, Stream};

use crate::world::World;

/// The network of a [`World`], in which names resolve to addresses with port 1.
pub struct Dns {
    net: Arc<dyn Net>,
    records: Mutex<BTreeMap<String, Vec<SocketAddr>>>,
}

impl Dns {
    /// Creates a network without records.
    pub fn new(world: &World) -> Arc<Self> {
        Arc::new(Self { net: world.net(), records: Mutex::default() })
    }

    /// Makes `name` resolve to `10.0.0.N` for each of `hosts`.
    pub fn set(&self, name: &str, hosts: &[u8]) {
        let addresses = hosts.iter().map(|host| ([10, 0, 0, *host], 1).into());
        self.records.lock().unwrap().insert(name.to_owned(), addresses.collect());
    }

    /// Adds an address of any form to `name`.
    pub fn add(&self, name: &str, address: &str) {
        self.records
            .lock()
            .unwrap()
            .entry(name.to_owned())
            .or_default()
            .push(address.parse().unwrap());
    }

    /// Returns the builder of a runtime that uses these records.
    pub fn runtime(self: &Arc<Self>, world: &World) -> RuntimeBuilder {
        world.runtime().transport(Arc::<Self>::clone(self))
    }
}

impl Net for Dns {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.net.connect(to)
    }

    fn addresses(&self, name: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        ready(Ok(self.records.lock().unwrap().get(name.host()).cloned().unwrap_or_default()))
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.net.listen(endpoint)
    }
}
