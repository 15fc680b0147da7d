//! The steps of the protocol and of its environment.
//!
//! Each action is a function from a state to the next one. It first lists its conditions with
//! [`require`], and returns `None` if one fails: the model then *forbids* the step.

mod attempts;
mod database;
mod election;
mod faults;
mod membership;
mod moves;
mod replication;

use crate::log::{Address, Addresses, Incarnations, Index, Term};
use crate::state::{LeadershipId, State};

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// Defines [`Action`], its [`Kind`], and [`State::after`], from one line per action. Every action
/// has the parameter `member` in addition to the listed ones.
macro_rules! actions {
    ($($name:ident => $function:ident($($parameter:ident: $type:ty),*),)*) => {
        /// One step of the member at the address `member`. Only a swap also changes another.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the function of an action documents its parameters")]
        pub enum Action {
            $($name { member: Address, $($parameter: $type),* },)*
        }

        /// An [`Action`] without its parameters.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[expect(missing_docs, reason = "the function of an action documents it")]
        pub enum Kind {
            $($name,)*
        }

        impl Kind {
            /// Every kind, in the order of declaration.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }

        impl Action {
            /// Returns the action without its parameters.
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$name { .. } => Kind::$name,)*
                }
            }

            /// Returns the member that takes the step.
            pub const fn member(self) -> Address {
                match self {
                    $(Self::$name { member, .. })|* => member,
                }
            }
        }

        impl State {
            /// Returns the state after `action`, or `None` if the model forbids it.
            pub fn after(&self, action: Action) -> Option<Self> {
                match action {
                    $(Action::$name { member, $($parameter),* } => {
                        self.$function(member, $($parameter),*)
                    })*
                }
            }
        }
    };
}

actions! {
    // election.rs
    Campaign => campaign(),
    Vote => vote(candidate: Address),
    Win => win(votes: Addresses),
    StepDown => step_down(term: Term),

    // replication.rs
    Propose => propose(),
    AppendNoOp => append_no_op(),
    Heartbeat => heartbeat(from: LeadershipId),
    Append => append(from: LeadershipId, last: Index),
    Commit => commit(last: Index),
    LearnCommit => learn_commit(from: LeadershipId, last: Index),

    // membership.rs
    ChangeVoters => change_voters(voters: Addresses, reported: Incarnations),
    Readmit => readmit(voter: Address, reported: Incarnations),
    LeaveJoint => leave_joint(reported: Incarnations),
    RecordIncarnations => record_incarnations(reported: Incarnations),
    RenewIncarnation => renew_incarnation(),
    ResetPeers => reset_peers(voters: Addresses),

    // database.rs
    FindCorruption => find_corruption(),
    AcceptVerdict => accept_verdict(from: LeadershipId),
    DiscardDatabase => discard_database(from: LeadershipId, last: Index),
    FinishImport => finish_import(),

    // faults.rs
    Restart => restart(),
    LoseDirectory => lose_directory(),
    ReturnDirectory => return_directory(),
    LoseEntries => lose_entries(kept: Index),
    LoseMetadata => lose_metadata(),
    LoseDatabase => lose_database(),
    RollBack => roll_back(kept: Index),

    // moves.rs
    SwapDirectories => swap_directories(other: Address),
    CopyDirectory => copy_directory(original: Address),
}
