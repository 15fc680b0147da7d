//! Tests of the health assessment, on inventories that are built by hand.

use jraft_consensus::health::report::new_report;
use jraft_consensus::{Check, Halted, NodeReport, NodeStatus, PeerReport};
use jraft_spi::advice::Advice;
use jraft_spi::{Fault, HistoryId, LogIndex, ProblemKind, RaftError, Status};

use super::inventory::{Group, Inventory, Listing, SOFAJRAFT};
use super::{GroupHealth, Membership, Overview, ProtocolState, Verdict};

fn report_of(peer: &str) -> NodeReport {
    new_report(NodeStatus::new("g".parse().unwrap(), peer.parse().unwrap()))
}

/// Returns the healthy groups `g0` to `g3` on `a:1,b:1,c:1`, all led by `a:1`.
fn healthy_inventory() -> Inventory {
    let mut inventory = Inventory::default();
    for number in 0..4 {
        for peer in ["a:1", "b:1", "c:1"] {
            let mut node = report_of(peer);
            let status = &mut node.status;
            status.group = format!("g{number}").parse().unwrap();
            status.leader = Some("a:1".parse().unwrap());
            status.conf = "a:1,b:1,c:1".parse().unwrap();
            (status.history_id, status.committed) = (HistoryId::new(1), LogIndex(1));
            status.last_log.index = LogIndex(1);
            node.failure_tolerance = node.status.is_leader().then_some(1);
            inventory.add(node, /* metrics */ None);
        }
    }
    inventory
}

fn group<'a>(inventory: &'a mut Inventory, name: &str) -> &'a mut Group {
    inventory.groups.get_mut(&name.parse().unwrap()).unwrap()
}

fn node<'a>(inventory: &'a mut Inventory, name: &str, peer: &str) -> &'a mut NodeReport {
    group(inventory, name).nodes.get_mut(&peer.parse().unwrap()).unwrap()
}

/// Returns the view that the leader of `g0` has of `peer`.
fn progress<'a>(inventory: &'a mut Inventory, peer: &str) -> &'a mut PeerReport {
    let progress = node(inventory, "g0", "a:1").peers.entry(peer.parse().unwrap()).or_default();
    progress.reachable = true;
    progress
}

fn set_listing(inventory: &mut Inventory, peer: &str, listing: Listing) {
    inventory.processes.insert(peer.parse().unwrap(), listing);
    for group in inventory.groups.values_mut() {
        group.nodes.remove(&peer.parse().unwrap());
    }
}

fn stall_disk(inventory: &mut Inventory, peer: &str) {
    let report = inventory.process_reports.entry(peer.parse().unwrap()).or_default();
    report.disk_stall = super::process::DISK_STALL_LIMIT;
}

fn failed(code: RaftError) -> Listing {
    Listing::Failed(Status::new(code, "reason"))
}

fn assess(inventory: &Inventory) -> Overview {
    super::overview::assess(inventory, /* previous */ None)
}

fn assess_g0(inventory: &Inventory) -> GroupHealth {
    assess(inventory).groups.into_iter().find(|health| health.group.as_str() == "g0").unwrap()
}

fn problems(inventory: &Inventory) -> Vec<String> {
    assess(inventory).problems.iter().map(ToString::to_string).collect()
}

fn kinds(inventory: &Inventory) -> Vec<ProblemKind> {
    assess(inventory).problems.iter().map(|problem| problem.kind).collect()
}

#[test]
fn no_restart_is_permitted_while_a_report_cannot_be_decoded() {
    let mut inventory = healthy_inventory();
    let process = "a:1".parse().unwrap();
    assert_eq!(assess(&inventory).restart_problems(Some(&process)), [""; 0]);
    for peer in ["b:1", "c:1"] {
        set_listing(&mut inventory, peer, failed(RaftError::EINVAL));
    }
    let problems = assess(&inventory).restart_problems(Some(&process));
    assert!(problems.first().is_some_and(|text| text.starts_with("cannot read the state of b:1")));
}

