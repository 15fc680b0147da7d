//! What an operator should do about each kind of problem.
//!
//! `jraft-admin status`, the status page and the table in `docs/tasks/troubleshooting.md` show
//! these rows. Only the crate of [`ProblemKind`] can match it exhaustively, so they are here.

use crate::ProblemKind;

/// The file by which an archive is recognized.
pub const ARCHIVE_FILE: &str = "archive.json";
/// Follows the name of a place that has this file, but was expected to be a backup.
pub const IS_ARCHIVE: &str =
    "is an archive, not a backup: create one from it with `jraft-admin archive extract`";

/// The response to one kind of problem. Each text consists of whole sentences.
#[derive(Clone, Copy, Debug)]
pub struct Advice {
    /// The Prometheus alerts that fire for it in a group.
    pub alerts: &'static [&'static str],
    /// The page with the procedure.
    pub page: &'static str,
    /// What to do.
    pub action: &'static str,
    /// What to do instead in a sharded cluster.
    pub in_cluster: Option<&'static str>,
    /// What to do instead while a group commits nothing, and so can neither repair nor remove
    /// members.
    pub without_quorum: Option<&'static str>,
}

impl Advice {
    const fn new(
        alerts: &'static [&'static str],
        page: &'static str,
        action: &'static str,
    ) -> Self {
        Self { alerts, page, action, in_cluster: None, without_quorum: None }
    }

    /// Returns the row of `kind`.
    pub const fn of(kind: ProblemKind) -> Self {
        match kind {
            ProblemKind::SplitBrain => SPLIT_BRAIN,
            ProblemKind::Diverged => DIVERGED,
            ProblemKind::RepliesDiffer => REPLIES_DIFFER,
            ProblemKind::NotCreated => NOT_CREATED,
            ProblemKind::Missing => MISSING,
            ProblemKind::AddressChange => ADDRESS_CHANGE,
            ProblemKind::NoLeader => NO_LEADER,
            ProblemKind::NoProgress => NO_PROGRESS,
            ProblemKind::Halted => HALTED,
            ProblemKind::AwaitsRepair => AWAITS_REPAIR,
            ProblemKind::Repaired => REPAIRED,
            ProblemKind::NotComparable => NOT_COMPARABLE,
            ProblemKind::MigrationFailed => MIGRATION_FAILED,
            ProblemKind::AppFailure => APP_FAILURE,
            ProblemKind::Overloaded => OVERLOADED,
            ProblemKind::SaveStalled => SAVE_STALLED,
            ProblemKind::Database => DATABASE,
            ProblemKind::Down => DOWN,
            ProblemKind::AccessDenied => ACCESS_DENIED,
            ProblemKind::Failed => FAILED,
            ProblemKind::BrokenLink => BROKEN_LINK,
            ProblemKind::Slow => SLOW,
            ProblemKind::DiskStalled => DISK_STALLED,
            ProblemKind::DiskUnwritable => DISK_UNWRITABLE,
            ProblemKind::LowOnSpace => LOW_ON_SPACE,
            ProblemKind::Blocked => BLOCKED,
            ProblemKind::NotRunning => NOT_RUNNING,
            ProblemKind::NoData => NO_DATA,
            ProblemKind::NotReady => NOT_READY,
            ProblemKind::TooFewReplicas => TOO_FEW_REPLICAS,
            ProblemKind::NoRoom => NO_ROOM,
            ProblemKind::QuorumInZone => QUORUM_IN_ZONE,
            ProblemKind::CertificateExpires => CERTIFICATE_EXPIRES,
            ProblemKind::SecretConflict => SECRET_CONFLICT,
            ProblemKind::Unknown => UNKNOWN,
        }
    }

    const fn in_cluster(self, action: &'static str) -> Self {
        Self { in_cluster: Some(action), ..self }
    }

    const fn without_quorum(self, action: &'static str) -> Self {
        Self { without_quorum: Some(action), ..self }
    }
}

