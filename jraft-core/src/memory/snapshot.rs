//! In-memory snapshot storage.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use jraft_spi::snapshot::{
    OpenedSnapshot, SnapshotDraft, SnapshotFiles, SnapshotStorage, SnapshotTable, check_names,
};
use jraft_spi::storage::StorageError;

use crate::sync::Mutex;

/// A [`SnapshotStorage`] that keeps one node's latest snapshot in memory.
///
/// Clones share the published snapshot, so a test can restart a node from it.
#[derive(Clone, Debug, Default)]
pub struct MemorySnapshotStorage {
    published: Arc<Mutex<Published>>,
    draft: Arc<Mutex<Content>>,
}

#[derive(Debug, Default)]
struct Published {
    newest: Option<Arc<Snapshot>>,
    /// Whether `newest` came from the leader, and `finish_install` has not been called for it.
    is_install_pending: bool,
}

/// The files of a draft (a snapshot that is still being written). `table`, which lists the files
/// and the last included entry, is set when the draft is sealed, that is, complete.
#[derive(Debug, Default)]
struct Content {
    files: BTreeMap<String, Vec<u8>>,
    table: Option<SnapshotTable>,
}

impl MemorySnapshotStorage {
    /// Creates a storage with no snapshot.
    pub fn new() -> Self {
        Self::default()
    }
}

impl SnapshotStorage for MemorySnapshotStorage {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        let published = self.published.lock();
        let newest = published.newest.clone().map(|newest| newest as Arc<dyn SnapshotFiles>);
        Ok(OpenedSnapshot::new(newest, published.is_install_pending))
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.draft = Arc::default();
        Ok(Box::new(Draft(Arc::clone(&self.draft))))
    }

    fn publish(
        &mut self,
        _draft: Box<dyn SnapshotDraft>,
        is_from_leader: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        let Content { files, table } = std::mem::take(&mut *self.draft.lock());
        let table = table.ok_or_else(|| StorageError::Other("the draft is not sealed".into()))?;
        let index = table.last.id.index;
        let mut published = self.published.lock();
        let snapshot = Arc::new(Snapshot { files, table });
        if let Some(newest) = &published.newest
            && !snapshot.table.supersedes(&newest.table)
        {
            let latest_index = newest.table.last.id.index;
            return Err(StorageError::Other(format!(
                "the new snapshot ends at entry {index}, but the current one ends at entry {latest_index}"
            )));
        }
        *published =
            Published { newest: Some(Arc::clone(&snapshot)), is_install_pending: is_from_leader };
        Ok(snapshot)
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        self.published.lock().is_install_pending = false;
        Ok(())
    }

    /// Does nothing, because a replaced snapshot is freed when its last reference is dropped.
    fn prune(&mut self, _on_freed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        Ok(())
    }
}

struct Draft(Arc<Mutex<Content>>);

impl SnapshotDraft for Draft {
    fn create(&mut self, name: &str) -> io::Result<Box<dyn io::Write + Send>> {
        let mut content = self.0.lock();
        if content.files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        check_names(content.files.keys().map(String::as_str).chain([name]))
            .map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))?;
        content.files.insert(name.to_owned(), Vec::new());
        Ok(Box::new(File { content: Arc::clone(&self.0), name: name.to_owned() }))
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn io::Read + Send>> {
        let file = self.0.lock().files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(io::Cursor::new(file)))
    }

    fn dir(&self) -> Option<&Path> {
        None
    }

    fn seal(&mut self, table: &SnapshotTable) -> Result<(), StorageError> {
        let mut content = self.0.lock();
        if let Some(file) = table.files.iter().find(|file| !content.files.contains_key(&file.name))
        {
            return Err(StorageError::Other(format!("the snapshot has no file {:?}", file.name)));
        }
        content.table = Some(table.clone());
        Ok(())
    }
}

/// A writer for one file of a draft.
struct File {
    content: Arc<Mutex<Content>>,
    name: String,
}

impl io::Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // `publish` moves the files out of `content`, so a later write cannot change the snapshot.
        let mut content = self.content.lock();
        content.files.entry(self.name.clone()).or_default().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct Snapshot {
    files: BTreeMap<String, Vec<u8>>,
    table: SnapshotTable,
}

impl SnapshotFiles for Snapshot {
    fn table(&self) -> &SnapshotTable {
        &self.table
    }

    fn read_at(&self, name: &str, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let file = self.files.get(name).ok_or(io::ErrorKind::NotFound)?;
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(file.len());
        let rest = &file[start..];
        let count = rest.len().min(buf.len());
        buf[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn dir(&self) -> Option<&Path> {
        None
    }
}

#[cfg(test)]
mod tests {
    use jraft_test_support::snapshot_contract;

    use super::MemorySnapshotStorage;

    #[test]
    fn clones_share_state_and_satisfy_contract() {
        for case in snapshot_contract::CASES {
            let storage = MemorySnapshotStorage::new();
            case(&|| Box::new(storage.clone()));
        }
    }
}
