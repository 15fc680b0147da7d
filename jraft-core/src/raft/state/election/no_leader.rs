//! `NoLeader`: why there is no leader. What hinders this node, and what each voter said when it was asked for its vote.

use std::collections::BTreeMap;

use jraft_spi::message::VoteRejection;
use jraft_spi::{Cause, PeerId, RaftError, Status};

use crate::raft::state::reason::OTHER_GROUP;

/// What is known of the time without a leader.
#[derive(Debug, Default)]
pub(crate) struct NoLeader {
    /// Election timeouts in it.
    timeouts: u32,
    /// The last word of each voter.
    heard: BTreeMap<PeerId, Heard>,
    told: Option<Status>,
}

/// What a voter said.
#[derive(Debug)]
pub(crate) enum Heard {
    Agrees,
    Refuses(Option<VoteRejection>),
    /// It agrees, but it lost its data.
    DoesNotCount,
    /// It agrees, but has the data directory of another member.
    HasDirectoryOf(PeerId),
    /// It answers, but not for the member that was asked: there is another one at its address, for example.
    Fails(String),
    /// There was no answer. The text says why.
    Silent(String),
}

/// Why a node does not stand for election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    NoVoter,
    TwoHistories,
    LostData,
    DiskHangs,
    DiskFull,
    KnowsOfLog,
    /// For the first timeouts without a leader.
    Halted,
    Bound,
    /// For this election timeout only.
    Defers,
}

/// The node that looks for a leader.
pub(crate) struct Seeker {
    pub(crate) me: PeerId,
    pub(crate) others: Vec<PeerId>,
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) has_log: bool,
    /// The newest configuration in its log is one without it.
    pub(crate) is_left_out: bool,
    /// Its members were named by hand, and have not elected a leader yet.
    pub(crate) is_reset: bool,
    /// The member whose data directory this node has, if it is another one.
    pub(crate) directory_owner: Option<PeerId>,
}

impl NoLeader {
    /// A voter has answered, or has not.
    pub(crate) fn hear(&mut self, peer: &PeerId, heard: Heard) {
        self.heard.insert(peer.clone(), heard);
    }

    /// Whether any voter has said anything to this node.
    pub(crate) fn has_asked(&self) -> bool {
        !self.heard.is_empty()
    }

    /// An election timeout has passed.
    pub(crate) const fn miss(&mut self) {
        self.timeouts += 1;
    }

    /// Whether it is time to say why there is no leader.
    pub(crate) const fn lasts(&self) -> bool {
        self.timeouts >= 3
    }

    /// Whether a node may stand that should rather not lead: so long nobody else could.
    pub(crate) const fn needs_anybody(&self) -> bool {
        self.timeouts >= 10
    }

    /// Whether to log it: first after three timeouts, then ever more rarely.
    pub(crate) const fn is_worth_a_line(&self) -> bool {
        self.timeouts.is_multiple_of(3) && (self.timeouts / 3).is_power_of_two()
    }

    /// What was said last.
    pub(crate) const fn told(&self) -> Option<&Status> {
        self.told.as_ref()
    }

    /// There is a reason that no voter can know.
    pub(crate) fn say(&mut self, why: Status) {
        self.told = Some(why);
    }

    /// Says why there is no leader.
    pub(crate) fn tell(&mut self, seeker: &Seeker) -> Status {
        let text = match self.was_removed(seeker) {
            true => format!(
                "{} was removed from the group: stop it. If it shall be a member again, add it with `jraft-admin .. add`",
                seeker.me
            ),
            false => self.explain(seeker),
        };
        let why = Status::new(RaftError::EAGAIN, text);
        self.told = Some(why.clone());
        why
    }

