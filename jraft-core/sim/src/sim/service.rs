//! The service of a simulated process, in a group of either kind.

use std::sync::Arc;

use jraft_core::rpc::{Access, Replier, UserProcessor, UserRequest};
use jraft_core::task::RawHandle;
use jraft_core::{RaftGroupBuilder, RaftGroupService, StartError};

use super::history::History;
use super::hub::Life;
use super::machine::Machine;
use super::plan::Plan;
use super::sessions::{self, Session};
use super::watch::Watch;

/// See the [module](self).
pub(super) enum Service {
    Plain(RaftGroupService),
    /// With what clients of the application do, if it has some.
    Routed(RaftGroupService<RawHandle>, Option<Session>),
}

impl Service {
    pub(super) async fn start(
        builder: RaftGroupBuilder,
        machine: Machine,
        is_routed: bool,
    ) -> Result<Self, StartError> {
        if is_routed {
            let (version, session) = (machine.version(), machine.session());
            let service = builder.start_version(machine, version).await?;
            return Ok(Self::Routed(service, session));
        }
        builder.start(machine).await.map(Self::Plain)
    }

    /// Clients may come.
    pub(super) fn open(&self, watch: &Arc<Watch>, history: &Arc<History>, life: Life, plan: &Plan) {
        let Self::Routed(service, session) = self else { return };
        if let Some(session) = session {
            sessions::start(watch, history, life, service.handle(), session, plan);
        }
        watch.opens(life, service.handle().clone());
    }

    pub(super) async fn shutdown(self) {
        match self {
            Self::Plain(service) => service.shutdown().await,
            Self::Routed(service, _) => service.shutdown().await,
        }
    }
}

/// Handles requests of an application. There are none here.
pub(super) struct Nothing;

impl UserProcessor for Nothing {
    fn request_name(&self) -> &str {
        "nothing"
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, _: UserRequest, _: Replier) {}
}
