//! Lists the transfers that a node is sending, for its report.

use std::sync::{Arc, Weak};

use jraft_consensus::health::report::in_millis;
use jraft_consensus::{TransferKind, TransferReport};
use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;
use jraft_spi::snapshot::SnapshotFiles;

use super::served::ServedSnapshot;
use crate::node::NodeImpl;
use crate::sync::Mutex;
use crate::worker::snapshot::export::Export;

/// What a transfer sends.
pub(super) enum Content {
    Files(Arc<ServedSnapshot>),
    Stream(Arc<Export>),
}

/// Keeps a transfer in the report of its node, until it is dropped.
pub(crate) struct ListedTransfer {
    /// The report at its start.
    initial: TransferReport,
    started_at: MonoTime,
    content: Content,
}

#[derive(Default)]
pub(crate) struct Transfers(Mutex<Vec<Weak<ListedTransfer>>>);

impl NodeImpl {
    /// Lists the transfer that has just started to `peer`.
    pub(super) fn list_transfer(&self, peer: &PeerId, content: Content) -> Arc<ListedTransfer> {
        let (kind, restarts) = self.with_state(|state| state.transfer_kind_and_restarts(peer));
        self.list(kind, Some(peer.clone()), restarts, content)
    }

    /// Lists `export` as a part of a backup that has started again `restarts` times.
    #[cfg_attr(not(feature = "wal"), allow(dead_code, reason = "a backup needs a directory"))]
    pub(crate) fn list_backup(&self, export: &Arc<Export>, restarts: u32) -> Arc<ListedTransfer> {
        let content = Content::Stream(Arc::clone(export));
        self.list(TransferKind::Backup, /* to */ None, restarts, content)
    }

    fn list(
        &self,
        kind: TransferKind,
        to: Option<PeerId>,
        restarts: u32,
        content: Content,
    ) -> Arc<ListedTransfer> {
        let mut initial = TransferReport::new(kind, self.id.peer.clone(), to);
        initial.restarts = restarts;
        let transfer =
            Arc::new(ListedTransfer { initial, started_at: self.env.clock.now(), content });
        let mut listed = self.storage.transfers.0.lock();
        listed.retain(|other| other.strong_count() > 0);
        listed.push(Arc::downgrade(&transfer));
        drop(listed);
        transfer
    }
}

impl Transfers {
    pub(in crate::node) fn report(&self, now: MonoTime) -> Vec<TransferReport> {
        let listed: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        listed.iter().filter_map(|transfer| transfer.report(now)).collect()
    }
}

impl ListedTransfer {
    /// Returns `None` for a stream that has failed, and only waits for its reader to notice.
    fn report(&self, now: MonoTime) -> Option<TransferReport> {
        let mut report = self.initial.clone();
        report.age_ms = in_millis(now.since(self.started_at));
        match &self.content {
            Content::Files(files) => {
                report.sent_bytes = files.served_bytes();
                report.total_bytes = files.table().bytes();
            }
            Content::Stream(export) if export.is_open() => export.add_to_report(&mut report),
            Content::Stream(_) => return None,
        }
        Some(report)
    }
}
