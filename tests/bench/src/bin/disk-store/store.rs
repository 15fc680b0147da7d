//! A key-value store with values of 1 KiB.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::{ApplyContext, ApplyError, Error, StoredApp, StoredHandle};
use jraft_example::ledger::Table;
use jraft_example::real_time;

const VALUE_BYTES: usize = 1024;

pub(crate) struct Values<S>(PhantomData<S>);

impl<S> Default for Values<S> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

pub(crate) type Handle<S> = StoredHandle<Values<S>>;

impl<S: Table> StoredApp for Values<S> {
    type Store = S;
    type Command = (u64, Bytes);
    type Reply = ();

    fn migrate(&self, db: &S::Transaction, _version: u32) -> Result<(), ApplyError> {
        S::create(db)
    }

    fn apply(
        &self,
        db: &S::Transaction,
        _: &ApplyContext,
        row: (u64, Bytes),
    ) -> Result<(), ApplyError> {
        S::put(db, row.0, &row.1)
    }
}

/// Returns the latency of the write.
pub(crate) async fn write<S: Table>(
    store: &Handle<S>,
    key: u64,
    with_id: bool,
) -> Result<Duration, Error> {
    let (command, started) = ((key, vec![key as u8; VALUE_BYTES].into()), real_time::now());
    match with_id {
        true => store.propose_once(store.new_request_id(), command).await?,
        false => store.propose(command).await?,
    };
    Ok(started.elapsed())
}
