//! Starts a node of a forwarding group.

use std::sync::Arc;

use jraft_spi::env::BoxFuture;

use super::apply::EnvelopeMachine;
use super::dedup::budget::TrimProcessor;
use super::envelope::extract_command;
use super::forward::leader::BatchProcessor;
use super::forward::sender::spawn_sender;
use super::handle::RawHandle;
use super::hash_check::processor::HashCheckProcessor;
use super::member::{AppInfo, ForwardingState, Member};
use crate::node::{ExtractCommand, Node};
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};
use crate::state_machine::ForwardingStateMachine;

impl RaftGroupBuilder {
    /// Starts a node of a forwarding group, whose log stores each command in an envelope (the
    /// header that forwarding adds).
    #[inline(never)]
    pub(crate) fn start_forwarding_node(
        mut self,
        machine: Box<dyn ForwardingStateMachine>,
        app_info: AppInfo,
    ) -> BoxFuture<'static, Result<RaftGroupService<RawHandle>, StartError>> {
        Box::pin(async move {
            let forwarding =
                ForwardingState::new(app_info, self.version_limit.take(), self.are_timers_paused);
            let extract_command: ExtractCommand = if forwarding.app_info.has_store {
                // The log has only the writes of commands.
                |_| Ok(None)
            } else {
                extract_command
            };
            let machine = EnvelopeMachine::new(machine, Arc::clone(&forwarding));
            let member = |node: &Node, forwarding| Member { node: node.clone(), forwarding };
            // Register the handlers for forwarded commands and for requests that compare the
            // members' state hashes. Each closure runs at startup, before the node's listener
            // opens.
            let state_for_forwarding = Arc::clone(&forwarding);
            let builder = self
                .app_version(forwarding.app_info.version)
                .with_envelope(extract_command)
                .user_processor(move |node: &Node| {
                    state_for_forwarding.attach(node);
                    BatchProcessor::new(member(node, state_for_forwarding))
                });
            let state_for_trims = Arc::clone(&forwarding);
            let builder = builder
                .user_processor(move |node| TrimProcessor::new(member(node, state_for_trims)));
            let state_for_hash_check = Arc::clone(&forwarding);
            let builder = builder.user_processor(move |node| {
                HashCheckProcessor::new(member(node, state_for_hash_check))
            });
            let service = builder.start_boxed(Box::new(machine)).await?;
            spawn_sender(member(service.node(), Arc::clone(&forwarding)));
            Ok(service.map(|node| RawHandle::new(Member { node, forwarding })))
        })
    }
}
