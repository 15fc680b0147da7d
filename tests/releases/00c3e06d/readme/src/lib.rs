mod example0 {
use jraft_core::{NodeOptions, RaftGroupBuilder, RaftGroupService, RaftOptions};

fn builder(me: &str) -> RaftGroupBuilder {
    let mut raft_options = RaftOptions::default();
    raft_options.step_down_when_vote_timedout = false;

    let mut options = NodeOptions::default();
    options.election_timeout_ms = 500;
    options.raft = raft_options;

    RaftGroupService::builder("counter", me).options(options)
}
}

