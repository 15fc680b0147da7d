//! Partitions without privileges: a TCP proxy listens on the Raft address of each machine.
//!
//! All connections come from 127.0.0.1, so the proxy looks up the connecting process in `/proc`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

use jraft_test_support::ports::ReservedPort;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::support::Machine;

/// The Raft addresses of the connecting machine and of the accepting one.
type Link = (String, String);
type Cuts = watch::Receiver<BTreeSet<Link>>;

/// The proxies of a cluster. A link that is cut delays its data until it is restored, as TCP does
/// when packets are dropped. Clients and administrative commands are never cut off.
pub(super) struct Network {
    runtime: Runtime,
    cuts: watch::Sender<BTreeSet<Link>>,
    ports: Vec<ReservedPort>,
}

impl Network {
    pub(super) fn new() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        Self { runtime, cuts: watch::Sender::default(), ports: Vec::new() }
    }

    /// Puts a proxy in front of a machine that has not started yet.
    pub(super) fn attach(&mut self, machine: &mut Machine) {
        let port = ReservedPort::new();
        let (raft, target, cuts) = (machine.raft.clone(), port.address(), self.cuts.subscribe());
        machine.add_args(&["--raft-listen", &target]);
        self.ports.push(port);
        let listener = self.runtime.block_on(TcpListener::bind(&raft)).unwrap();
        self.runtime.spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                tokio::spawn(proxy(stream, raft.clone(), target.clone(), cuts.clone()));
            }
        });
    }

    /// Stops the traffic between two machines, in both directions.
    pub(super) fn cut(&self, a: &Machine, b: &Machine) {
        let links = [(a.raft.clone(), b.raft.clone()), (b.raft.clone(), a.raft.clone())];
        self.cuts.send_modify(|cuts| cuts.extend(links));
    }

    /// Restores all links.
    pub(super) fn heal(&self) {
        self.cuts.send_modify(BTreeSet::clear);
    }
}

async fn proxy(mut client: TcpStream, raft: String, target: String, cuts: Cuts) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from, to) = (client.peer_addr()?, client.local_addr()?);
    let source = tokio::task::spawn_blocking(move || source_machine(from, to)).await??;
    let link = (source.unwrap_or_default(), raft);
    let ((client_in, client_out), (server_in, server_out)) = (client.split(), server.split());
    tokio::select! {
        result = relay(client_in, server_out, &link, cuts.clone()) => result,
        result = relay(server_in, client_out, &link, cuts) => result,
    }
}

async fn relay(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: &Link,
    mut cuts: Cuts,
) -> io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let result = from.read(&mut buffer).await;
        cuts.wait_for(|cuts| !cuts.contains(link)).await.map(drop).map_err(io::Error::other)?;
        match result? {
            0 => return Ok(()),
            len => to.write_all(&buffer[..len]).await?,
        }
    }
}

/// Returns the Raft address of the machine that opened a connection, or `None` for another process.
fn source_machine(from: SocketAddr, to: SocketAddr) -> io::Result<Option<String>> {
    // A read of the table can miss a row while other sockets open and close.
    let inode = (0..3).find_map(|_| socket_inode(from, to)).ok_or(io::ErrorKind::NotFound)?;
    let socket = format!("socket:[{inode}]");
    let raft_of_owner = |process: &Path| {
        let command_line = fs::read_to_string(process.join("cmdline")).ok()?;
        let raft = command_line.split('\0').skip_while(|arg| *arg != "--raft").nth(1)?;
        let files = fs::read_dir(process.join("fd")).ok()?.flatten();
        let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        targets.any(|target| target == Path::new(&socket)).then(|| raft.to_owned())
    };
    Ok(fs::read_dir("/proc")?.flatten().find_map(|process| raft_of_owner(&process.path())))
}

fn socket_inode(from: SocketAddr, to: SocketAddr) -> Option<String> {
    const ESTABLISHED: &str = "01";
    let host = u32::from_ne_bytes([127, 0, 0, 1]);
    let row = format!("{host:08X}:{:04X} {host:08X}:{:04X} {ESTABLISHED}", from.port(), to.port());
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    Some(table.lines().find(|line| line.contains(&row))?.split_whitespace().nth(9)?.to_owned())
}