#[test]
fn skipped_step_of_a_rotation_is_named_and_forbids_restarts() {
    const INCOMPLETE: &str =
        "has not completed the rotation of the secret: it trusts new, then old";
    for (of_others, of_c, warning, can_restart) in [
        ("new", "new", "", true),
        ("new", "", "", true),
        ("old new", "old", "", true),
        ("new", "new old", INCOMPLETE, true),
        ("new old", "old", "", false),
    ] {
        let mut inventory = healthy_inventory();
        for (process, ids) in [("a:1", of_others), ("b:1", of_others), ("c:1", of_c)] {
            let report = inventory.process_reports.entry(process.parse().unwrap()).or_default();
            report.secret_ids = ids.split_whitespace().map(str::to_owned).collect();
        }
        assert_eq!(String::from_iter(assess(&inventory).processes[2].warnings.clone()), warning);
        let conflict = "c:1 has missed a new secret: it lacks the secret with which a:1 signs";
        assert_eq!(problems(&inventory), Vec::from_iter((!can_restart).then_some(conflict)));
        assert_eq!(assess(&inventory).restart_problems(None).is_empty(), can_restart, "{of_c}");
    }
}

#[test]
fn every_kind_has_advice_in_whole_sentences() {
    assert!(ProblemKind::all().any(|kind| kind == ProblemKind::SecretConflict));
    for kind in ProblemKind::all() {
        let Advice { action, in_cluster, without_quorum, .. } = Advice::of(kind);
        for text in [Some(action), in_cluster, without_quorum].into_iter().flatten() {
            assert!(text.starts_with(char::is_uppercase) && text.ends_with('.'), "{kind:?}");
        }
    }
}

#[test]
fn advice_for_member_that_is_down_depends_on_quorum_and_cluster() {
    let advice = |inventory: &Inventory| assess(inventory).problems.last().unwrap().advice;
    let mut inventory = healthy_inventory();
    set_listing(&mut inventory, "c:1", failed(RaftError::EHOSTDOWN));
    assert!(advice(&inventory).contains("`remove`"));
    inventory.process_reports.entry("a:1".parse().unwrap()).or_default().is_machine = true;
    assert!(advice(&inventory).contains("`cluster drain`"));
    node(&mut inventory, "g0", "a:1").status.leader = None;
    node(&mut inventory, "g0", "b:1").status.leader = None;
    assert_eq!(advice(&inventory), "Start it with its data, or check its network.");
}

#[test]
fn process_that_denies_access_is_not_called_down() {
    for (code, kind, summary) in [
        (RaftError::EACCES, ProblemKind::AccessDenied, "Access is denied"),
        (RaftError::EHOSTDOWN, ProblemKind::Down, "No process responds"),
    ] {
        let mut inventory = Inventory::default();
        set_listing(&mut inventory, "a:1", failed(code));
        let overview = assess(&inventory);
        assert_eq!((overview.verdict, kinds(&inventory)), (Verdict::Unavailable, vec![kind]));
        assert!(overview.summary.starts_with(summary), "{}", overview.summary);
        assert_eq!(overview.restart_problems(None), [&*overview.summary]);
    }
}

#[test]
fn quorum_that_denies_access_is_no_reason_for_a_recovery_or_a_restart() {
    let mut inventory = healthy_inventory();
    for peer in ["a:1", "b:1"] {
        set_listing(&mut inventory, peer, failed(RaftError::EACCES));
    }
    for name in ["g0", "g1", "g2", "g3"] {
        node(&mut inventory, name, "c:1").status.leader = None;
    }
    assert_eq!(kinds(&inventory), [ProblemKind::AccessDenied; 2]);
    let overview = assess(&inventory);
    assert_eq!(overview.verdict, Verdict::Unavailable);
    let may_restart = |peer: &str| overview.restart_problems(peer.parse().ok().as_ref()).is_empty();
    assert_eq!(["a:1", "b:1", "c:1"].map(may_restart), [false, false, true]);
}

#[test]
fn overload_of_a_programs_own_queue_is_a_problem_of_its_process() {
    let mut inventory = healthy_inventory();
    inventory.process_reports.entry("b:1".parse().unwrap()).or_default().is_overloaded = true;
    assert!(problems(&inventory)[0].starts_with("b:1 is overloaded"));
}

