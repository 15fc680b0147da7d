//! A snapshot that a test serves in place of a leader.

use std::collections::BTreeMap;

use jraft_core::members::ConfigurationEntry;
use jraft_core::snapshot::{FileChecksum, SnapshotFile, SnapshotTable};
use jraft_core::{Configuration, LogId, LogIndex, RaftError, Status, Term};
use jraft_spi::message::{
    GetFileRequest, GetFileResponse, InstallSnapshotRequest, RaftRequest, RaftResponse,
};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::{TABLE_NAME, sha256};

use super::PEERS;
use super::transport::RpcResult;

/// A leader's snapshot: its table of contents, and the bytes served for each file.
#[derive(Clone, Default)]
pub(crate) struct RemoteSnapshot {
    /// Lists the files. `table.last` holds the last included log ID and the configuration.
    pub(crate) table: SnapshotTable,
    pub(crate) files: BTreeMap<String, Vec<u8>>,
}

impl RemoteSnapshot {
    /// Creates a snapshot with one file, `state`, which contains `text`. The last included entry
    /// has index `index` and term 1.
    pub(crate) fn new(index: u64, text: &str) -> Self {
        let id = LogId::new(LogIndex(index), Term(1));
        let conf = PEERS.join(",").parse().unwrap();
        let last = ConfigurationEntry::new(id, conf, Configuration::default());
        let mut snapshot =
            Self { table: SnapshotTable { last, ..Default::default() }, ..Self::default() };
        snapshot.add("state", text.as_bytes());
        snapshot
    }

    /// Adds a file to the snapshot.
    pub(crate) fn add(&mut self, name: &str, bytes: &[u8]) {
        let size_and_crc = Some(FileChecksum::from_reader(bytes).unwrap());
        let sha256 = sha256(|writer| writer.write_all(bytes)).ok();
        let name = name.to_owned();
        let file =
            SnapshotFile { name: name.clone(), size_and_crc, sha256, ..SnapshotFile::default() };
        self.table.files.push(file);
        self.files.insert(name, bytes.to_vec());
    }

    /// Responds to a GetFile request as a leader that serves this snapshot would.
    pub(crate) fn serve_chunk(&self, get: &GetFileRequest) -> RpcResult {
        let table = self.table.encode();
        let file = if get.name == TABLE_NAME { Some(&table) } else { self.files.get(&get.name) };
        let Some(file) = file else {
            let message = format!("Fail to read filename={}", get.name);
            return Err(RpcError::Remote(Status::new(RaftError::EIO, message)));
        };
        let rest = &file[file.len().min(get.offset as usize)..];
        let data = &rest[..rest.len().min(get.count as usize)];
        let eof = data.len() == rest.len();
        Ok(RaftResponse::GetFile(GetFileResponse { data: data.to_vec().into(), eof }))
    }

    /// Returns the InstallSnapshot request that `leader` would send.
    pub(crate) fn request(&self, leader: &str, term: u64) -> RaftRequest {
        RaftRequest::InstallSnapshot(InstallSnapshotRequest {
            is_reservation: false,
            history_id: Default::default(),
            group: "scripted".parse().unwrap(),
            server: leader.parse().unwrap(),
            peer: PEERS[1].parse().unwrap(),
            term: Term(term),
            last: self.table.last.clone().into(),
            // The reader ID, 5, is arbitrary: `serve_chunk` ignores it.
            uri: format!("remote://{leader}/5").parse().unwrap(),
        })
    }
}
