//! Starts a group that replicates an `App`.

use jraft_spi::message::StartMethod;

use super::codec::decode;
use super::machine::AppMachine;
use super::{App, AppHandle};
use crate::command::AppInfo;
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};

impl RaftGroupBuilder {
    /// Starts a node that replicates `app`. The returned service provides an [`AppHandle`], which
    /// serves proposals and reads even if this node is not the leader.
    ///
    /// `app` is the initial state. It must be identical on all members, so it must not contain
    /// per-node settings.
    ///
    /// ```no_run
    /// # use jraft_core::{App, RaftGroupBuilder};
    /// # async fn example(builder: RaftGroupBuilder, counter: impl App<Command = i64, Reply = i64>) -> Result<(), Box<dyn std::error::Error>> {
    /// let service = builder.data_dir("data").start_app(counter).await?;
    /// assert_eq!(service.handle().propose(5).await?, 5);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns a [`StartError`] in the same cases as [`start`](Self::start).
    pub async fn start_app<A: App>(
        self,
        app: A,
    ) -> Result<RaftGroupService<AppHandle<A>>, StartError> {
        const { assert!(A::VERSION >= 1, "`App::VERSION` must be at least 1") };
        let (machine, state) = AppMachine::new(app);
        let app_info = AppInfo {
            start_method: StartMethod::StartApp,
            required_version: required_version::<A>,
            version: A::VERSION,
            // The leader periodically checks that all members have the same state hash.
            periodic_hash_check: true,
        };
        let service = self.start_forwarding_node(Box::new(machine), app_info).await?;
        Ok(service.map(|raw_handle| AppHandle::new(raw_handle, state)))
    }
}

/// Decodes a command and returns the application version that it requires.
pub(super) fn required_version<A: App>(command: &[u8]) -> Result<u32, String> {
    let cmd = decode::<A::Command>(command).map_err(|error| error.to_string())?;
    Ok(A::required_version(&cmd))
}
