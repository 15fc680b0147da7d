//! TCP ports for nodes that must know their address before they listen.

use tokio::net::TcpSocket;

/// Reserves a port until it is dropped, so that the operating system does not assign it to another
/// socket.
///
/// Its socket is bound but does not listen, so a node, which sets `SO_REUSEADDR`, can listen there.
pub(crate) struct ReservedPort(TcpSocket);

impl ReservedPort {
    pub(crate) fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([0, 0, 0, 0], 0).into()).unwrap();
        Self(socket)
    }

    pub(crate) fn number(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }

    /// Returns `127.0.0.1:<port>`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number())
    }
}
