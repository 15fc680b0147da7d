//! A ready-made `main` for the member of a group.
//!
//! [`MemberArgs`] has the command-line arguments that a member needs in production: its addresses,
//! seeds, data directory, secret or certificates, status port, options, log level and a backup to
//! restore. Each also has an environment variable. The [`Member`] that it starts shuts down
//! gracefully on SIGTERM or Ctrl-C.
//!
//! ```no_run
//! use clap::Parser;
//! use jraft_core::cli::MemberArgs;
//!
//! # async fn example(counter: impl jraft_core::App) -> Result<(), Box<dyn std::error::Error>> {
//! let member = MemberArgs::parse().start_app("counter", counter).await?;
//! member.run().await?;
//! # Ok(())
//! # }
//! ```
//!
//! `docs/tasks/create.md#on-three-machines` leads from such a program to three secured machines.

mod member;
pub(crate) mod process;
mod tls;

use std::path::PathBuf;

pub use self::member::Member;
pub use self::tls::{AccessArgs, TlsArgs};
use crate::{App, AppHandle, NodeOptions, Runtime, RuntimeBuilder, StateMachine};
use crate::{RaftGroupBuilder, RaftGroupService, StartError, StoredApp, StoredHandle};

crate::process_args! {
    /// The command-line arguments of the member of a group.
    ///
    /// Parse them alone, or add them to those of your program with `#[command(flatten)]`. Without
    /// `--seeds`, the member is its own seed.
    #[command(about = None, long_about = None)]
    pub struct MemberArgs {
        /// Fill a new group from this backup. Remove the flag once the group has started
        #[arg(long, value_name = "DIR", env = "JRAFT_RECOVER_FROM")]
        pub recover_from: Option<PathBuf>,
    }
}

impl MemberArgs {
    /// Starts a member of `group` that runs an [`App`].
    ///
    /// # Errors
    /// Fails like [`start_with`](Self::start_with).
    pub async fn start_app<A: App>(
        &self,
        group: &str,
        app: A,
    ) -> Result<Member<AppHandle<A>>, StartError> {
        self.start_with_defaults(group, |builder| builder.start_app(app)).await
    }

    /// Starts a member of `group` that runs a [`StoredApp`].
    ///
    /// # Errors
    /// Fails like [`start_with`](Self::start_with).
    pub async fn start_stored<A: StoredApp>(
        &self,
        group: &str,
        app: A,
    ) -> Result<Member<StoredHandle<A>>, StartError> {
        self.start_with_defaults(group, |builder| builder.start_stored(app)).await
    }

    /// Starts a member of `group` that runs a [`StateMachine`].
    ///
    /// # Errors
    /// Fails like [`start_with`](Self::start_with).
    pub async fn start(
        &self,
        group: &str,
        machine: impl StateMachine,
    ) -> Result<Member, StartError> {
        self.start_with_defaults(group, |builder| builder.start(machine)).await
    }

    /// Starts a member with your own defaults. The arguments are applied to `runtime` and
    /// `options`, and `start` receives the group's builder, which it may change further.
    ///
    /// Without data, the member joins the group of its seeds, or waits for `jraft-admin init`. This
    /// call waits for neither. It installs the handlers of [the signals](crate::shutdown_signal),
    /// and raises the soft limit on open files to 65,536, or to the hard limit.
    ///
    /// # Errors
    /// Fails like [`RaftGroupBuilder::start`], for example if a port would be open to anyone.
    /// Returns [`StartError::Interrupted`] if a signal arrives first.
    ///
    /// # Panics
    /// Panics unless it is called in a tokio runtime that has I/O enabled.
    pub async fn start_with<H, F: Future<Output = Result<RaftGroupService<H>, StartError>>>(
        &self,
        group: &str,
        runtime: RuntimeBuilder,
        options: NodeOptions,
        start: impl FnOnce(RaftGroupBuilder) -> F,
    ) -> Result<Member<H>, StartError> {
        let mut signal = Box::pin(crate::shutdown_signal()?);
        // The status port opens first, so that its probes respond during a long recovery.
        let settings = self.process_settings();
        let (runtime, options) = settings.build_runtime(runtime, options)?;
        let status = settings.open_status_port(&runtime).await?;
        let service = tokio::select! {
            biased;
            name = &mut signal => return Err(StartError::Interrupted(name)),
            service = start(self.builder(group, &runtime, options)) => service?,
        };
        Ok(Member::new(service, runtime, status, signal))
    }

    async fn start_with_defaults<H, F: Future<Output = Result<RaftGroupService<H>, StartError>>>(
        &self,
        group: &str,
        start: impl FnOnce(RaftGroupBuilder) -> F,
    ) -> Result<Member<H>, StartError> {
        self.start_with(group, Runtime::builder(), NodeOptions::default(), start).await
    }

    fn builder(&self, group: &str, runtime: &Runtime, options: NodeOptions) -> RaftGroupBuilder {
        let me = self.raft.to_string();
        let builder = RaftGroupService::builder(group, me.as_str())
            .listen(self.raft_listen.as_ref().unwrap_or(&self.raft).clone())
            .seeds(self.seeds.as_deref().unwrap_or(&me))
            .data_dir(&self.data)
            .options(options)
            .runtime(runtime);
        match &self.recover_from {
            Some(backup) => builder.recover_from(backup),
            None => builder,
        }
    }
}
