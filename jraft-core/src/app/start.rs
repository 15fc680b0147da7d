//! Starting a group around an `App`.

use super::codec::read;
use super::machine::AppMachine;
use super::{App, AppHandle};
use crate::forwarding::AppInfo;
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};

impl RaftGroupBuilder {
    /// Starts a group whose state is `app`. The handle is typed and works on any member.
    ///
    /// The first state must be the same on all members. So it cannot hold settings that differ between them.
    ///
    /// ```no_run
    /// # use jraft_core::{App, RaftGroupBuilder};
    /// # async fn example(builder: RaftGroupBuilder, counter: impl App<Cmd = i64, Out = i64>) -> Result<(), Box<dyn std::error::Error>> {
    /// let service = builder.data_dir("data").start_app(counter).await?;
    /// assert_eq!(service.handle().propose(5).await?, 5);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_app<A: App>(
        self,
        app: A,
    ) -> Result<RaftGroupService<AppHandle<A>>, StartError> {
        let (machine, state) = AppMachine::new(app);
        let app_info = AppInfo { check: required_version::<A>, version: A::VERSION, periodic_hash_check: true };
        let service = self.start_enveloped(Box::new(machine), app_info).await?;
        Ok(service.map(|machine| AppHandle::new(machine, state)))
    }
}

/// The version that a command needs.
fn required_version<A: App>(command: &[u8]) -> Result<u32, String> {
    let cmd = read::<A::Cmd>(command).map_err(|error| error.to_string())?;
    Ok(A::required_version(&cmd))
}
