//! Reserves TCP ports of 127.0.0.1 for nodes that are stopped and restarted.
//!
//! Binding port 0 is not enough: the addresses of a group are needed before its nodes start, and
//! the port of a stopped node must stay free until it restarts.
//!
//! - The ports lie below the default range of ephemeral ports (from 32768 on Linux, from 49152 on
//!   macOS and Windows), so no outgoing connection takes one.
//! - The ports are divided into blocks. A process locks a block by binding a UDP socket to the
//!   block's first port number. Only one process can do so, and it keeps the socket until it exits.
//! - A process never returns the same port twice.
//!
//! The test `processes_starting_at_same_block_get_distinct_ports` checks these rules.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::net::TcpSocket;

use crate::{platform, real_time};

const FIRST_PORT: u16 = 20_000;
const BLOCKS: u16 = 600;
const BLOCK_SIZE: u16 = 20;

/// Reserves `count` unused TCP ports of 127.0.0.1 until this process exits.
///
/// The ports are sorted, to match the order of members in reports. While they are reserved, no
/// other call returns them, in this or any other process.
///
/// # Errors
/// Returns an error if all ports from 20000 to 31999 are in use or reserved.
pub fn reserve_ports(count: usize) -> io::Result<Vec<u16>> {
    // Start at a random block, so that the ports of a stopped cluster, which it needs again when it
    // restarts, are unlikely to be taken by another process.
    let first_block = (real_time::random() % u64::from(BLOCKS)) as u16;
    let mut reservations = reservations();
    let ports = (0..count).map(|_| reservations.next_port(first_block));
    let mut ports = ports.collect::<io::Result<Vec<_>>>()?;
    ports.sort_unstable();
    Ok(ports)
}

/// Reserves a port that an earlier process got from [`reserve_ports`]. If another process now holds
/// the lock on the port's block, this function only checks that the port is unused.
///
/// # Errors
/// Returns an error if the port is in use.
pub(super) fn reserve_saved_port(address: SocketAddr) -> io::Result<()> {
    if let Some(offset) = address.port().checked_sub(FIRST_PORT) {
        reservations().lock_block(offset / BLOCK_SIZE);
    }
    check_unused(address)
}

fn reservations() -> MutexGuard<'static, Reservations> {
    static RESERVATIONS: Mutex<Reservations> = Mutex::new(Reservations::new());
    RESERVATIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The blocks that a process has locked.
struct Reservations {
    locks: Vec<UdpSocket>,
    /// The ports of the current block that were not returned yet.
    unused: Range<u16>,
}

impl Reservations {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn next_port(&mut self, first_block: u16) -> io::Result<u16> {
        let mut blocks = (first_block..BLOCKS).chain(0..first_block);
        loop {
            // Unrelated programs do not respect the block locks, so check each port.
            let is_unused = |port: &u16| check_unused((Ipv4Addr::LOCALHOST, *port).into()).is_ok();
            if let Some(port) = self.unused.find(is_unused) {
                return Ok(port);
            }
            let Some(ports) = blocks.find_map(|block| self.lock_block(block)) else {
                return Err(io::Error::other("no free ports between 20000 and 32000"));
            };
            self.unused = ports;
        }
    }

    /// Returns the ports of the block, or `None` if it is locked already or does not exist.
    fn lock_block(&mut self, block: u16) -> Option<Range<u16>> {
        if block >= BLOCKS {
            return None;
        }
        let first = FIRST_PORT + block * BLOCK_SIZE;
        self.locks.push(UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?);
        Some(first..first + BLOCK_SIZE)
    }
}

/// Checks that the address can be bound, without listening on it. A child process that another
/// thread spawns at this moment inherits the socket until it calls `exec`. If the socket were
/// listening, no other socket could bind the port during that time.
fn check_unused(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    platform::allow_rebinding(&socket)?;
    socket.bind(address)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn processes_starting_at_same_block_get_distinct_ports() {
        let mut processes = [Reservations::new(), Reservations::new()];
        let ports: BTreeSet<u16> = (0..100)
            .map(|iteration| processes[iteration % 2].next_port(BLOCKS - 1).unwrap())
            .collect();
        assert_eq!(ports.len(), 100, "{ports:?}");
        assert!(ports.iter().all(|port| (20_000..32_000).contains(port)), "{ports:?}");
    }

    #[test]
    fn skips_port_in_use() {
        let [used, unused] = reserve_ports(2).unwrap().try_into().unwrap();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, used)).unwrap();
        let mut process = Reservations { locks: Vec::new(), unused: used..used + 1 };
        assert_ne!(process.next_port(0).unwrap(), used);
        process.unused = unused..unused + 1;
        assert_eq!(process.next_port(0).unwrap(), unused);
    }
}
