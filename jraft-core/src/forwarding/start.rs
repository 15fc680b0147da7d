//! Starting a routed group.

use std::sync::Arc;

use super::envelope::command_of;
use super::forward::Processor;
use super::handle::RawHandle;
use super::hash_check::processor::Compare;
use super::machine::RoutedMachine;
use super::member::{Member, Program, Routing};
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
        let program = Program { check: |_| Ok(1), version: 1, is_compared: false };
        self.start_around(Box::new(machine), program).await
    }

    /// The same for an application of which the library knows more. It knows no type of it, so that programs need not compile this again.
    pub(crate) async fn start_around(
        self,
        machine: Box<dyn ForwardingStateMachine>,
        program: Program,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        let routing = Routing::new(program);
        let machine = RoutedMachine::new(machine, Arc::clone(&routing));
        let member = |node: &Node, routing| Member { node: node.clone(), routing };
        let begun = Arc::clone(&routing);
        let builder = self.app_version(program.version).enveloped(command_of).user_processor(
            move |node: &Node| {
                begun.begin(node);
                Processor::new(member(node, begun))
            },
        );
        let shown = Arc::clone(&routing);
        let builder = builder.user_processor(move |node| Compare::new(member(node, shown)));
        let service = builder.start_boxed(Box::new(machine)).await?;
        Ok(service.map(|node| RawHandle::new(Member { node, routing })))
    }
}
