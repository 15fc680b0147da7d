//! Leader election, step down and leadership transfer.
//!
//! # Campaigns
//!
//! After an election timeout without leader contact, a voter runs a pre-vote. If a quorum grants
//! it, the node increments its term and campaigns (`campaign`). Votes are decided on the in-memory
//! log in a single step (`vote`); SOFAJRaft instead releases its lock to read the last log ID from
//! disk. A vote is sent, and a candidate's own vote counts, only after it is persisted.
//!
//! A node that granted a pre-vote rejects other candidates for a tenth of an election timeout,
//! which avoids most split votes. A follower campaigns without waiting for the timeout if the
//! leader's process is known to have exited (`early`). After several timeouts without a leader,
//! `state::election::no_leader` reports why.
//!
//! # Bootstrap
//!
//! A candidate with an empty log needs the votes of **all** voters (`NodeState::ballot`), and sets
//! `needs_all_votes` in its request. A voter only votes for a log at least as up to date as its
//! own, so each such vote proves that the voter's log is empty too. If a majority were enough, two
//! members that lost their disks could bootstrap a new group without the third, which has the data.
//!
//! A node with an empty log campaigns a few milliseconds after startup, so the group forms as soon
//! as its last member is up. If priorities differ it waits for the election timeout, because the
//! preferred member may start last.
//!
//! A forced configuration (`reset_peers`) also elects its first leader unanimously: some members
//! may have lost data, and only the most complete log gets every vote. SOFAJRaft members bootstrap
//! with a majority. This library never votes for such a bootstrap, but cannot prevent it if
//! SOFAJRaft members form a majority.
//!
//! # Leadership
//!
//! All leader-only state is in `Leadership`, which is created in `become_leader` and dropped on
//! step down, so nothing outlives its term. `step_down` decides when a leader must step down,
//! `transfer` implements leadership transfer, and `successor` selects its target.

mod become_leader;
mod campaign;
mod early;
mod step_down;
mod successor;
mod transfer;
mod vote;
