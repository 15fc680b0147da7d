//! Starts a group that replicates an `App`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::codec::{decode, requirements_of};
use super::machine::AppMachine;
use super::read::Reader;
use super::{App, AppHandle, Application};
use crate::command::{AppInfo, Requirements};
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};
use crate::sync::panic_text;

impl RaftGroupBuilder {
    /// Starts a node that replicates `app`. The returned service provides an [`AppHandle`], which
    /// serves proposals and reads even if this node is not the leader.
    ///
    /// `app` is the initial state of a new group, and must be identical on the members that found
    /// it. The node stores it as a snapshot. A node that restarts, or joins an existing group,
    /// loads the state of that group instead, and passes `app` to [`App::on_restored`].
    ///
    /// ```no_run
    /// # use jraft_core::{App, RaftGroupBuilder};
    /// # async fn example(builder: RaftGroupBuilder,
    /// #     counter: impl App<Command = i64, Reply = i64>)
    /// # -> Result<(), Box<dyn std::error::Error>> {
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
        let app_info = app_info::<A>();
        let (machine, state) = AppMachine::new(app, Arc::clone(&app_info.status));
        let service = self.start_app_host(Box::new(machine), app_info).await?;
        Ok(service.map(|raw| AppHandle::new(raw, Reader::Memory(state))))
    }
}

pub(super) fn app_info<A: Application>() -> AppInfo {
    AppInfo::new(Box::new(requirements::<A>), A::version())
}

/// Decodes a command and returns what it requires.
pub(super) fn requirements<A: Application>(bytes: &[u8]) -> Result<Requirements, String> {
    // This runs on an event loop, and the command may come from a remote client.
    let result = catch_unwind(AssertUnwindSafe(|| {
        let command: A::Command = decode(bytes).map_err(|error| error.to_string())?;
        Ok(requirements_of::<A>(&command, bytes))
    }));
    result.unwrap_or_else(|panic| Err(format!("the application panicked: {}", panic_text(&*panic))))
}
