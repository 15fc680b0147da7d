//! Term and vote in the reference's file `raft_meta` (`LocalRaftMetaStorage`), always synced, file and directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::entity::{PeerId, Term};
use jraft_spi::storage::{
    Durable, ForcedConfiguration, LogDivergence, RaftMeta, RaftMetaStorage, StorageError,
};
use jraft_spi::{ClusterId, pb};
use prost::Message;

use crate::disk::{Context, Disk, make_dir, read_small, replace_small};
use crate::proto_file;

/// Keeps a [`RaftMeta`] in `<dir>/raft_meta`, byte for byte as Java does.
pub struct FileMetaStorage {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    failed: Option<StorageError>,
}

impl FileMetaStorage {
    /// The metadata in `dir`, which is made when it is needed.
    pub fn new(disk: Arc<dyn Disk>, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        let path = dir.join(FILE_NAME);
        Self { disk, dir, path, failed: None }
    }

    /// Where it is kept.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether anything was ever saved.
    pub fn exists(&self) -> Result<bool, StorageError> {
        self.disk.exists(&self.path).context("look for", &self.path)
    }

    fn try_load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        make_dir(&*self.disk, &self.dir)?;
        if !self.exists()? {
            return Ok(None);
        }
        let bytes = read_small(&*self.disk, &self.path, MAX_BYTES)?;
        let meta = decode(&bytes).map_err(|what| self.damaged(what))?;
        if meta.term > Term::MAX {
            // Peers refuse such a term, so this node could not take part: it must not start.
            return Err(self.damaged(beyond_last(meta.term)));
        }
        if let Some(index) = skipped_entry(&bytes) {
            return Err(StorageError::Other(format!(
                "{} lists entry {index} for `jraft-admin skip`, which this version does not \
                 support: applying the entry would make this member diverge. Start the previous \
                 version, finish the `skip` if it was interrupted, run `jraft-admin snapshot` for \
                 this member (`max_snapshots` times, with a write in between), and upgrade \
                 again. Or, if the leader has already skipped the entry, start this member with \
                 an empty data directory",
                self.path.display()
            )));
        }
        // A vote that a killed process wrote but did not sync would be believed here and lost at a later power
        // cut; and a page that failed to reach the disk once counts as clean. So it is written and synced anew.
        replace_small(&*self.disk, &self.path, &bytes)?;
        Ok(Some(meta))
    }

    fn try_save(&self, meta: &RaftMeta) -> Result<(), StorageError> {
        if meta.term > Term::MAX {
            return Err(StorageError::Other(beyond_last(meta.term)));
        }
        replace_small(&*self.disk, &self.path, &encode(meta)?)
    }

    fn damaged(&self, what: String) -> StorageError {
        let file = self.path.clone();
        let group = String::new();
        let index = 0.into();
        StorageError::Corrupt { file, offset: 0, group, index, reason: what }
    }

    /// Runs `call` unless an earlier one failed: after a failure the storage is not used again. A full disk is no such failure.
    fn guarded<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let result = call(self);
        self.failed = result.as_ref().err().filter(|error| !error.is_full()).cloned();
        result
    }
}

impl RaftMetaStorage for FileMetaStorage {
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        self.guarded(Self::try_load)
    }

    fn save(&mut self, meta: &RaftMeta, done: Durable) {
        let result = self.guarded(|this| this.try_save(meta));
        done.finish(result);
    }
}