#[test]
fn stalled_majority_is_neither_blamed_on_the_leader_nor_told_to_discard_its_data() {
    let mut inventory = healthy_inventory();
    stall_disk(&mut inventory, "b:1");
    assert!(assess(&inventory).problems[0].advice.contains("an empty one"));
    stall_disk(&mut inventory, "c:1");
    node(&mut inventory, "g0", "a:1").failed_checks.insert(Check::Log, "not persisted".into());
    assert_eq!(kinds(&inventory), [ProblemKind::NoProgress, ProblemKind::DiskStalled]);
    assert!(assess(&inventory).problems[1].advice.contains("keep its data"));
}

#[test]
fn each_fault_is_a_problem_of_its_own_kind() {
    use ProblemKind::*;
    for (peer, fault, verdict) in [
        ("b:1", Fault::new(Overloaded, "why"), Verdict::AtRisk),
        ("b:1", Fault::new(SaveStalled, "why"), Verdict::AtRisk),
        ("b:1", Fault::new(Database, "why"), Verdict::AtRisk),
        ("b:1", Fault::new(Unknown, "why"), Verdict::AtRisk),
        ("a:1", Fault::new(AppFailure, "why"), Verdict::AtRisk),
        ("a:1", Fault::blocking(AppFailure, "why"), Verdict::Unavailable),
        ("a:1", Fault::blocking(MigrationFailed, "why"), Verdict::Unavailable),
        ("a:1", Fault::new(Diverged, "why"), Verdict::Inconsistent),
    ] {
        let mut inventory = healthy_inventory();
        node(&mut inventory, "g0", peer).faults.push(fault.clone());
        let overview = assess(&inventory);
        assert_eq!((kinds(&inventory), overview.verdict), (vec![fault.kind], verdict));
        assert_eq!(overview.problems[0].details, ["why"]);
        assert_eq!(overview.restart_problems(None), [""; 0], "a fix can be rolled out");
    }
}

#[test]
fn member_that_is_behind_states_what_its_store_waits_for() {
    let mut inventory = healthy_inventory();
    let member = node(&mut inventory, "g0", "b:1");
    member.failed_checks.insert(Check::Log, "4 entries behind".to_owned());
    member.faults.push(Fault::new(ProblemKind::DiskUnwritable, "no room"));
    assert_eq!(problems(&inventory), ["b:1 cannot write to disk: no room"]);
}

#[test]
fn details_name_their_process_unless_all_have_them() {
    let mut inventory = healthy_inventory();
    for (name, peer, reason) in [("g0", "b:1", "x"), ("g1", "b:1", "y"), ("g1", "c:1", "x")] {
        node(&mut inventory, name, peer).failed_checks.insert(Check::Votes, reason.to_owned());
    }
    assert_eq!(problems(&inventory), ["b:1, c:1 are not ready in groups g0, g1: x"]);
    node(&mut inventory, "g1", "c:1").failed_checks.insert(Check::Votes, "z".to_owned());
    assert_eq!(assess(&inventory).problems[0].details, ["b:1: x", "c:1: z"]);

    let mut inventory = healthy_inventory();
    for (name, detail) in [("g0", "x"), ("g1", "x"), ("g2", "x"), ("g3", "y")] {
        node(&mut inventory, name, "a:1").faults.push(Fault::new(ProblemKind::AppFailure, detail));
    }
    let details = ["group g0, group g1 and 1 more: x", "group g3: y"];
    assert_eq!(assess(&inventory).problems[0].details, details);
}

#[test]
fn slow_disk_and_older_build_are_warnings() {
    let mut inventory = healthy_inventory();
    let report = inventory.process_reports.entry("b:1".parse().unwrap()).or_default();
    report.slow_fsync = Some(std::time::Duration::from_millis(300));
    node(&mut inventory, "g1", "c:1").protocol_version = 1;
    let overview = assess(&inventory);
    assert!(overview.is_healthy());
    assert!(overview.warnings[0].starts_with("b:1: has a slow disk: an fsync takes 300 ms"));
    assert!(overview.warnings[1].starts_with("c:1: runs an older jraft"));
}

