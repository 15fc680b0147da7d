//! TCP ports for nodes that must know their address before they listen.

use tokio::net::TcpSocket;

/// A port reservation. Until this value is dropped, the operating system does not assign the port
/// to another socket.
///
/// The reserving socket is bound but does not listen. A node can therefore still listen on the
/// port, because both sockets set `SO_REUSEADDR`.
pub struct ReservedPort(TcpSocket);

impl ReservedPort {
    /// Reserves a free port.
    #[expect(clippy::new_without_default, reason = "a reservation has no default value")]
    pub fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([0, 0, 0, 0], 0).into()).unwrap();
        Self(socket)
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }

    /// Returns `127.0.0.1:<port>`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number())
    }
}
