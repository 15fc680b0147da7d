//! Reserves loopback ports for processes that are stopped and restarted.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use tokio::net::TcpSocket;

/// Below the ephemeral ports, so that no outgoing connection takes the port of a stopped process.
const PORTS: Range<u16> = 11_000..13_000;

/// A TCP port that no other test uses until this is dropped. The UDP port with the same number
/// serves as a lock between processes.
pub(crate) struct Port(UdpSocket);

impl Port {
    /// Returns the value of a series at this status port, or 0 if it is absent.
    pub(crate) fn metric(&self, series: &str) -> usize {
        let mut socket = std::net::TcpStream::connect(self.address()).unwrap();
        let request = format!("GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", self.address());
        std::io::Write::write_all(&mut socket, request.as_bytes()).unwrap();
        let (text, prefix) = (std::io::read_to_string(socket).unwrap(), format!("jraft_{series} "));
        text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn reserve() -> Self {
        let first = fastrand::u16(PORTS);
        (first..PORTS.end).chain(PORTS.start..first).find_map(Self::lock).expect("a free port")
    }

    fn lock(port: u16) -> Option<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let lock = UdpSocket::bind(address).ok()?;
        // The probe must not listen: a child that another thread spawns inherits it until `exec`.
        let probe = TcpSocket::new_v4().ok()?;
        probe.set_reuseaddr(true).ok()?;
        probe.bind(address).ok().map(|()| Self(lock))
    }

    /// Returns `127.0.0.1:PORT`.
    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}