#[test]
fn reports_shared_cause_once_and_worst_groups_first() {
    let mut inventory = healthy_inventory();
    assert_eq!(
        assess(&inventory).summary,
        "All 4 groups are healthy. 3 of 3 processes reachable; tolerates 1 failure."
    );
    set_listing(&mut inventory, "c:1", failed(RaftError::ETIMEDOUT));
    let summary = assess(&inventory).summary;
    assert!(summary.ends_with("2 of 3 processes reachable; one more failure loses a quorum."));
    for peer in ["a:1", "b:1"] {
        node(&mut inventory, "g2", peer).status.leader = None;
    }
    node(&mut inventory, "g3", "b:1").status.history_id = HistoryId::new(2);
    node(&mut inventory, "g1", "b:1").failed_checks.insert(Check::Disk, "full".into());
    let expected = [
        "two independent leaders in group g3",
        "no leader in group g2",
        "c:1 is down",
        "b:1 cannot write to disk",
    ];
    let health = assess(&inventory);
    assert!(health.problems.iter().map(|problem| &problem.summary).eq(expected));
    assert_eq!(health.problems[2].groups.len(), 4);
    assert!(health.groups.iter().map(|it| it.group.as_str()).eq(["g3", "g2", "g0", "g1"]));
    let counts = health.processes.iter().map(|it| (it.groups, it.leaders, it.unhealthy));
    assert!(counts.eq([(4, 3, 0), (4, 0, 2), (4, 0, 4)]));
}

#[test]
fn member_without_report_is_unhealthy_unless_it_runs_sofajraft() {
    let mut inventory = healthy_inventory();
    set_listing(&mut inventory, "c:1", Listing::Unsupported(Status::new(RaftError::ENOENT, "")));
    assert!(assess(&inventory).summary.starts_with("All 4 groups are healthy. 3 of 3 processes"));
    progress(&mut inventory, "c:1").problem = Some("is slow".to_owned());
    assert_eq!(problems(&inventory), ["c:1 is not ready in group g0: is slow"]);
    set_listing(&mut inventory, "c:1", Listing::Listed { hidden: 0 });
    assert_eq!(problems(&inventory), ["c:1 has not started 4 groups, such as g0"]);
    for code in [RaftError::EINVAL, RaftError::EBUSY] {
        set_listing(&mut inventory, "c:1", failed(code));
        assert_eq!(problems(&inventory), ["c:1 is down: reason"]);
    }
    set_listing(&mut inventory, "c:1", failed(RaftError::EACCES));
    assert_eq!(kinds(&inventory), [ProblemKind::AccessDenied]);
}

#[test]
fn member_that_is_low_on_space_is_unhealthy() {
    let mut inventory = healthy_inventory();
    node(&mut inventory, "g0", "c:1").failed_checks.insert(Check::Space, "low".into());
    assert_eq!(problems(&inventory), ["c:1 is low on disk space: low"]);
    assert!(node(&mut inventory, "g0", "c:1").is_ready());
    assert_eq!(assess(&inventory).verdict, Verdict::AtRisk);
    node(&mut inventory, "g0", "b:1").failed_checks.insert(Check::Space, "low".into());
    assert_eq!(assess(&inventory).verdict, Verdict::Unavailable);
}

#[test]
fn voter_is_critical_only_if_group_would_stop_without_it() {
    // The state of `a:1`, `b:1` and `c:1`, and the critical voters.
    for (states, expected) in [
        (["ok", "ok", "ok"], ""),
        (["ok", "ok", "down"], "ab"),
        (["ok", "ok", "lagging"], "ab"),
        (["ok", "lagging", "lagging"], "a"),
        (["ok", "lagging", "down"], "ab"),
        (["ok", "down", "down"], ""),
        (["lagging", "stalled", "lagging"], "ac"),
        (["ok", "stalled", "ok"], "ac"),
        // A fix must be able to reach one halted member after the other.
        (["halted", "halted", "halted"], ""),
        (["ok", "halted", "halted"], "a"),
        (["ok", "ok", "halted"], ""),
    ] {
        let mut inventory = healthy_inventory();
        for (peer, state) in ["a:1", "b:1", "c:1"].into_iter().zip(states) {
            let report = node(&mut inventory, "g0", peer);
            match state {
                "lagging" => drop(report.failed_checks.insert(Check::Log, "behind".into())),
                "halted" => {
                    let reason = Status::new(RaftError::ESTATEMACHINE, "reason");
                    report.status.halted = Some(Halted::new(LogIndex(1), reason));
                    report.failed_checks.insert(Check::Member, "reason".into());
                }
                "stalled" => stall_disk(&mut inventory, peer),
                "down" => set_listing(&mut inventory, peer, failed(RaftError::EHOSTDOWN)),
                _ => {}
            }
        }
        let critical = assess_g0(&inventory).critical_voters;
        let hosts: String = critical.iter().map(|voter| voter.endpoint().host()).collect();
        assert_eq!(hosts, expected, "{states:?}");
    }
}

