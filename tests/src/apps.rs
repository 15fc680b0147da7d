//! An application for the tests that need a group or a cluster, but no state.

use jraft_cluster::{BoxError, InMemory, Replica, Sharded};
use jraft_core::App;
use jraft_core::client::Api;

/// Its commands and queries have no content and no effect.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct Nothing {}

impl App for Nothing {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

impl Api for Nothing {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
}

impl Sharded for Nothing {
    type State = InMemory;
    type Api = Self;

    async fn query(_replica: Replica<Self>, (): ()) -> Result<(), BoxError> {
        Ok(())
    }
}
