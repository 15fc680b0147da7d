//! Leader election, step down and leadership transfer.
//!
//! # Campaigns
//!
//! After an election timeout without leader contact, a voter runs a pre-vote. If a quorum grants
//! it, the node increments its term and campaigns (module `campaign`). A voter decides on a vote
//! request in a single step, because it keeps its last log ID in memory (module `vote`); SOFAJRaft
//! instead releases its lock to read that ID from disk. A vote must be persisted before it is sent.
//! Likewise, a candidate counts its own vote only after persisting it.
//!
//! A node that granted a pre-vote rejects other candidates for a tenth of an election timeout,
//! which avoids most split votes. A follower campaigns without waiting for the timeout if the
//! leader's process is known to have exited (module `early`). After several timeouts without a
//! leader, `state::election::no_leader` reports why none was elected.
//!
//! # Bootstrap
//!
//! A candidate with an empty log needs the votes of **all** voters
//! (`NodeState::new_election_ballot`), and sets `needs_all_votes` in its request. A voter only
//! votes for a log at least as up to date as its own, so each such vote proves that the voter's log
//! is empty too. If a majority were enough, two of three members could lose their disks and then
//! bootstrap a new, empty group, although the third still has the data.
//!
//! The candidate also sends its initial configuration, and a voter with a different one rejects it.
//! The same holds after a restore from a backup.
//!
//! A node with an empty log campaigns a few milliseconds after startup, so the group forms as soon
//! as its last member is up. If the members have different election priorities, the node waits for
//! the election timeout instead, because the member with the highest priority may start last.
//!
//! After an operator forces a configuration with `reset_peers`, the first leader also needs all
//! votes. Some members may have lost data, and unanimity ensures that the member with the most
//! complete log wins. Members with `lost_data` vote only in such unanimous elections.
//!
//! SOFAJRaft nodes bootstrap with only a majority, and do not set `needs_all_votes`. Nodes of this
//! library therefore reject a SOFAJRaft candidate with an empty log. It can still win if SOFAJRaft
//! nodes form a majority by themselves.
//!
//! # Leadership
//!
//! All leader-only state is in `Leadership`, which is created in `become_leader` and dropped on
//! step down, so none of it carries over to a later term. The module `step_down` decides when a
//! leader must step down, `transfer` implements leadership transfer, and `successor` selects the
//! transfer's target.

mod become_leader;
mod campaign;
mod early;
mod step_down;
mod successor;
mod transfer;
mod vote;