#[test]
fn summary_says_when_all_members_have_halted() {
    let mut inventory = healthy_inventory();
    for peer in ["a:1", "b:1", "c:1"] {
        let halted = Halted::new(LogIndex(1), Status::new(RaftError::ESTATEMACHINE, "reason"));
        node(&mut inventory, "g0", peer).status.halted = Some(halted);
        assert_eq!(assess_g0(&inventory).summary.ends_with("all have halted."), peer == "c:1");
    }
}

#[test]
fn odd_one_out_is_named_unless_the_others_await_repair() {
    let mut inventory = healthy_inventory();
    node(&mut inventory, "g0", "a:1").status.applied = LogIndex(9);
    for peer in ["b:1", "c:1"] {
        let halted = Halted::new(LogIndex(9), Status::new(RaftError::ESTATEMACHINE, "reason"));
        node(&mut inventory, "g0", peer).status.halted = Some(halted);
    }
    assert!(kinds(&inventory).contains(&ProblemKind::Diverged));
    for peer in ["b:1", "c:1"] {
        node(&mut inventory, "g0", peer).faults.push(Fault::new(ProblemKind::AwaitsRepair, "x\ny"));
    }
    assert_eq!(kinds(&inventory), [ProblemKind::AwaitsRepair]);
    assert_eq!(assess(&inventory).problems[0].details, ["x", "y"]);
}

#[test]
fn unreachable_node_is_unhealthy_only_if_it_is_a_member() {
    let mut inventory = healthy_inventory();
    set_listing(&mut inventory, "c:1", failed(RaftError::EHOSTDOWN));
    let health = assess_g0(&inventory);
    assert!(health.members[2].unhealthy);
    assert!(health.summary.contains("one more failure loses the quorum"), "{}", health.summary);
    node(&mut inventory, "g0", "a:1").status.conf = "a:1,b:1".parse().unwrap();
    let health = assess_g0(&inventory);
    assert_eq!((health.problems.len(), health.members.len()), (0, 2));
}

#[test]
fn names_leaders_reason_and_members_without_data() {
    let mut inventory = healthy_inventory();
    progress(&mut inventory, "b:1").ready = false;
    assert_eq!(problems(&inventory), [""; 0], "a new leader has not learned the readiness");
    progress(&mut inventory, "b:1").problem = Some("is slow".to_owned());
    node(&mut inventory, "g1", "c:1").status.last_log.index = LogIndex::ZERO;
    assert_eq!(kinds(&inventory), [ProblemKind::NoData, ProblemKind::NotReady]);
    node(&mut inventory, "g0", "b:1").failed_checks.insert(Check::Log, "?".into());
    let health = assess_g0(&inventory);
    assert_eq!(health.problems[0].details, ["is slow"]);
    assert_eq!(health.failure_tolerance, Some(0));
}

#[test]
fn names_error_that_blocks_repair() {
    let mut inventory = healthy_inventory();
    node(&mut inventory, "g0", "c:1").status.last_log.index = LogIndex::ZERO;
    progress(&mut inventory, "c:1").error = Some("no space left".to_owned());
    let expected = "c:1 has no complete copy of group g0: its repair fails: no space left";
    assert_eq!(problems(&inventory), [expected]);
}

#[test]
fn quorum_counts_only_incarnations_that_leader_records() {
    let has_quorum = |incarnation| {
        let mut inventory = healthy_inventory();
        set_listing(&mut inventory, "b:1", failed(RaftError::EHOSTDOWN));
        node(&mut inventory, "g0", "a:1").recorded_incarnations.insert("c:1".parse().unwrap(), 7);
        node(&mut inventory, "g0", "c:1").incarnation = incarnation;
        let group = group(&mut inventory, "g0");
        group.leader_with_quorum(group.view()).is_some()
    };
    assert!(has_quorum(7));
    assert!(!has_quorum(8));
}

