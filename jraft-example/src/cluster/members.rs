//! The on-disk member list of a demo cluster.
//!
//! The Raft log contains the members' addresses, so a restarted cluster needs its old ports. The
//! file `peers` lists them. Each member has a directory named after its port, in which
//! `initial_conf` holds the configuration to start with: the initial members, or `-` for a node
//! that was added later.

use std::io;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};

use fs_err as fs;
use jraft_core::PeerId;
use jraft_core::members::{Configuration, Endpoint};

use super::ports::{free_ports, reserve_again};

/// Name of the member list, which is in the format of `counter-client`'s peer argument.
const FILE: &str = "peers";
const INITIAL_CONF: &str = "initial_conf";
/// The initial configuration of a node that waits to be added to a group.
const EMPTY_CONF: &str = "-";

/// Loads the members of the cluster in `folder`, or creates `count` members on free ports.
pub(super) fn load_or_create(folder: &Path, count: usize) -> io::Result<Vec<PeerId>> {
    let file = folder.join(FILE);
    let text = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return bootstrap(folder, count),
        text => text?,
    };
    let invalid =
        |reason: &dyn std::fmt::Display| in_file(&file, io::ErrorKind::InvalidData, reason);
    let conf: Configuration = text.trim().parse().map_err(|error| invalid(&error))?;
    if conf.peers().len() < count {
        return Err(invalid(&format!("expected at least {count} nodes, got {text:?}")));
    }
    for peer in conf.peers() {
        let addresses = peer.endpoint().to_string().to_socket_addrs();
        addresses.and_then(|all| all.take(1).try_for_each(reserve_again)).map_err(|error| {
            let reason = format!(
                "cannot bind the port of node {peer} ({error}); stop the process that uses it, \
                 possibly another counter-cluster, or use a different data directory"
            );
            in_file(&file, error.kind(), &reason)
        })?;
    }
    Ok(conf.peers().to_vec())
}

/// Creates the initial members of a new group.
fn bootstrap(folder: &Path, count: usize) -> io::Result<Vec<PeerId>> {
    let peers: Vec<PeerId> = free_ports(count)?.into_iter().map(peer_on).collect();
    let conf = Configuration::new(peers.clone(), Vec::new()).to_string();
    peers.iter().try_for_each(|peer| write_initial_conf(folder, peer, &conf))?;
    save(folder, &peers)?;
    Ok(peers)
}

/// Creates the directory of a new node that waits to be added to the group.
pub(super) fn new_member(folder: &Path) -> io::Result<PeerId> {
    let peer = peer_on(free_ports(1)?[0]);
    write_initial_conf(folder, &peer, EMPTY_CONF)?;
    Ok(peer)
}

/// Deletes all of a node's files except its output, `printed`. On restart, the node waits to be
/// added to the group.
pub(super) fn wipe(folder: &Path, peer: &PeerId, printed: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder_of(folder, peer))? {
        let path = entry?.path();
        match path.is_dir() {
            true => fs::remove_dir_all(path)?,
            false if path == printed => {}
            false => fs::remove_file(path)?,
        }
    }
    write_initial_conf(folder, peer, EMPTY_CONF)
}

/// Atomically replaces the member list.
pub(super) fn save(folder: &Path, peers: &[PeerId]) -> io::Result<()> {
    let draft = folder.join("peers.new");
    fs::write(&draft, Configuration::new(peers.to_vec(), Vec::new()).to_string())?;
    fs::rename(draft, folder.join(FILE))
}

/// Returns the data directory of a node.
pub(super) fn folder_of(folder: &Path, peer: &PeerId) -> PathBuf {
    folder.join(format!("node{}", peer.endpoint().port()))
}

/// Returns the initial configuration of a node.
pub(super) fn initial_conf(folder: &Path, peer: &PeerId) -> io::Result<String> {
    fs::read_to_string(folder_of(folder, peer).join(INITIAL_CONF))
}

fn write_initial_conf(folder: &Path, peer: &PeerId, conf: &str) -> io::Result<()> {
    let folder = folder_of(folder, peer);
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(INITIAL_CONF), conf)
}

fn peer_on(port: u16) -> PeerId {
    PeerId::from(Endpoint::new("127.0.0.1", port.into()))
}

fn in_file(file: &Path, kind: io::ErrorKind, reason: &dyn std::fmt::Display) -> io::Error {
    io::Error::new(kind, format!("{}: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn reloads_members_and_reports_port_conflicts() {
        let folder = tempfile::tempdir().unwrap();
        let peers = load_or_create(folder.path(), 3).unwrap();
        assert_eq!(load_or_create(folder.path(), 3).unwrap(), peers);

        let second = peers[1].to_string();
        let held = TcpListener::bind(&second).unwrap();
        let error = load_or_create(folder.path(), 3).unwrap_err().to_string();
        assert!(error.contains(&format!("the port of node {second} ")), "{error}");
        drop(held);

        for (text, reason) in [("", "peers: "), ("x", "peers: "), ("a:1,b:1", "at least 3 nodes")] {
            fs::write(folder.path().join(FILE), text).unwrap();
            let error = load_or_create(folder.path(), 3).unwrap_err().to_string();
            assert!(error.contains(reason), "{text:?}: {error}");
        }
    }

    #[test]
    fn only_initial_members_get_an_initial_conf() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let mut peers = load_or_create(path, 3).unwrap();
        let first = Configuration::new(peers.clone(), Vec::new()).to_string();
        assert!(peers.iter().all(|peer| initial_conf(path, peer).unwrap() == first));

        peers[1] = new_member(path).unwrap();
        save(path, &peers).unwrap();
        assert_eq!(load_or_create(path, 3).unwrap(), peers);
        assert_eq!(initial_conf(path, &peers[1]).unwrap(), "-");
        assert_eq!(initial_conf(path, &peers[2]).unwrap(), first);

        let own = folder_of(path, &peers[2]);
        let printed = own.join("server.log");
        fs::write(&printed, "x").unwrap();
        fs::write(own.join("raft_meta"), "x").unwrap();
        fs::create_dir(own.join("log")).unwrap();
        wipe(path, &peers[2], &printed).unwrap();
        assert_eq!(initial_conf(path, &peers[2]).unwrap(), "-");
        assert_eq!(fs::read_dir(&own).unwrap().count(), 2, "server.log and initial_conf are left");
    }
}