const SPLIT_BRAIN: Advice = Advice::new(
    &["JraftSplitBrain"],
    "docs/tasks/divergence.md",
    "Stop the clients. Each side may have writes that the other lacks.",
);
const DIVERGED: Advice = Advice::new(
    &["JraftStateDiverged"],
    "docs/tasks/divergence.md",
    "The right state is not known, so no member is repaired. Fix the cause, and then choose the \
     members to keep.",
);
const REPLIES_DIFFER: Advice = Advice::new(
    &["JraftNotDeterministic"],
    "docs/tasks/divergence.md",
    "Find the code that is not deterministic. Sort a list that is collected from a `HashMap`.",
);
const AWAITS_REPAIR: Advice = Advice::new(
    &["JraftNotDeterministic", "JraftMemberNotReady"],
    "docs/tasks/divergence.md",
    "A leader that has not halted repairs it. Find the code that is not deterministic, or the \
     binary that differs.",
);
const REPAIRED: Advice = Advice::new(
    &["JraftNotDeterministic"],
    "docs/tasks/divergence.md",
    "Find the cause with the copy of its old state. A restart of the member clears the warning.",
);
const NOT_COMPARABLE: Advice = Advice::new(
    &[],
    "docs/tasks/divergence.md",
    "Serialize each unordered collection as a map or a set, or sort it.",
);
const NOT_CREATED: Advice = Advice::new(
    &[],
    "docs/tasks/create.md",
    "A new cluster needs `cluster init --shards N` or `cluster restore DIR`. If a restore was \
     interrupted, run it again.",
);
const MISSING: Advice = Advice::new(
    &[],
    "docs/tasks/lost-majority.md",
    "Run `cluster restore DIR`, or `cluster recreate` to start empty.",
);
const ADDRESS_CHANGE: Advice = Advice::new(
    &[],
    "docs/tasks/members.md",
    "Start the machines at their new addresses. `cluster readdress --help` has the steps.",
);
const NO_LEADER: Advice = Advice::new(
    &["JraftNoLeader", "JraftGroupDown"],
    "docs/tasks/lost-majority.md",
    "Start or repair the members that are named here. A new group needs `init`. Only if a majority \
     is lost for good, see `reset-peers --help`.",
)
.in_cluster(
    "Repair the machines that are named below. Only if they or their disks are lost for good, see \
     `cluster recover --help`.",
);
const NO_PROGRESS: Advice = Advice::new(
    &["JraftNoReadyMember"],
    "docs/tasks/troubleshooting.md",
    "The message, or a problem of a process, names the cause. Follow the advice for that.",
);
const HALTED: Advice = Advice::new(
    &["JraftNoReadyMember", "JraftMemberNotReady"],
    "docs/tasks/halts.md",
    "Restart the processes with a fixed binary, one at a time.",
);
const MIGRATION_FAILED: Advice = Advice::new(
    &["JraftAppFailed"],
    "docs/tasks/upgrade.md",
    "Correct the data that the migration rejects, or roll out a fixed binary.",
);
const APP_FAILURE: Advice = Advice::new(
    &["JraftAppFailed"],
    "docs/tasks/monitoring.md",
    "A migration or a script of `jraft-admin sql` may only need more time. Otherwise fix the \
     application. `can-restart` paces the rollout.",
);
const OVERLOADED: Advice = Advice::new(
    &["JraftProposalsRejected"],
    "docs/tasks/monitoring.md",
    "Lower the load, and let the clients retry. If slow calls or a slow disk are listed, fix those \
     first.",
);
const SAVE_STALLED: Advice = Advice::new(
    &["JraftAppFailed"],
    "docs/tasks/halts.md",
    "The log grows. If the state cannot be encoded, remove the value or fix its type. If the \
     application's code or the disk is blocked, take a stack trace, and restart the process.",
);
const DATABASE: Advice = Advice::new(
    &["JraftDatabaseProblem"],
    "docs/tasks/corruption.md",
    "Follow the message. If the database is corrupt, check the disk: an intact member repairs it.",
);
const DOWN: Advice = Advice::new(
    &["JraftNoFailureTolerance", "JraftMemberDown"],
    "docs/tasks/members.md",
    "Start it, or check its network. If its data is lost, start a new member, and `remove` the \
     old one.",
)
.in_cluster(
    "Start it, or check its network. If it will not return, start a new machine, and remove the old one \
     with `cluster drain`.",
)
.without_quorum("Start it with its data, or check its network.");
const ACCESS_DENIED: Advice = Advice::new(
    &["JraftNoFailureTolerance"],
    "docs/tasks/tls.md",
    "Give this tool the members' `--secret`, a `--credential`, or a valid `--cert`. If only some \
     processes are named, give those the secret or the CA of the others.",
);
const FAILED: Advice = Advice::new(
    &["JraftNodeFailed"],
    "docs/tasks/leader-changes.md",
    "Read the last errors in its log, fix their cause, and restart it.",
);
const BROKEN_LINK: Advice = Advice::new(
    &["JraftMemberWithoutLeader"],
    "docs/tasks/leader-changes.md",
    "Check the firewall, the routes and DNS between these hosts.",
);
const SLOW: Advice = Advice::new(
    &["JraftEventLoopLag"],
    "docs/tasks/leader-changes.md",
    "Check its CPU limit, its load and its swapping.",
);
const DISK_STALLED: Advice = Advice::new(
    &["JraftDiskStalled"],
    "docs/tasks/disk.md",
    "Check its disk. If that has failed, start the process with an empty one.",
)
.without_quorum("Check its disk, and keep its data: the other members have no quorum without it.");
const DISK_UNWRITABLE: Advice = Advice::new(
    &["JraftDiskFull"],
    "docs/tasks/disk.md",
    "If its disk is full, free some space: the process resumes by itself. If the disk has failed, \
     start the process with an empty one.",
)
.without_quorum(
    "If its disk is full, free some space: the process resumes by itself. Keep its data, because \
     the other members have no quorum without it.",
);
const LOW_ON_SPACE: Advice = Advice::new(
    &["JraftDatabaseLowOnSpace"],
    "docs/tasks/disk.md",
    "Delete data or enlarge the disk, until it has more than `min_free_disk_bytes` free: by default \
     a quarter of the disk, at most 1 GiB. Reads and deletions still work.",
);
const BLOCKED: Advice = Advice::new(
    &["JraftMemberNotReady"],
    "docs/tasks/monitoring.md",
    "Fix the cause that the message names. The process keeps retrying.",
);
const NOT_RUNNING: Advice = Advice::new(
    &["JraftNoFailureTolerance"],
    "docs/tasks/monitoring.md",
    "Check the name of the group and the addresses, and read the log of that process. It may still \
     be starting.",
)
.in_cluster("This is normal after a restart. If it lasts, read the log of that machine.");
const NO_DATA: Advice = Advice::new(
    &["JraftMemberLostData"],
    "docs/tasks/disk.md",
    "The leader sends it a copy. Stop no other process meanwhile.",
)
.without_quorum("Keep it running. It gets a copy once its groups have a quorum without it.");
const NOT_READY: Advice = Advice::new(
    &["JraftMemberNotReady", "JraftMemberWithoutLeader"],
    "docs/tasks/monitoring.md",
    "This is normal after a restart. If it lasts, check its disk and its network, and read its log.",
);
const TOO_FEW_REPLICAS: Advice = Advice::new(
    &[],
    "docs/tasks/members.md",
    "Start more machines, unless replicas are moving, or this is for development.",
);
const NO_ROOM: Advice = Advice::new(
    &[],
    "docs/tasks/members.md",
    "Add a machine, enlarge a disk, or delete data. `cluster drain --cancel` keeps a draining \
     machine.",
);
const QUORUM_IN_ZONE: Advice = Advice::new(
    &[],
    "docs/tasks/create.md",
    "Run machines in at least three zones. The replicas then spread by themselves.",
);
const CERTIFICATE_EXPIRES: Advice = Advice::new(
    &["JraftCertificateExpiresSoon"],
    "docs/tasks/tls.md",
    "Replace the certificate file. No restart is needed.",
);
const SECRET_CONFLICT: Advice = Advice::new(
    &[],
    "docs/tasks/tls.md",
    "Give all processes the same secret file, before any of them restarts.",
);
const UNKNOWN: Advice = Advice::new(
    &[],
    "docs/tasks/upgrade.md",
    "A newer release of jraft reports this. Run its `jraft-admin`.",
);