#[test]
fn counts_removed_members_but_not_joining_ones() {
    let mut inventory = healthy_inventory();
    for group in ["g0", "g1", "g2"] {
        node(&mut inventory, group, "a:1").status.conf = "a:1,b:1".parse().unwrap();
    }
    for group in ["g0", "g1"] {
        node(&mut inventory, group, "c:1").status.leader = None;
    }
    node(&mut inventory, "g1", "c:1").status.last_log.index = LogIndex::ZERO;
    let process = &assess(&inventory).processes[2];
    assert_eq!((process.groups, process.unhealthy, process.removed), (1, 0, 1));
}

#[test]
fn stale_member_of_earlier_group_does_not_hide_live_group() {
    let mut inventory = healthy_inventory();
    node(&mut inventory, "g0", "a:1").status.conf = "a:1,b:1".parse().unwrap();
    let stale = &mut node(&mut inventory, "g0", "c:1").status;
    (stale.history_id, stale.term.0, stale.leader) = (HistoryId::new(2), 9, None);
    assert_eq!(kinds(&inventory), [ProblemKind::SplitBrain]);
    let health = assess_g0(&inventory);
    assert_eq!(health.members[2].kind, Membership::OtherGroup);
    assert!(health.summary.contains("SPLIT BRAIN"), "{}", health.summary);
    node(&mut inventory, "g0", "c:1").removed = true;
    assert_eq!(problems(&inventory), [""; 0]);
    assert_eq!(assess(&inventory).processes[2].removed, 1);
}

#[test]
fn only_a_different_known_history_id_is_another_group() {
    for (history_id, is_same_group) in [(1, true), (0, true), (2, false)] {
        let mut inventory = healthy_inventory();
        let survivor = node(&mut inventory, "g0", "c:1");
        (survivor.status.leader, survivor.status.history_id) = (None, HistoryId::new(history_id));
        let survivor = survivor.clone();
        let group = group(&mut inventory, "g0");
        assert_eq!(group.check_same_group().is_ok(), is_same_group);
        assert_eq!(group.leader_with_quorum(&survivor).is_some(), is_same_group);
        group.nodes.remove(&"b:1".parse().unwrap());
        assert!(group.leader_with_quorum(&survivor).is_none());
    }
}

#[test]
fn member_whose_log_has_lost_a_recovery_is_in_the_same_group() {
    let mut inventory = healthy_inventory();
    for peer in ["a:1", "b:1", "c:1"] {
        node(&mut inventory, "g0", peer).latest_history_id = HistoryId::new(1);
    }
    node(&mut inventory, "g0", "c:1").status.history_id = HistoryId::new(2);
    assert!(group(&mut inventory, "g0").check_same_group().is_ok());

    node(&mut inventory, "g0", "c:1").latest_history_id = HistoryId::new(2);
    assert!(group(&mut inventory, "g0").check_same_group().is_err());
}

#[test]
fn sofajraft_leaders_without_common_member_are_different_groups() {
    for (conf, is_same_group) in [("b:1,c:1", true), ("c:1,d:1", false)] {
        let mut inventory = healthy_inventory();
        node(&mut inventory, "g0", "a:1").status.conf = "a:1,b:1".parse().unwrap();
        let other = node(&mut inventory, "g0", "c:1");
        other.version = SOFAJRAFT.to_owned();
        other.status.leader = Some(other.status.id.clone());
        other.status.conf = conf.parse().unwrap();
        assert_eq!(group(&mut inventory, "g0").check_same_group().is_ok(), is_same_group);
    }
}

