//! The three parts of the demo. They only isolate and reconnect nodes, and wait for the result.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, Shared};
use jraft_core::status::NodeStatus;
use jraft_core::{NodeOptions, Term};
use jraft_example::real_time;

use crate::group::{Group, NewRuntime, Result};
use crate::timeline::{Timeline, name};

/// How long a candidate stays isolated after the others have a leader, in election timeouts.
const ISOLATED_TIMEOUTS: u32 = 3;

pub(crate) struct Demo<'a> {
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) election_timeout: Duration,
    pub(crate) new_runtime: NewRuntime<'a>,
    /// Resolves when the user interrupts the demo.
    pub(crate) interrupt: Shared<LocalBoxFuture<'static, ()>>,
}

/// The terms that the nodes reported while a candidate was isolated and returned.
#[derive(Debug)]
pub(crate) struct Isolation {
    pub(crate) candidate_term_at_start: Term,
    pub(crate) candidate_term_at_return: Term,
    pub(crate) leader_term_before_return: Term,
    pub(crate) leader_term_after_return: Term,
}

impl Demo<'_> {
    /// Runs all parts. Returns the results with the option enabled and disabled.
    pub(crate) async fn run(&self) -> Result<[Isolation; 2]> {
        let timeline = &self.timeline;
        timeline.print(&format!(
            "Three nodes, a, b and c, run with an election timeout of {} ms. The lines with a name are\n\
             from that node's log. `ballot=1/2` means that 1 of the 2 necessary votes is counted.",
            self.election_timeout.as_millis()
        ));

        timeline.print("\nPart 1: three nodes elect a leader, lose it, and elect another\n");
        timeline.start();
        timeline
            .announce("starting a, b and c. The first election of a group needs all three votes");
        let mut options = self.options()?;
        self.with_group(&options, Self::replace_leader).await?;

        timeline
            .print("\nPart 2: an isolated candidate, with step_down_when_vote_timedout = true\n");
        options.raft.step_down_when_vote_timedout = true;
        let enabled = self.with_group(&options, Self::isolate_candidate).await?;

        timeline
            .print("\nPart 3: an isolated candidate, with step_down_when_vote_timedout = false\n");
        options.raft.step_down_when_vote_timedout = false;
        let disabled = self.with_group(&options, Self::isolate_candidate).await?;

        timeline.print("\nSummary\n");
        timeline.print(
            "step_down_when_vote_timedout  isolated candidate  leader, when the candidate returns",
        );
        timeline.print(&format!("true                          {}", enabled.summary()));
        timeline.print(&format!("false                         {}", disabled.summary()));
        timeline
            .print("\ndocs/concepts/election.md explains these lines, and links to their code.");
        Ok([enabled, disabled])
    }

    fn options(&self) -> Result<NodeOptions> {
        let mut options = NodeOptions::default();
        options.log_elections = true;
        options.election_timeout_ms = self.election_timeout.as_millis().try_into()?;
        options.raft.max_election_delay_ms = options.election_timeout_ms / 3;
        Ok(options)
    }

    /// Runs `part` on a new group. Shuts the group down even after an error or an interrupt,
    /// because a running node would create files in the directory that is being removed.
    async fn with_group<T>(
        &self,
        options: &NodeOptions,
        part: impl AsyncFnOnce(&Self, &Group) -> Result<T>,
    ) -> Result<T> {
        let group = Group::start(&self.timeline, self.new_runtime, options).await?;
        let result = tokio::select! {
            result = part(self, &group) => result,
            () = self.interrupt.clone() => Err("interrupted".into()),
        };
        self.timeline.stop();
        group.shutdown().await?;
        result
    }

    async fn replace_leader(&self, group: &Group) -> Result<()> {
        let first = group.wait_for_leader().await?;

        self.timeline.announce(&format!("isolating the leader {}", name(&first.id)));
        group.network.isolate(&first.id);
        group.wait_for_leader().await?;
        group.wait_until_not_leader(&first.id).await?;

        self.timeline.announce(&format!("reconnecting {}", name(&first.id)));
        group.network.reconnect(&first.id);
        let second = group.wait_for_leader().await?;
        self.timeline.announce(&describe_leader(&second));
        Ok(())
    }

    async fn isolate_candidate(&self, group: &Group) -> Result<Isolation> {
        let timeline = &self.timeline;
        let first = group.wait_for_leader().await?;
        let first_name = name(&first.id);

        // A node becomes a candidate only if a quorum has lost the leader and grants its pre-vote.
        timeline.start();
        timeline.announce(&format!("in a new group, {}; isolating it", describe_leader(&first)));
        group.network.isolate_next_candidate(group.nodes_except(&first.id));
        group.network.isolate(&first.id);
        let candidate = group.wait_for_isolated_candidate().await?;

        // While the old leader is still in its term, the third node would just follow it again.
        group.wait_until_not_leader(&first.id).await?;
        timeline
            .announce(&format!("reconnecting {first_name}, so that two nodes can elect a leader"));
        group.network.reconnect(&first.id);
        group.wait_for_leader().await?;
        real_time::sleep(self.election_timeout * ISOLATED_TIMEOUTS).await;

        let leader_before = group.wait_for_leader().await?;
        let candidate_term_at_return = group.status(&candidate.id).term;
        timeline.announce(&format!(
            "reconnecting {} in term {candidate_term_at_return}; {}",
            name(&candidate.id),
            describe_leader(&leader_before)
        ));
        group.network.reconnect(&candidate.id);
        let leader_after = group.wait_for_leader().await?;
        timeline.announce(&describe_leader(&leader_after));

        Ok(Isolation {
            candidate_term_at_start: candidate.term,
            candidate_term_at_return,
            leader_term_before_return: leader_before.term,
            leader_term_after_return: leader_after.term,
        })
    }
}

impl Isolation {
    /// Returns the columns for the candidate and the leader.
    pub(crate) fn summary(&self) -> String {
        let start = self.candidate_term_at_start;
        let candidate = format!("term {start} -> {}", self.candidate_term_at_return);
        let before = self.leader_term_before_return;
        let after = self.leader_term_after_return;
        let leader = if after == before {
            format!("stays the leader in term {before}")
        } else if self.candidate_term_at_return > before {
            format!("steps down; new election, term {before} -> {after}")
        } else {
            // Only a higher term makes the leader step down, and the candidate had none.
            "unknown, because a delay caused another election; raise --election-timeout-ms".into()
        };
        format!("{candidate:<20}{leader}")
    }
}

fn describe_leader(leader: &NodeStatus) -> String {
    format!("{} is the leader in term {}", name(&leader.id), leader.term)
}
