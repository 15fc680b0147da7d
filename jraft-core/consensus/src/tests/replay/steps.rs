//! The inputs that make a real node attempt each action of the model.

use jraft_model::{Action, Address, Addresses, Index, LeadershipId};
use jraft_spi::message::InstallSnapshotRequest;
use jraft_spi::storage::RaftMeta;
use jraft_spi::{ConfigurationChange, LogEntry, LogId, Term};
use tokio::sync::oneshot;

use super::Replay;
use super::node::{Directory, Node, conf_of, snapshot_of};
use crate::completion::ProposedTask;
use crate::effect::{ChangeResponder, SnapshotEvent, Step};
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::tests::support::{peer, reply_to};

impl Replay<'_> {
    pub(super) fn give_inputs(&mut self, action: Action, is_allowed: bool) {
        let member = action.member();
        match action {
            Action::Campaign { .. } => self.run_and_compare(member, campaign),
            Action::Vote { candidate, .. } => self.request_vote(member, candidate),
            Action::Win { votes, .. } => {
                self.deliver_responses(member, |voter| votes.contains(voter))
            }
            Action::Propose { .. } => self.propose(member),
            Action::Heartbeat { from, .. } | Action::LearnCommit { from, .. } => {
                self.send_heartbeat(member, from);
            }
            Action::Append { from, last, .. } => self.append(member, from, last),
            Action::Commit { .. } | Action::LeaveJoint { .. } => {
                self.deliver_responses(member, |_| true)
            }
            Action::ChangeVoters { voters, .. } => self.change_voters(member, voters),
            Action::Readmit { voter, .. } => self.readmit(member, voter),
            Action::RecordIncarnations { .. } => {
                self.run_and_compare(member, NodeState::append_conf_if_incarnations_changed);
            }
            Action::ResetPeers { voters, .. } => self.reset_peers(member, voters),
            Action::DiscardDatabase { from, last, .. } => self.discard_database(member, from, last),

            // The node does not decide on the remaining steps, so it could not refuse them.
            _ if !is_allowed => {}
            Action::StepDown { term, .. } => self.run_and_compare(member, |state, step| {
                state.step_down(Term(term.into()), Reason::SteppedDown, step);
            }),
            Action::AppendNoOp { .. } => self.run_and_compare(member, NodeState::append_no_op),
            Action::RenewIncarnation { .. } => {
                self.take(action);
                self.run_and_compare(member, |state, step| state.renew_incarnation(step));
            }
            Action::FindCorruption { .. } => {
                self.take(action);
                self.run_and_compare(member, |state, step| {
                    state.on_database_corrupt("a bad page".to_owned(), step);
                });
            }
            Action::AcceptVerdict { .. } => {
                self.take(action);
                self.nodes[member].halt_for_repair(self.now);
                self.compare(member);
            }
            Action::FinishImport { .. } => self.finish_import(member),
            fault => self.restart_after(fault),
        }
    }

    fn propose(&mut self, member: Address) {
        let data = vec![self.model.write_count].into();
        self.run_and_compare(member, |state, step| {
            if state.setup.has_database() && state.role() == Role::Leader {
                // There is no application that could evaluate the command.
                let id = LogId::new(state.last_log().index.next(), state.term());
                state.append_as_leader(vec![LogEntry::data(id, data)], step);
            } else {
                state.on_proposals(&mut vec![ProposedTask::new(data)], step);
            }
        });
    }

    fn append(&mut self, member: Address, from: LeadershipId, last: Index) {
        let lacks_entries = |replay: &Self| {
            let sent = &replay.model.leadership(from).log;
            replay.model.members[member].disk.log.matching_length(sent) < last
        };
        self.send_entries(member, from, last);
        if lacks_entries(self) {
            // The leader may not know yet that the member has lost entries.
            self.send_heartbeat(member, from);
            self.send_entries(member, from, last);
        }
        if lacks_entries(self) {
            self.send_duplicates(member, from, last);
        }
    }

    fn change_voters(&mut self, leader: Address, voters: Addresses) {
        let Some(id) = self.model.leadership_of(leader) else { return };
        let old_voters = self.model.conf(leader).voters;
        self.request_change(leader, voters);
        for added in voters.iter().filter(|voter| !old_voters.contains(*voter)) {
            self.send_entries(added, id, /* last */ 0);
        }
    }

    pub(super) fn request_change(&mut self, leader: Address, voters: Addresses) {
        let change = ConfigurationChange::set_all(conf_of(voters)).force();
        let responder = ChangeResponder(oneshot::channel().0);
        self.run_and_compare(leader, |state, step| {
            state.on_change_members(&change, responder, step)
        });
    }

    /// Lets the leader see the incarnation of `voter` and confirm its leadership, which it requires
    /// for a readmission.
    fn readmit(&mut self, leader: Address, voter: Address) {
        let Some(id) = self.model.leadership_of(leader) else { return };
        self.send_heartbeat(voter, id);
        self.send_entries(voter, id, /* last */ 0);
        for other in self.model.conf(leader).voters.iter() {
            if self.nodes[other].state.term() <= self.nodes[leader].state.term() {
                self.send_heartbeat(other, id);
            }
        }
        self.run_and_compare(leader, NodeState::readmit_voter);
    }

    fn reset_peers(&mut self, member: Address, voters: Addresses) {
        let term = self.nodes[member].state.term();
        self.run(member, |state, step| drop(state.on_reset_peers(conf_of(voters), step)));
        if self.nodes[member].state.term() > term {
            self.take(Action::ResetPeers { member, voters });
        }
        self.compare(member);
    }

    /// Sends InstallSnapshot and the first bytes of its stream, as the leader's driver does.
    fn discard_database(&mut self, member: Address, from: LeadershipId, last: Index) {
        let Some(leader) = self.current_leader(from) else { return };
        if leader == member || self.nodes[member].import.is_some() {
            return;
        }
        let sender = &self.nodes[leader];
        let entries = sender.disk.log[..last].to_vec();
        let request = InstallSnapshotRequest {
            is_reservation: false,
            history_id: sender.state.history_id(),
            group: sender.state.id().group.clone(),
            server: peer(leader),
            peer: peer(member),
            term: sender.state.term(),
            last: snapshot_of(&entries).into(),
            uri: "remote://a:1/1".parse().unwrap(),
        };
        self.run(member, |state, step| {
            // At all other times, a node must neither save snapshots nor wait for one.
            state.snapshots.supported = true;
            state.set_repair_offered(true, step.now);
            state.on_install_snapshot(request, reply_to().0, step.now, step);
            state.set_repair_offered(state.snapshots.is_installing(), step.now);
            state.snapshots.supported = false;
        });
        if self.has_recognized_leader(member) {
            self.take(Action::Heartbeat { member, from });
        }
        if self.nodes[member].state.snapshots.is_installing() {
            self.advance_install(member, SnapshotEvent::ReadyToImport);
            self.nodes[member].import = Some(entries);
            self.take(Action::DiscardDatabase { member, from, last });
        }
        self.compare(member);
    }

    fn finish_import(&mut self, member: Address) {
        let node = &mut self.nodes[member];
        let last = snapshot_of(node.import.as_ref().expect("an import must be running"));
        node.disk.snapshot = last.id.index.0 as Index;
        self.advance_install(member, SnapshotEvent::Written(last.id.index));
        self.advance_install(member, SnapshotEvent::Published { last, bytes: 0 });
        self.run(member, NodeState::on_state_replaced);
        self.advance_install(member, SnapshotEvent::Loaded);
        self.nodes[member].import = None;
        self.take(Action::FinishImport { member });
        self.compare(member);
    }

    fn advance_install(&mut self, member: Address, event: SnapshotEvent) {
        self.run(member, |state, step| {
            let job = state.snapshots.job.as_ref().expect("an install must be running");
            state.on_snapshot_event(job.job_id, event, step);
        });
    }

    /// Stops a node, applies `fault` to its directory, and starts it again.
    fn restart_after(&mut self, fault: Action) {
        let member = fault.member();
        self.take(fault);
        let incarnation = self.real_incarnation(member);
        let mut disk = self.nodes[member].disk.clone();
        match fault {
            Action::Restart { .. } => {}
            Action::LoseDirectory { .. } => {
                self.unmounted.insert(member, disk);
                disk = Directory::empty(incarnation);
            }
            Action::ReturnDirectory { .. } => disk = self.unmounted.insert(member, disk).unwrap(),
            Action::LoseEntries { kept, .. } => {
                disk.log.truncate(kept);
                record_loss(&mut disk.meta, incarnation);
            }
            Action::LoseMetadata { .. } => {
                let last = snapshot_of(&disk.log);
                disk.meta = RaftMeta::new(last.id.term, None);
                disk.meta.history_id = last.history_id;
                record_loss(&mut disk.meta, incarnation);
            }
            Action::LoseDatabase { .. } => disk.lacks_database = true,
            Action::RollBack { kept, .. } => disk.log.truncate(kept),
            Action::SwapDirectories { other, .. } => {
                let swapped = std::mem::replace(&mut disk, self.nodes[other].disk.clone());
                self.start_with(other, swapped);
            }
            Action::CopyDirectory { original, .. } => disk = self.nodes[original].disk.clone(),
            _ => unreachable!("{fault:?} is not a fault"),
        }
        self.start_with(member, disk);
    }

    fn start_with(&mut self, member: Address, disk: Directory) {
        let start_method = self.nodes[member].state.setup.start_method;
        self.network.disconnect(member);
        self.nodes[member] = Node::recover(self.model.group, member, start_method, disk, self.now);
        self.run_and_compare(member, NodeState::on_start);
    }
}

/// Campaigns without a pre-vote, as after TimeoutNow, so that the pre-vote cannot hide a bug.
fn campaign(state: &mut NodeState, step: &mut Step) {
    if state.role().is_leader_like() {
        state.step_down(state.term(), Reason::SteppedDown, step);
    }
    state.elect_self(Reason::TimeoutNow, step);
}

/// Does what `meta_after_loss` of `jraft-core` does at startup.
fn record_loss(meta: &mut RaftMeta, incarnation: u64) {
    meta.incarnation = incarnation;
    meta.lost_data = true;
    meta.forced_conf = None;
}