#[test]
fn sofajraft_group_is_unhealthy_without_exactly_one_confirmed_leader() {
    // The leaders that `a:1`, `b:1` and `c:1` name, and the first problem.
    for (leaders, expected) in [
        (["a:1", "a:1", "a:1"], None),
        (["d:1", "d:1", "d:1"], Some(ProblemKind::NoLeader)),
        (["a:1", "b:1", "b:1"], Some(ProblemKind::SplitBrain)),
        (["a:1", "a:1", "d:1"], Some(ProblemKind::NotReady)),
    ] {
        let mut inventory = Inventory::default();
        for (peer, leader) in ["a:1", "b:1", "c:1"].into_iter().zip(leaders) {
            let mut node = report_of(peer);
            (node.version, node.status.leader) = (SOFAJRAFT.to_owned(), leader.parse().ok());
            if peer == leader {
                node.status.conf = "a:1,b:1,c:1".parse().unwrap();
            }
            inventory.add(node, /* metrics */ None);
        }
        assert_eq!(kinds(&inventory).first().copied(), expected, "{leaders:?}");
    }
}

#[test]
fn leader_of_joint_configuration_also_needs_old_voters() {
    let mut inventory = healthy_inventory();
    node(&mut inventory, "g0", "a:1").status.old_conf = "a:1,d:1,e:1".parse().unwrap();
    let group = group(&mut inventory, "g0");
    assert!(group.leader_with_quorum(group.view()).is_none());
}

#[test]
fn node_that_waits_to_be_added_says_so() {
    let mut node = report_of("a:1");
    node.failed_checks.insert(Check::Member, "waiting".to_owned());
    let mut inventory = Inventory::default();
    inventory.add(node, /* metrics */ None);
    let health = assess(&inventory);
    assert_eq!(health.problems[0].details, ["a:1: waiting"]);
}

#[test]
fn wrong_clock_is_only_a_warning() {
    let mut inventory = healthy_inventory();
    let report = node(&mut inventory, "g0", "b:1");
    (report.group_time_ms, report.wall_ms) = (Some(1_000_000), 1_060_000);
    assert_eq!(problems(&inventory), [""; 0]);
    assert!(assess(&inventory).warnings[0].starts_with("b:1: wall clock is 60 s ahead"));
}

#[test]
fn unknown_lag_is_shown_as_unknown() {
    let mut inventory = healthy_inventory();
    progress(&mut inventory, "b:1").lag = Some(7);
    progress(&mut inventory, "c:1").lag = None;
    let members = assess_g0(&inventory).members;
    let lags = members.iter().map(|member| member.describe_lag(|lag| lag.to_string()));
    assert!(lags.eq([None, Some("7".to_owned()), Some("unknown".to_owned())]));
}

#[test]
fn busiest_healthy_group_comes_first_and_reads_of_all_members_count() {
    let mut inventory = healthy_inventory();
    for peer in ["a:1", "b:1", "c:1"] {
        let activity = &mut node(&mut inventory, "g2", peer).activity;
        (activity.commits_per_s, activity.reads_per_s) = (Some(50.0), Some(10.0));
    }
    let Overview { load, groups, .. } = assess(&inventory);
    assert_eq!((load.commits_per_s, load.reads_per_s), (Some(50.0), Some(30.0)));
    assert_eq!(groups[0].group.as_str(), "g2");
}

#[test]
fn last_backup_of_several_groups_is_the_oldest_and_needs_one_of_each() {
    let mut inventory = healthy_inventory();
    for (name, age_ms) in [("g0", 5), ("g1", 9), ("g2", 5), ("g3", 5)] {
        assert_eq!(assess(&inventory).load.last_backup_age_ms, None);
        node(&mut inventory, name, "b:1").activity.last_backup_age_ms = Some(age_ms);
    }
    assert_eq!(assess(&inventory).load.last_backup_age_ms, Some(9));
}

#[test]
fn failed_migration_is_reported_once_and_makes_group_unhealthy() {
    let mut inventory = healthy_inventory();
    for peer in ["a:1", "b:1", "c:1"] {
        let fault = Fault::new(ProblemKind::MigrationFailed, "no such table");
        node(&mut inventory, "g0", peer).faults.push(fault);
    }
    assert!(!assess(&inventory).is_healthy());
    assert_eq!(problems(&inventory), ["a migration has failed in group g0: no such table"]);
}

