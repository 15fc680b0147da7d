//! The three parts of the demo. They only isolate and reconnect nodes, and wait for the result.

use std::error::Error;
use std::sync::Arc;

use jraft_core::{RuntimeBuilder, Term};
use jraft_example::real_time;

use crate::group::{ELECTION_TIMEOUT, Group, name};
use crate::timeline::Timeline;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Returns the builder of one node's runtime. The tests use it to run the nodes on virtual time.
pub(crate) type NewRuntime<'a> = &'a dyn Fn() -> RuntimeBuilder;

/// How long a candidate stays isolated after the others have a leader, in election timeouts.
const ISOLATED_TIMEOUTS: u32 = 3;

/// The terms that the nodes reported while a candidate was isolated and returned.
#[derive(Debug)]
pub(crate) struct Isolation {
    pub(crate) step_down_when_vote_timedout: bool,
    pub(crate) candidate_term_at_start: Term,
    pub(crate) candidate_term_at_return: Term,
    pub(crate) leader_term_before_return: Term,
    pub(crate) leader_term_after_return: Term,
}

/// Runs all parts. Returns the results with `step_down_when_vote_timedout` enabled and disabled.
pub(crate) async fn run(
    timeline: &Arc<Timeline>,
    new_runtime: NewRuntime<'_>,
) -> Result<[Isolation; 2]> {
    timeline.print(&format!(
        "Three nodes, a, b and c, run with an election timeout of {} ms. The lines with a name are\n\
         from that node's log. `ballot=1/2` means that 1 of the 2 necessary votes is counted.",
        ELECTION_TIMEOUT.as_millis()
    ));

    timeline.print("\nPart 1: three nodes elect a leader, lose it, and elect another\n");
    replace_leader(timeline, new_runtime).await?;

    timeline.print("\nPart 2: an isolated candidate, with step_down_when_vote_timedout = true\n");
    let enabled = isolate_candidate(timeline, new_runtime, true).await?;

    timeline.print("\nPart 3: an isolated candidate, with step_down_when_vote_timedout = false\n");
    let disabled = isolate_candidate(timeline, new_runtime, false).await?;

    let results = [enabled, disabled];
    print_summary(timeline, &results);
    Ok(results)
}

async fn replace_leader(timeline: &Arc<Timeline>, new_runtime: NewRuntime<'_>) -> Result<()> {
    timeline.start();
    timeline.announce("starting a, b and c. The first election of a group needs all three votes");
    let group = Group::start(timeline, new_runtime, /* step down */ true).await?;
    let first = group.wait_for_leader().await?;

    timeline.announce(&format!("isolating the leader {}", name(&first.id)));
    group.network.isolate(&first.id);
    group.wait_for_leader().await?;
    group.wait_until_not_leader(&first.id).await?;

    timeline.announce(&format!("reconnecting {}", name(&first.id)));
    group.network.reconnect(&first.id);
    let second = group.wait_for_leader().await?;
    timeline.announce(&format!("{} is the leader in term {}", name(&second.id), second.term));
    timeline.stop();
    group.shutdown().await
}

async fn isolate_candidate(
    timeline: &Arc<Timeline>,
    new_runtime: NewRuntime<'_>,
    step_down_when_vote_timedout: bool,
) -> Result<Isolation> {
    let group = Group::start(timeline, new_runtime, step_down_when_vote_timedout).await?;
    let first = group.wait_for_leader().await?;

    // A node becomes a candidate only if a quorum has lost the leader and grants its pre-vote.
    timeline.start();
    let first_name = name(&first.id);
    timeline.announce(&format!(
        "isolating {first_name}, the leader of a new group in term {}",
        first.term
    ));
    group.network.isolate_next_candidate(group.nodes_except(&first.id));
    group.network.isolate(&first.id);
    let candidate = group.wait_for_isolated_candidate().await?;

    // While the old leader is still in its term, the third node would just follow it again.
    group.wait_until_not_leader(&first.id).await?;
    timeline.announce(&format!("reconnecting {first_name}, so that two nodes can elect a leader"));
    group.network.reconnect(&first.id);
    group.wait_for_leader().await?;
    real_time::sleep(ELECTION_TIMEOUT * ISOLATED_TIMEOUTS).await;

    let leader_before = group.wait_for_leader().await?;
    let candidate_term_at_return = group.status(&candidate.id).term;
    timeline.announce(&format!(
        "reconnecting {} in term {candidate_term_at_return}; {} is the leader in term {}",
        name(&candidate.id),
        name(&leader_before.id),
        leader_before.term
    ));
    group.network.reconnect(&candidate.id);
    let leader_after = group.wait_for_leader().await?;
    timeline.announce(&format!(
        "{} is the leader in term {}",
        name(&leader_after.id),
        leader_after.term
    ));
    timeline.stop();
    group.shutdown().await?;

    Ok(Isolation {
        step_down_when_vote_timedout,
        candidate_term_at_start: candidate.term,
        candidate_term_at_return,
        leader_term_before_return: leader_before.term,
        leader_term_after_return: leader_after.term,
    })
}

fn print_summary(timeline: &Timeline, results: &[Isolation]) {
    timeline.print("\nSummary\n");
    timeline.print(
        "step_down_when_vote_timedout  isolated candidate  leader, when the candidate returns",
    );
    for result in results {
        let option = result.step_down_when_vote_timedout;
        let candidate = format!(
            "term {} -> {}",
            result.candidate_term_at_start, result.candidate_term_at_return
        );
        let before = result.leader_term_before_return;
        let after = result.leader_term_after_return;
        let leader = if after == before {
            format!("stays the leader in term {before}")
        } else {
            format!("steps down; new election, term {before} -> {after}")
        };
        timeline.print(&format!("{option:<30}{candidate:<20}{leader}"));
    }
    timeline
        .print("\ndocs/election.md explains these lines, and links to the code that logs them.");
}
