//! Emulates a member that predates batches of forwarded commands. While it is the leader, the other
//! members must fall back to one request per command.

use std::sync::{Arc, Weak};

use jraft_core::rpc::{UserProcessor, UserProcessors};

use crate::sim::observer::Observer;
use crate::sim::workload::requests::RequestTracker;

/// The request processors of a node, without the one for batches.
pub(super) struct WithoutBatches {
    pub(super) inner: Arc<dyn UserProcessors>,
    pub(super) observer: Weak<Observer>,
}

fn is_batch(name: &str) -> bool {
    name.starts_with("jraft.Batch/")
}

impl UserProcessors for WithoutBatches {
    fn find(&self, name: &str) -> Option<Arc<dyn UserProcessor>> {
        if !is_batch(name) {
            return self.inner.find(name);
        }
        let observer = self.observer.upgrade()?;
        observer.request_tracker.iter().for_each(RequestTracker::record_unsupported_batch);
        None
    }

    fn names(&self) -> Vec<String> {
        self.inner.names().into_iter().filter(|name| !is_batch(name)).collect()
    }
}