    /// The same in one word, as far as this node can know it.
    pub(crate) fn cause(&self, seeker: &Seeker) -> Cause {
        if let Some(obstacle) = seeker.obstacle {
            return obstacle.cause();
        }
        let count = |is_so: fn(Option<&Heard>) -> bool| {
            seeker.others.iter().filter(|peer| is_so(self.heard.get(*peer))).count()
        };
        let silent =
            count(|heard| matches!(heard, None | Some(Heard::Silent(_) | Heard::Fails(_))));
        let lost =
            count(|heard| matches!(heard, Some(Heard::DoesNotCount | Heard::HasDirectoryOf(_))));
        let voters = seeker.others.len() + 1;
        // All have to vote for the first leader of a group.
        let needs_all_votes = !seeker.has_log || seeker.is_reset;
        let needed = if needs_all_votes { voters } else { voters / 2 + 1 };
        if voters - silent - lost < needed {
            return if silent > 0 { Cause::NoQuorum } else { Cause::DataLoss };
        }
        let is_refused = |wanted: &[VoteRejection]| {
            let heard = seeker.others.iter().filter_map(|peer| self.heard.get(peer));
            heard.into_iter().any(|heard| match heard {
                Heard::Refuses(Some(why)) => wanted.contains(why),
                _ => false,
            })
        };
        match () {
            () if is_refused(&[VoteRejection::NewerLog, VoteRejection::BootstrapDenied]) => {
                Cause::StaleLog
            }
            () if is_refused(&[VoteRejection::LeaseActive]) => Cause::WaitingForLease,
            () if is_refused(&[VoteRejection::AlreadyVoted]) => Cause::SplitVote,
            () => Cause::Unknown,
        }
    }

    /// A removal that is not committed may still be undone. Then the others know this node.
    fn was_removed(&self, seeker: &Seeker) -> bool {
        seeker.is_left_out
            && (seeker.obstacle == Some(Obstacle::NoVoter) || self.is_unknown_to_others())
    }

    /// Whether a voter belongs to a group without this node.
    fn is_unknown_to_others(&self) -> bool {
        let is_unknown =
            |heard: &Heard| matches!(heard, Heard::Refuses(Some(VoteRejection::NotMember)));
        self.heard.values().any(is_unknown)
    }

    /// Whether a voter has data that this node lacks, or knows of a member that has.
    fn is_refused_for_newer_data(&self) -> bool {
        let has_data = |heard: &Heard| {
            matches!(
                heard,
                Heard::Refuses(Some(VoteRejection::NewerLog | VoteRejection::BootstrapDenied))
            )
        };
        self.heard.values().any(has_data)
    }

    fn explain(&self, seeker: &Seeker) -> String {
        let mut parts = vec![format!("no leader for {} election timeouts", self.timeouts)];
        match seeker.obstacle {
            Some(obstacle) => {
                parts.push(format!(
                    "{} does not stand for election: {}",
                    seeker.me,
                    obstacle.text()
                ));
            }
            None => parts.extend(seeker.others.iter().filter_map(|peer| self.word_of(peer))),
        }
        if let Some(owner) = &seeker.directory_owner {
            parts.push(format!("its data directory belongs to {owner}"));
        }
        let lost = |heard: &Heard| matches!(heard, Heard::DoesNotCount);
        let swapped = |heard: &Heard| matches!(heard, Heard::HasDirectoryOf(_));
        let is_apart =
            |heard: &Heard| matches!(heard, Heard::Fails(why) if why.contains(OTHER_GROUP));
        let advice = match () {
            () if !seeker.has_log => self.founding_advice(seeker),
            () if seeker.is_reset && self.is_refused_for_newer_data() => NEWER_ADVICE,
            () if seeker.is_reset => ALL_ADVICE,
            () if seeker.directory_owner.is_some() || self.heard.values().any(swapped) => {
                SWAP_ADVICE
            }
            () if self.heard.values().any(lost) => RESET_ADVICE,
            () if seeker.obstacle == Some(Obstacle::LostData) => RESET_ADVICE,
            () if self.is_unknown_to_others() => REMOVED_ADVICE,
            () if self.heard.values().any(is_apart) => APART_ADVICE,
            () => "",
        };
        parts.join("; ") + advice
    }

