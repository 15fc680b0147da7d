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
use jraft_core::members::Endpoint;
use jraft_core::{Configuration, PeerId};

use super::ports::{reserve_ports, reserve_saved_port};

/// File name of the member list. Its content can be passed to `counter-client` as the list of
/// peers.
const FILE: &str = "peers";
const INITIAL_CONF: &str = "initial_conf";
/// The initial configuration of a node that waits to be added to a group.
const EMPTY_CONF: &str = "-";

/// Loads the members of the cluster in `dir`, or creates `count` members on free ports.
pub(super) fn load_or_create(dir: &Path, count: usize) -> io::Result<Vec<PeerId>> {
    let file = dir.join(FILE);
    let text = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return bootstrap(dir, count),
        text => text?,
    };
    let invalid =
        |reason: &dyn std::fmt::Display| file_error(&file, io::ErrorKind::InvalidData, reason);
    let conf: Configuration = text.trim().parse().map_err(|error| invalid(&error))?;
    if conf.peers().len() < count {
        return Err(invalid(&format!("expected at least {count} nodes, got {text:?}")));
    }
    for peer in conf.peers() {
        if let Err(error) = reserve_port_of(peer) {
            let reason = format!(
                "cannot bind the port of node {peer} ({error}); stop the process that uses it, \
                 possibly another counter-cluster, or use a different data directory"
            );
            return Err(file_error(&file, error.kind(), &reason));
        }
    }
    Ok(conf.peers().to_vec())
}

fn reserve_port_of(peer: &PeerId) -> io::Result<()> {
    match peer.endpoint().to_string().to_socket_addrs()?.next() {
        Some(address) => reserve_saved_port(address),
        None => Ok(()),
    }
}

/// Creates the initial members of a new group.
fn bootstrap(dir: &Path, count: usize) -> io::Result<Vec<PeerId>> {
    let peers: Vec<PeerId> = reserve_ports(count)?.into_iter().map(local_peer).collect();
    let conf = Configuration::new(peers.clone(), Vec::new()).to_string();
    for peer in &peers {
        write_initial_conf(dir, peer, &conf)?;
    }
    save(dir, &peers)?;
    Ok(peers)
}

/// Creates the directory of a new node that waits to be added to the group.
pub(super) fn create_joining_node(dir: &Path) -> io::Result<PeerId> {
    let peer = local_peer(reserve_ports(1)?[0]);
    write_initial_conf(dir, &peer, EMPTY_CONF)?;
    Ok(peer)
}

/// Deletes all of a node's files except `log_file`, which holds the output of its process, and its
/// initial configuration.
pub(super) fn wipe(dir: &Path, peer: &PeerId, log_file: &Path) -> io::Result<()> {
    for entry in fs::read_dir(node_dir(dir, peer))? {
        let path = entry?.path();
        if path.is_dir() {
            fs::remove_dir_all(path)?;
        } else if path != log_file && !path.ends_with(INITIAL_CONF) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Makes a node without data wait to be added to the group when it starts.
pub(super) fn clear_initial_conf(dir: &Path, peer: &PeerId) -> io::Result<()> {
    write_initial_conf(dir, peer, EMPTY_CONF)
}

/// Atomically replaces the member list.
pub(super) fn save(dir: &Path, peers: &[PeerId]) -> io::Result<()> {
    let temp_file = dir.join("peers.new");
    fs::write(&temp_file, Configuration::new(peers.to_vec(), Vec::new()).to_string())?;
    fs::rename(temp_file, dir.join(FILE))
}

/// Returns the data directory of a node.
pub(super) fn node_dir(dir: &Path, peer: &PeerId) -> PathBuf {
    dir.join(format!("node{}", peer.endpoint().port()))
}

/// Returns the initial configuration of a node.
pub(super) fn initial_conf(dir: &Path, peer: &PeerId) -> io::Result<String> {
    fs::read_to_string(node_dir(dir, peer).join(INITIAL_CONF))
}

fn write_initial_conf(dir: &Path, peer: &PeerId, conf: &str) -> io::Result<()> {
    let dir = node_dir(dir, peer);
    fs::create_dir_all(&dir)?;
    fs::write(dir.join(INITIAL_CONF), conf)
}

fn local_peer(port: u16) -> PeerId {
    PeerId::from(Endpoint::new("127.0.0.1", port.into()))
}

fn file_error(file: &Path, kind: io::ErrorKind, reason: &dyn std::fmt::Display) -> io::Error {
    io::Error::new(kind, format!("{}: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn reloads_members_and_reports_port_conflicts() {
        let dir = tempfile::tempdir().unwrap();
        let peers = load_or_create(dir.path(), 3).unwrap();
        assert_eq!(load_or_create(dir.path(), 3).unwrap(), peers);

        let second = peers[1].to_string();
        let listener = TcpListener::bind(&second).unwrap();
        let error = load_or_create(dir.path(), 3).unwrap_err().to_string();
        assert!(error.contains(&format!("the port of node {second} ")), "{error}");
        drop(listener);

        for (text, reason) in [("", "peers: "), ("x", "peers: "), ("a:1,b:1", "at least 3 nodes")] {
            fs::write(dir.path().join(FILE), text).unwrap();
            let error = load_or_create(dir.path(), 3).unwrap_err().to_string();
            assert!(error.contains(reason), "{text:?}: {error}");
        }
    }

    #[test]
    fn only_initial_members_get_initial_conf() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        let mut peers = load_or_create(path, 3).unwrap();
        let conf = Configuration::new(peers.clone(), Vec::new()).to_string();
        assert!(peers.iter().all(|peer| initial_conf(path, peer).unwrap() == conf));

        peers[1] = create_joining_node(path).unwrap();
        save(path, &peers).unwrap();
        assert_eq!(load_or_create(path, 3).unwrap(), peers);
        assert_eq!(initial_conf(path, &peers[1]).unwrap(), "-");
        assert_eq!(initial_conf(path, &peers[2]).unwrap(), conf);

        let data_dir = node_dir(path, &peers[2]);
        let log_file = data_dir.join("server.log");
        fs::write(&log_file, "x").unwrap();
        fs::write(data_dir.join("raft_meta"), "x").unwrap();
        fs::create_dir(data_dir.join("log")).unwrap();
        wipe(path, &peers[2], &log_file).unwrap();
        assert_eq!(initial_conf(path, &peers[2]).unwrap(), conf);
        clear_initial_conf(path, &peers[2]).unwrap();
        assert_eq!(initial_conf(path, &peers[2]).unwrap(), "-");
        assert_eq!(
            fs::read_dir(&data_dir).unwrap().count(),
            2,
            "only `server.log` and `initial_conf` must remain"
        );
    }
}
