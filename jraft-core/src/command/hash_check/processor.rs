//! Serves the hash check RPC.

use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{LogIndex, RaftError, Status, Term};

use super::checker::{HashCheckRequest, HashProgress, hash_check_rpc_name};
use super::recent::MemberSums;
use super::verdict::{judge, start_check};
use crate::command::member::Member;
use crate::service::admin::codec::{decode, encode};
use crate::state_machine::CheckDepth;

/// Serves the hash check RPC for one member.
pub(crate) struct HashCheckProcessor {
    name: String,
    member: Member,
}

impl HashCheckProcessor {
    pub(in crate::command) fn new(member: Member) -> Self {
        Self { name: hash_check_rpc_name(member.node.group(), member.node.id()), member }
    }

    /// Starts a check for an operator, and responds with its index.
    fn start(&self, reply: Replier) {
        let leader = self.member.clone();
        let name = self.name.clone();
        self.member.node.inner().env.spawn_on_loop("hash check", async move {
            let result = match leader.node.check_cli_enabled() {
                Ok(()) => start_check(&leader, CheckDepth::Thorough).await,
                Err(refusal) => Err(refusal),
            };
            reply.send(result.clone().and_then(|entry| encode(&name, &entry.index)));
            if let Ok(entry) = result {
                judge(&leader, entry).await;
            }
        });
    }

    fn progress(&self) -> HashProgress {
        let status = self.member.node.status();
        let (hashes, contexts) = self.member.forwarding.hashes.collect();
        HashProgress { applied: status.applied, halted: status.halted, hashes, contexts }
    }

    /// Halts for a repair, unless the verdict is outdated. Those of two leaders, or of two checks,
    /// could together halt every member.
    fn accept_verdict(&self, term: Term, index: LogIndex, cause: String) -> Result<(), Status> {
        let Member { node, forwarding } = &self.member;
        if node.status().term != term || forwarding.hashes.last_check() != Some(index) {
            return Err(Status::new(RaftError::ESTALE, "a later leader or check has followed"));
        }
        self.member.halt_for_repair(index, cause);
        Ok(())
    }

    fn done(&self) -> Result<UserMessage, Status> {
        encode(&self.name, &())
    }
}

impl UserProcessor for HashCheckProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    fn access(&self) -> Access {
        Access::MemberOrAdmin
    }

    fn max_body_bytes(&self) -> usize {
        4 << 10
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let response = match decode(&request.body) {
            Ok(HashCheckRequest::Start) => return self.start(reply),
            Ok(HashCheckRequest::Poll) => encode(&self.name, &self.progress()),
            Ok(HashCheckRequest::Recent) => encode(&self.name, &MemberSums::of(&self.member)),
            Ok(HashCheckRequest::Diverged { index, message }) => {
                self.member.record_divergence(Some((index, message)));
                self.done()
            }
            Ok(HashCheckRequest::Matched) => {
                self.member.record_divergence(None);
                self.done()
            }
            Ok(HashCheckRequest::Repair { term, index, cause }) => {
                self.accept_verdict(term, index, cause).and_then(|()| self.done())
            }
            Err(error) => Err(error),
        };
        reply.send(response);
    }
}
