//! Starts a node of a forwarding group.

use std::sync::Arc;

use jraft_spi::env::BoxFuture;

use super::apply::AppHost;
use super::dedup::budget::TrimProcessor;
use super::envelope::extract_command;
use super::forward::leader::BatchProcessor;
use super::forward::sender::spawn_sender;
use super::handle::RawHandle;
use super::hash_check::processor::HashCheckProcessor;
use super::library_state::LibraryState;
use super::member::{AppInfo, ForwardingState, Member};
use super::stored::StoredHost;
use crate::node::{ExtractCommand, Node};
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};
use crate::state_machine::{Database, ForwardingStateMachine, HostedMachine};

type Started = BoxFuture<'static, Result<RaftGroupService<RawHandle>, StartError>>;
type NewHost = Box<dyn FnOnce(LibraryState) -> Box<dyn HostedMachine> + Send>;

impl RaftGroupBuilder {
    /// Starts a node that applies every command to `app`.
    pub(crate) fn start_app_host(
        self,
        app: Box<dyn ForwardingStateMachine>,
        app_info: AppInfo,
    ) -> Started {
        let new_host: NewHost = Box::new(|library| Box::new(AppHost::new(library, app)));
        self.start_forwarding_node(new_host, app_info, extract_command)
    }

    /// Starts a node that replays the writes of commands on `database`.
    #[cfg_attr(not(feature = "wal"), allow(dead_code, reason = "a store needs a directory"))]
    pub(crate) fn start_stored_host(
        self,
        database: Box<dyn Database>,
        app_info: AppInfo,
    ) -> Started {
        let new_host: NewHost = Box::new(|library| Box::new(StoredHost::new(library, database)));
        // The log has only the writes of commands.
        let extract_command: ExtractCommand = |_| Ok(None);
        self.start_forwarding_node(
            new_host,
            AppInfo { has_store: true, ..app_info },
            extract_command,
        )
    }

    /// Starts a node of a forwarding group, whose log stores each command in an envelope (the
    /// header that forwarding adds).
    #[inline(never)]
    fn start_forwarding_node(
        mut self,
        new_host: NewHost,
        app_info: AppInfo,
        extract_command: ExtractCommand,
    ) -> Started {
        Box::pin(async move {
            let forwarding =
                ForwardingState::new(app_info, self.version_limit.take(), self.are_timers_paused);
            let host = new_host(LibraryState::new(Arc::clone(&forwarding)));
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
            let service = builder.start_boxed(host).await?;
            spawn_sender(member(service.node(), Arc::clone(&forwarding)));
            Ok(service.map(|node| RawHandle::new(Member { node, forwarding })))
        })
    }
}