fn encode(meta: &RaftMeta) -> Result<Vec<u8>, StorageError> {
    let term = i64::try_from(meta.term.0).map_err(|_| {
        StorageError::Other(format!("term {} is too large for raft_meta", meta.term))
    })?;
    let vote = meta.voted_for.clone().unwrap_or_else(PeerId::empty);
    let message = pb::StablePbMeta {
        term: Some(term),
        votedfor: Some(vote.to_string()),
        longest_lease_ms: Some(meta.longest_lease_ms).filter(|longest| *longest != 0),
        cluster_id: meta.cluster_id.to_wire().collect(),
        incarnation: Some(meta.incarnation).filter(|number| *number != 0),
        forced_conf: meta.forced_conf.as_ref().map(|reset| reset.members.to_string()),
        forced_conf_term: meta.forced_conf.as_ref().map(|reset| reset.up_to_term.0),
        diverged_leader: meta.divergence.as_ref().map(|other| other.leader.to_string()),
        diverged_index: meta.divergence.as_ref().map(|other| other.index.0),
        ..Default::default()
    };
    let mut bytes = message.encode_to_vec();
    let voted_for = meta.voted_for.clone();
    // What SOFAJRaft could have written looks as if it had.
    if *meta != (RaftMeta::new(meta.term, voted_for)) {
        bytes.extend(checksum_field(crc32fast::hash(&bytes)));
    }
    Ok(proto_file::write(MESSAGE_NAME, &bytes))
}

/// The checksum as it stands at the end of the message.
fn checksum_field(checksum: u32) -> Vec<u8> {
    pb::StablePbMeta { checksum: Some(checksum), ..Default::default() }.encode_to_vec()
}

fn beyond_last(term: Term) -> String {
    format!("term {term} is beyond the last term, {}", Term::MAX)
}

fn decode(bytes: &[u8]) -> Result<RaftMeta, String> {
    let message = proto_file::read(MESSAGE_NAME, bytes)?;
    let meta = pb::StablePbMeta::decode(message).map_err(|error| error.to_string())?;
    if let Some(checksum) = meta.checksum {
        let rest = message.strip_suffix(&checksum_field(checksum)[..]);
        if rest.map(crc32fast::hash) != Some(checksum) {
            return Err("its checksum is wrong".to_owned());
        }
    }
    let (Some(term), Some(vote)) = (meta.term, meta.votedfor) else {
        return Err("it lacks the term or the vote".to_owned());
    };
    let term = u64::try_from(term).map_err(|_| format!("term {term} is negative"))?;
    let vote: PeerId = vote.parse().map_err(|error| format!("its vote: {error}"))?;
    let voted_for = Some(vote).filter(|vote| !vote.is_empty());
    let longest_lease_ms = meta.longest_lease_ms.unwrap_or_default();
    let cluster_id = ClusterId::from_wire(&meta.cluster_id);
    let reset = match meta.forced_conf.as_deref().zip(meta.forced_conf_term) {
        Some((members, at)) => {
            let members = members.parse().map_err(|error| format!("its members: {error}"))?;
            Some(ForcedConfiguration { members, up_to_term: Term(at) })
        }
        None => None,
    };
    let divergence = match meta.diverged_leader.as_deref().zip(meta.diverged_index) {
        Some((leader, index)) => {
            let leader = leader.parse().map_err(|error| format!("another leader: {error}"))?;
            Some(LogDivergence { leader, index: index.into() })
        }
        None => None,
    };
    let term = Term(term);
    let incarnation = meta.incarnation.unwrap_or_default();
    Ok(RaftMeta {
        term,
        voted_for,
        longest_lease_ms,
        cluster_id,
        forced_conf: reset,
        incarnation,
        divergence,
    })
}

/// The first entry that an earlier version has skipped, or was about to skip.
///
/// This version would apply the entry, and diverge from the members that skipped it. That includes
/// an unfinished `skip`, which may have reached other members.
fn skipped_entry(bytes: &[u8]) -> Option<u64> {
    let meta = pb::StablePbMeta::decode(proto_file::read(MESSAGE_NAME, bytes).ok()?).ok()?;
    meta.skipped.first().or_else(|| meta.skip_pending.first()).copied()
}

const FILE_NAME: &str = "raft_meta";
const MESSAGE_NAME: &str = "jraft.StablePBMeta";
/// Far above the longest text of a peer.
const MAX_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests;
