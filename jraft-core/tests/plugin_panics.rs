//! A panic in user-supplied code stops the node, and no caller hangs. The tests cover a transport,
//! a log, and a factory of `UserProcessor`s (handlers of application requests).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::support::transport::TestTransport;
use crate::support::{
    Sum, UnusedProcessor, encode_number, in_virtual_time, runtime, runtime_with_rpc, test_options,
};
use bytes::Bytes;
use jraft_core::memory::MemoryLogEngine;
use jraft_core::status::Role;
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, LogStorage, OpenedLog, RaftMetaStorage, ReadLimit,
    SharedLogEngine, StorageError, SyncCallback,
};
use jraft_core::{GroupId, LogIndex, Node, RaftError, RaftGroupService};

#[test]
fn transport_panic_stops_node() {
    in_virtual_time(async {
        let transport = TestTransport::default();
        transport.set_handler(|_, _| panic!("injected transport panic"));
        let runtime = runtime_with_rpc(transport);
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1,b:1");
        let builder = builder.runtime(&runtime).in_memory().options(test_options());
        let service = builder.start(Sum::default()).await.unwrap();
        let reason = service.stopped().await;
        assert!(reason.is(RaftError::EINTERNAL), "{reason}");
        assert_eq!(service.node().status().role, Role::Error);
        service.shutdown().await.unwrap();
    });
}

/// An in-memory log engine. Reads always panic, and writes panic unless `can_write` is set.
struct PanickingEngine {
    inner: MemoryLogEngine,
    can_write: bool,
}

struct PanickingLog {
    inner: Box<dyn LogStorage>,
    can_write: bool,
}

struct PanickingReader(Arc<dyn LogReader>);

impl LogEngine for PanickingEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let OpenedLog { storage, reader, recovered, .. } = self.inner.open(group)?;
        let storage = PanickingLog { inner: storage, can_write: self.can_write };
        Ok(OpenedLog::new(Box::new(storage), Arc::new(PanickingReader(reader)), recovered))
    }

    fn sync(&mut self, done: SyncCallback) {
        self.inner.sync(done);
    }
}

impl RaftMetaStorage for PanickingLog {
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError> {
        self.inner.load_meta()
    }

    fn save_meta(&mut self, meta: &[u8]) -> Result<(), StorageError> {
        self.inner.save_meta(meta)
    }
}

impl LogStorage for PanickingLog {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        assert!(self.can_write, "injected log panic");
        self.inner.append(entries)
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        self.inner.truncate_prefix(first_kept)
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        self.inner.truncate_suffix(last_kept)
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        self.inner.reset(next)
    }
}

impl LogReader for PanickingReader {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let _ = (from, limit, out, &self.0);
        panic!("injected reader panic");
    }
}

#[test]
fn log_write_panic_stops_node() {
    in_virtual_time(async {
        let runtime = runtime();
        let engine = SharedLogEngine::new(PanickingEngine {
            inner: MemoryLogEngine::new(),
            can_write: false,
        });
        let start = |address: &str| {
            let builder = RaftGroupService::builder("g", address).initial_conf(address);
            let builder = builder.runtime(&runtime).in_memory().options(test_options());
            builder.log_engine(&engine).start(Sum::default())
        };
        let service = start("a:1").await.unwrap();
        let reason = service.stopped().await;
        assert!(reason.is(RaftError::EIO), "{reason}");
        service.shutdown().await.unwrap();
        // The log worker has exited. Later callers get an error instead of waiting.
        let error = start("a:1").await.unwrap_err();
        assert!(error.to_string().contains("the log is closed"), "{error}");
    });
}

#[test]
fn log_read_panic_stops_node() {
    in_virtual_time(async {
        let runtime = runtime();
        let engine = SharedLogEngine::new(PanickingEngine {
            inner: MemoryLogEngine::new(),
            can_write: true,
        });
        let start = || {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory().options(test_options());
            builder.log_engine(&engine).start(Sum::default())
        };
        let service = start().await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
        assert_eq!(service.node().propose::<i64>(encode_number(1)).await.unwrap(), 1);
        service.shutdown().await.unwrap();
        // After the restart, the node reads its entries from the log to apply them again, and the
        // reader panics.
        let service = start().await.unwrap();
        let reason = service.stopped().await;
        assert!(reason.is(RaftError::ESTATEMACHINE), "{reason}");
        service.shutdown().await.unwrap();
    });
}

#[test]
fn panic_during_start_releases_resources() {
    in_virtual_time(async {
        let runtime = runtime();
        let builder = || {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            builder.runtime(&runtime).in_memory().options(test_options())
        };
        let panicking_factory =
            |_: &Node| -> UnusedProcessor { panic!("injected processor panic") };
        builder().user_processor(panicking_factory).start(Sum::default()).await.unwrap_err();
        assert!(runtime.nodes().is_empty());
        let service = builder()
            .start(Sum::default())
            .await
            .expect("the failed start must release the address");
        service.shutdown().await.unwrap();
        let drop_result = catch_unwind(AssertUnwindSafe(|| drop(runtime)));
        assert!(drop_result.is_ok());
    });
}