#[test]
fn rollback_is_not_offered_once_nothing_delays_the_upgrade() {
    let can_roll_back = |inventory: &Inventory| assess_g0(inventory).app_versions?.can_roll_back;
    let mut inventory = healthy_inventory();
    for peer in ["a:1", "b:1", "c:1"] {
        let report = node(&mut inventory, "g0", peer);
        report.active_app_version = 1;
        report.app_version = 2;
        assert_eq!(can_roll_back(&inventory), Some(peer != "c:1"), "after the upgrade of {peer}");
    }

    node(&mut inventory, "g0", "a:1").common_app_version = 2;
    set_listing(&mut inventory, "c:1", failed(RaftError::EHOSTDOWN));
    for has_leader_noticed in [true, false] {
        progress(&mut inventory, "c:1").reachable = !has_leader_noticed;
        assert_eq!(can_roll_back(&inventory), Some(has_leader_noticed));
    }

    node(&mut inventory, "g0", "a:1").faults.push(Fault::new(ProblemKind::Overloaded, ""));
    assert!(assess(&inventory).describe_versions()[0].ends_with("do not roll back."));
    node(&mut inventory, "g0", "a:1").faults.push(Fault::new(ProblemKind::MigrationFailed, ""));
    assert_eq!(can_roll_back(&inventory), Some(true));
}

#[test]
fn upgrade_of_library_names_processes_that_are_behind() {
    let describe = |inventory: &Inventory| {
        let versions = assess_g0(inventory).protocol_versions;
        assert_eq!(versions, assess(inventory).protocol_versions);
        versions.filter(ProtocolState::is_relevant).map(|versions| versions.to_string())
    };
    let waiting = "Protocol version 1 of jraft is active. The library can still be rolled back, \
                   because version 2 waits for c:1.";
    let mut inventory = healthy_inventory();
    for (peer, version) in [("a:1", 2), ("b:1", 2), ("c:1", 1)] {
        for name in ["g0", "g1", "g2", "g3"] {
            node(&mut inventory, name, peer).protocol_version = version;
        }
    }
    assert_eq!(describe(&inventory), None, "a `StateMachine` records no version");

    node(&mut inventory, "g0", "a:1").active_protocol_version = 1;
    assert_eq!(describe(&inventory).unwrap(), waiting);
    node(&mut inventory, "g0", "b:1").active_protocol_version = 2;
    assert!(describe(&inventory).unwrap().ends_with("cannot be rolled back: upgrade c:1."));

    set_listing(&mut inventory, "c:1", failed(RaftError::EHOSTDOWN));
    assert_eq!(describe(&inventory), None);
    node(&mut inventory, "g0", "b:1").active_protocol_version = 1;
    assert_eq!(describe(&inventory).unwrap(), waiting);
}

#[test]
fn healthy_members_count_before_the_leader_learns_of_their_recovery() {
    let mut inventory = healthy_inventory();
    node(&mut inventory, "g0", "a:1").failure_tolerance = Some(0);
    assert_eq!(assess_g0(&inventory).failure_tolerance, Some(1));
}

#[test]
fn rollback_is_possible_until_any_group_has_raised_its_version() {
    let can_roll_back = |inventory: &Inventory| assess(inventory).app_versions?.can_roll_back;
    let mut inventory = healthy_inventory();
    assert_eq!(assess(&inventory).app_versions, None);
    for report in inventory.groups.values_mut().flat_map(|group| group.nodes.values_mut()) {
        report.app_version = 2;
        report.active_app_version = 1;
        report.has_version_limit = true;
    }
    assert_eq!(can_roll_back(&inventory), Some(true));
    assert_eq!(assess(&inventory).processes[0].app_version, Some(2));

    node(&mut inventory, "g1", "a:1").is_migrating = true;
    assert_eq!(can_roll_back(&inventory), Some(false));
    node(&mut inventory, "g1", "a:1").is_migrating = false;

    for peer in ["a:1", "b:1", "c:1"] {
        node(&mut inventory, "g2", peer).status.leader = None;
    }
    assert_eq!(can_roll_back(&inventory), None);

    node(&mut inventory, "g1", "b:1").active_app_version = 2;
    assert_eq!(can_roll_back(&inventory), Some(false));
    assert_eq!(assess_g0(&inventory).app_versions.unwrap().can_roll_back, Some(true));
}