    /// What a voter says, unless it agrees.
    fn word_of(&self, peer: &PeerId) -> Option<String> {
        Some(match self.heard.get(peer) {
            Some(Heard::Agrees) => return None,
            Some(Heard::Refuses(why)) => format!("{peer} refuses{}", reason(*why)),
            Some(Heard::DoesNotCount) => format!("{peer} does not count, since it lost its data"),
            Some(Heard::HasDirectoryOf(owner)) => {
                format!("{peer} does not count, since it has the data directory of {owner}")
            }
            Some(Heard::Fails(why)) => format!("{peer} answers with an error ({why})"),
            Some(Heard::Silent(why)) => format!("{peer} does not answer ({why})"),
            None => format!("{peer} has not answered"),
        })
    }

    /// What to do about a node without data. A missing member may have the only copy: first of all it must come back.
    fn founding_advice(&self, seeker: &Seeker) -> &'static str {
        if self.is_unknown_to_others() {
            return ". This node has no data, and a node in its list belongs to a group without it. If this node shall join that group, add it with \
                    `jraft-admin .. add`. If not, correct the list";
        }
        if seeker.obstacle == Some(Obstacle::KnowsOfLog) || self.is_refused_for_newer_data() {
            return ". This node has no data, and another one has. Start all members that have data. If most of them are lost for ever, run \
                    `jraft-admin .. reset-peers` on one that has data";
        }
        ". This node has no data. A new group begins when all of its members are up. If a missing one has data, start it. Only if this \
         group never had data, name fewer members"
    }
}

impl Obstacle {
    const fn cause(self) -> Cause {
        match self {
            Self::LostData | Self::KnowsOfLog => Cause::DataLoss,
            Self::DiskHangs => Cause::DiskHung,
            Self::DiskFull => Cause::DiskFull,
            Self::Halted => Cause::StateMachineFailed,
            Self::Bound => Cause::WaitingForLease,
            Self::NoVoter | Self::TwoHistories | Self::Defers => Cause::Unknown,
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::NoVoter => "it is no voter of its group under this name",
            Self::TwoHistories => "a leader contradicts what is committed here",
            Self::LostData => "it lost its data since it became a member",
            Self::DiskHangs => "its disk hangs",
            Self::DiskFull => "its disk is full",
            Self::KnowsOfLog => "it has no data, and has heard of a member that has",
            Self::Halted => "its state machine has halted, so others should lead",
            Self::Bound => "it has just started, or has granted a lease to a leader",
            Self::Defers => "it waits for members of higher priority",
        }
    }
}

/// The end of a sentence about a voter that refuses.
pub(crate) const fn reason(why: Option<VoteRejection>) -> &'static str {
    match why {
        Some(VoteRejection::HasLeader) => ": it hears a leader",
        Some(VoteRejection::NewerLog) => ": it has entries that this node lacks",
        Some(VoteRejection::NotMember) => ": it does not know this node as a member",
        Some(VoteRejection::LeaseActive) => {
            ": it has just started, or has granted a lease to a leader"
        }
        Some(VoteRejection::AlreadyVoted) => ": it votes for another one, or is in a later term",
        Some(VoteRejection::BootstrapDenied) => ": it has heard of a member that has data",
        None => "",
    }
}

const SWAP_ADVICE: &str = ". Stop the nodes and give each one its own data directory. If the members have new addresses, see \"New addresses\" in \
    docs/operations.md";
const REMOVED_ADVICE: &str = ". It was probably removed from the group. If it shall be a member again, move its data directory away, start it without members, \
    and add it with `jraft-admin .. add`";
const ALL_ADVICE: &str = ". Members that were named by hand elect their first leader when all of them run. If one is lost for ever, run \
    `jraft-admin .. reset-peers` without it";
const NEWER_ADVICE: &str = ". Members that were named by hand follow the one with the newest data. If that does not lead soon, run \
    `jraft-admin .. reset-peers` on it, and name all members that run";
const APART_ADVICE: &str = ". If this member has newer data than the others, run `jraft-admin .. reset-peers` on it, and name all members that run. \
    Otherwise see \"Two groups of one name\" in docs/operations.md";
const RESET_ADVICE: &str = ". Start all members that have their data. If too few are left for ever, run `jraft-admin .. reset-peers` on the one \
    that has the most complete log, and name all members that run";
