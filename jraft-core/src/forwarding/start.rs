//! Starting a routed group.

use std::sync::Arc;

use super::envelope::command_of;
use super::forward::ForwardProcessor;
use super::handle::RawHandle;
use super::hash_check::processor::HashCheckProcessor;
use super::machine::EnvelopeMachine;
use super::member::{Member, AppInfo, ForwardingState};
use crate::fsm::ForwardingStateMachine;
use crate::node::Node;
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};

impl RaftGroupBuilder {
    /// Starts a group whose members take commands for each other, as those of an `App` do: every member takes them, a command counts once even
    /// if the leader dies with it, a client may repeat a request ([`RawHandle::propose_once`]), and the log tells the time.
    ///
    /// The log holds each command in an envelope. So all members must be started with this method, and SOFAJRaft cannot be one of them. The state
    /// machine sees the command only, and replies with [`Bytes`](bytes::Bytes) or not at all.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_forwarding(
        self,
        machine: impl ForwardingStateMachine,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        let app_info = AppInfo { check: |_| Ok(1), version: 1, periodic_hash_check: false };
        self.start_enveloped(Box::new(machine), app_info).await
    }

    /// The same for an application of which the library knows more. It knows no type of it, so that programs need not compile this again.
    pub(crate) async fn start_enveloped(
        self,
        machine: Box<dyn ForwardingStateMachine>,
        app_info: AppInfo,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        let forwarding = ForwardingState::new(app_info);
        let machine = EnvelopeMachine::new(machine, Arc::clone(&forwarding));
        let member = |node: &Node, forwarding| Member { node: node.clone(), forwarding };
        let for_forwarding = Arc::clone(&forwarding);
        let builder = self.app_version(app_info.version).enveloped(command_of).user_processor(
            move |node: &Node| {
                for_forwarding.begin(node);
                ForwardProcessor::new(member(node, for_forwarding))
            },
        );
        let for_hash_check = Arc::clone(&forwarding);
        let builder = builder.user_processor(move |node| HashCheckProcessor::new(member(node, for_hash_check)));
        let service = builder.start_boxed(Box::new(machine)).await?;
        Ok(service.map(|node| RawHandle::new(Member { node, forwarding })))
    }
}
