//! Tests the diagnosis of leader changes: the evidence for each cause, and the precedence of the
//! rules. The input is a hand-written list of records, each of which is one event that a member
//! logged. The simulator's `sim causes` command checks the same causes with records from running
//! nodes.

use jraft_spi::Cause;

use super::support::record;
use super::{PeerContact, Record, RecordKind, StepDown, explain, explain_no_leader};

const SECOND: u64 = 1000;
/// The time at which term 7 ends because its leader steps down, in milliseconds.
const TERM_END: u64 = 100 * SECOND;

/// The records of a group of three in which `a` is leader in term 7. `diagnose` adds the election
/// of `b` in term 8.
#[derive(Clone)]
struct Scenario(Vec<Record>);

impl Scenario {
    fn new() -> Self {
        let mut scenario = Self(Vec::new());
        for name in ["a:1", "b:1", "c:1"] {
            scenario.add(name, 0, RecordKind::Started);
        }
        scenario.add("a:1", SECOND, RecordKind::BecameLeader { term: 7 });
        for name in ["b:1", "c:1"] {
            scenario.add(
                name,
                SECOND,
                RecordKind::StartedFollowing { leader: "a:1".parse().unwrap(), term: 7 },
            );
        }
        scenario
    }

    fn add(&mut self, member: &str, time: u64, kind: RecordKind) {
        self.0.push(record(member, time, kind));
    }

    /// Records that the old leader steps down, `last_contact_ms` after the last response from each
    /// follower.
    fn with_step_down(mut self, cause: Cause, last_contact_ms: u64) -> Self {
        let reason = format!("reported {cause}");
        let peers = ["b:1", "c:1"].map(|peer| PeerContact {
            peer: peer.parse().unwrap(),
            last_contact_ms,
            error: None,
        });
        let step_down = StepDown {
            term: 7,
            cause,
            reason,
            timeout_ms: 900,
            peers: peers.into(),
            certificate_error: None,
        };
        self.add("a:1", TERM_END, RecordKind::SteppedDown(step_down));
        self
    }

    /// Records that both followers stop following the leader, 500 ms after `TERM_END`. Their last
    /// message from the leader arrived `silence_ms` before `TERM_END`.
    fn with_leader_lost(mut self, cause: Cause, silence_ms: u64) -> Self {
        for name in ["b:1", "c:1"] {
            let leader = "a:1".parse().unwrap();
            let time = TERM_END + 500;
            let last_contact_ms = 500 + silence_ms;
            self.add(
                name,
                time,
                RecordKind::StoppedFollowing { leader, term: 7, last_contact_ms, cause },
            );
        }
        self
    }

    fn with_record(mut self, member: &str, time: u64, kind: RecordKind) -> Self {
        self.add(member, time, kind);
        self
    }

    fn without_leader_records(mut self) -> Self {
        self.0.retain(|record| record.by.to_string() != "a:1");
        self
    }

    fn cause(self) -> Cause {
        self.diagnose().code
    }

    fn diagnose(mut self) -> super::Diagnosis {
        self.add("b:1", TERM_END + 600, RecordKind::Campaigned { term: 8 });
        self.add("b:1", TERM_END + 610, RecordKind::BecameLeader { term: 8 });
        let mut diagnoses = explain(&self.0);
        assert_eq!(diagnoses.len(), 1, "{diagnoses:#?}");
        let diagnosis = diagnoses.remove(0);
        assert!(
            diagnosis.text.starts_with("a:1 was leader in term 7 until 1970-01-01 00:01:"),
            "{}",
            diagnosis.text
        );
        assert!(diagnosis.text.ends_with('.'), "{}", diagnosis.text);
        diagnosis
    }
}

#[test]
fn uses_cause_reported_by_leader() {
    for cause in [
        Cause::InternalError,
        Cause::StorageFailed,
        Cause::StateMachineFailed,
        Cause::DiskFull,
        Cause::DiskHung,
        Cause::ShutDown,
        Cause::Removed,
        Cause::ResetPeers,
        Cause::TwoLeaders,
        Cause::HigherTerm,
    ] {
        assert_eq!(
            Scenario::new()
                .with_step_down(cause, 100)
                .with_leader_lost(Cause::Unresponsive, 50)
                .cause(),
            cause
        );
    }
}

#[test]
fn self_reported_failure_takes_precedence() {
    let scenario = Scenario::new()
        .with_step_down(Cause::DiskHung, 5000)
        .with_leader_lost(Cause::Unresponsive, 5000);
    let timer_delay = RecordKind::TimersLate { delay_ms: 5000, suspended: false };
    assert_eq!(scenario.with_record("a:1", TERM_END, timer_delay).cause(), Cause::DiskHung);
}

/// The followers report `Killed` when they find the leader's port closed. That does not prove that
/// a crash ended the term, because the process may have exited after the leader stepped down.
#[test]
fn step_down_record_takes_precedence_over_closed_port() {
    let scenario =
        Scenario::new().with_step_down(Cause::QuorumLost, 950).with_leader_lost(Cause::Killed, 900);
    assert_eq!(scenario.cause(), Cause::Partitioned);
}

#[test]
fn finds_transfer_cause_on_leader_or_successor() {
    for cause in
        [Cause::Transfer, Cause::Priority, Cause::ShutDown, Cause::Removed, Cause::DiskHung]
    {
        let with_timeout_now = |scenario: Scenario| {
            let leader = "a:1".parse().unwrap();
            scenario.with_record(
                "b:1",
                TERM_END + 590,
                RecordKind::TimeoutNowReceived { leader, cause },
            )
        };
        // The old leader's process has since exited.
        let exited = with_timeout_now(
            Scenario::new().with_leader_lost(Cause::Killed, 50).without_leader_records(),
        );
        assert_eq!(exited.cause(), cause);
        let transfer_started = RecordKind::TransferStarted { term: 7, cause };
        let running = Scenario::new()
            .with_record("a:1", TERM_END - 10, transfer_started)
            .with_step_down(Cause::HigherTerm, 50);
        assert_eq!(running.cause(), cause);
    }
}

#[test]
fn ignores_earlier_failed_transfer() {
    let transfer_started = RecordKind::TransferStarted { term: 7, cause: Cause::Transfer };
    let scenario = Scenario::new().with_record("a:1", TERM_END - 5000, transfer_started);
    let scenario =
        scenario.with_record("a:1", TERM_END - 4000, RecordKind::BecameLeader { term: 7 });
    assert_eq!(scenario.with_step_down(Cause::DiskHung, 50).cause(), Cause::DiskHung);
}

#[test]
fn names_caller_of_admin_request() {
    let with_admin_request = |scenario: Scenario, time: u64, step_down_cause: Cause| {
        let caller = "10.0.0.7 (alice)".to_owned();
        scenario.with_record(
            "a:1",
            time,
            RecordKind::AdminRequest { caller, step_down_cause: Some(step_down_cause) },
        )
    };
    let transfer_started = |scenario: Scenario, cause: Cause| {
        scenario
            .with_record("a:1", TERM_END - 10, RecordKind::TransferStarted { term: 7, cause })
            .with_step_down(Cause::HigherTerm, 50)
    };
    let transfer = "10.0.0.7 (alice) requested a leadership transfer to b:1";
    let removal =
        "it was removed from the group by 10.0.0.7 (alice) and transferred leadership to b:1";
    let reset = "10.0.0.7 (alice) forced a new configuration";
    let text = transfer_started(
        with_admin_request(Scenario::new(), TERM_END - 20, Cause::Transfer),
        Cause::Transfer,
    )
    .diagnose()
    .text;
    assert!(text.contains(transfer), "{text}");
    // The request can be much older than the removal, because a membership change first waits for
    // new members to catch up.
    let scenario = with_admin_request(Scenario::new(), 2 * SECOND, Cause::Removed);
    let text = transfer_started(scenario, Cause::Removed).diagnose().text;
    assert!(text.contains(removal), "{text}");
    let diagnosis = with_admin_request(Scenario::new(), TERM_END - 20, Cause::ResetPeers)
        .with_step_down(Cause::ResetPeers, 50)
        .diagnose();
    assert!(diagnosis.text.contains(reset), "{}", diagnosis.text);

    // None of these admin requests caused the transfer, so it is attributed to a direct API call
    // and no caller is named.
    let failed_request = with_admin_request(Scenario::new(), TERM_END - 5000, Cause::Transfer);
    let failed_request =
        failed_request.with_record("a:1", TERM_END - 4000, RecordKind::BecameLeader { term: 7 });
    let old_request = with_admin_request(Scenario::new(), TERM_END - 20 * SECOND, Cause::Transfer);
    let other_request = with_admin_request(Scenario::new(), TERM_END - 20, Cause::Removed);
    for scenario in [failed_request, old_request, other_request] {
        let text = transfer_started(scenario, Cause::Transfer).diagnose().text;
        assert!(text.contains("it was asked to transfer leadership to b:1"), "{text}");
    }
}

#[test]
fn distinguishes_pause_from_clock_jump() {
    let timer_delay = |suspended| RecordKind::TimersLate { delay_ms: 5000, suspended };
    let scenario = |silence_ms| {
        let scenario = Scenario::new()
            .with_step_down(Cause::QuorumLost, 5050)
            .with_leader_lost(Cause::Unresponsive, silence_ms);
        scenario.with_record("a:1", TERM_END, timer_delay(/* suspended */ false))
    };
    assert_eq!(scenario(5000).cause(), Cause::Paused);
    assert_eq!(scenario(50).cause(), Cause::ClockJumped);
    let scenario = Scenario::new()
        .with_step_down(Cause::QuorumLost, 5050)
        .with_leader_lost(Cause::Unresponsive, 5000);
    assert_eq!(
        scenario.with_record("a:1", TERM_END, timer_delay(/* suspended */ true)).cause(),
        Cause::Suspended
    );
    // A timer delay long before the step-down is not considered its cause.
    let scenario = Scenario::new()
        .with_step_down(Cause::QuorumLost, 950)
        .with_leader_lost(Cause::Unresponsive, 900);
    assert_eq!(
        scenario.with_record("a:1", TERM_END - 20_000, timer_delay(/* suspended */ false)).cause(),
        Cause::Partitioned
    );
}

#[test]
fn detects_asymmetric_partition() {
    let no_inbound = Scenario::new()
        .with_step_down(Cause::QuorumLost, 950)
        .with_leader_lost(Cause::Unresponsive, 50);
    assert_eq!(no_inbound.cause(), Cause::AsymmetricPartition);
    let partitioned = || {
        Scenario::new()
            .with_step_down(Cause::QuorumLost, 950)
            .with_leader_lost(Cause::Unresponsive, 900)
    };
    assert_eq!(partitioned().cause(), Cause::Partitioned);
    // `a` received a vote request from `b`, while `b` received nothing from `a`.
    let candidate = || "b:1".parse().unwrap();
    let no_outbound = partitioned().with_record(
        "a:1",
        TERM_END - 300,
        RecordKind::VoteRejected { candidate: candidate() },
    );
    assert_eq!(no_outbound.cause(), Cause::AsymmetricPartition);
    // `a` starts to follow the new leader `b`, so it receives messages from `b`. Yet `b` gets no
    // response from `a` for another second.
    let started_following = RecordKind::StartedFollowing { leader: candidate(), term: 8 };
    let peer = "a:1".parse().unwrap();
    let no_outbound = partitioned().with_record("a:1", TERM_END + 650, started_following);
    let no_outbound = no_outbound.with_record(
        "b:1",
        TERM_END + 1600,
        RecordKind::PeerUnresponsive { peer, last_contact_ms: 990 },
    );
    assert_eq!(no_outbound.cause(), Cause::AsymmetricPartition);
}

/// When a paused follower resumes, it reads the leader's queued heartbeats. Its last contact with
/// the leader is therefore recent, as it would be after an asymmetric partition.
#[test]
fn paused_followers_are_not_diagnosed_as_partition() {
    let mut scenario = Scenario::new().with_step_down(Cause::QuorumLost, 950);
    for name in ["b:1", "c:1"] {
        let pause = RecordKind::TimersLate { delay_ms: 1000, suspended: false };
        scenario.add(name, TERM_END + 50, pause);
        let (leader, cause) = ("a:1".parse().unwrap(), Cause::Unresponsive);
        let stopped = RecordKind::StoppedFollowing { leader, term: 7, last_contact_ms: 450, cause };
        scenario.add(name, TERM_END + 500, stopped);
    }
    let diagnosis = scenario.diagnose();
    assert_eq!(diagnosis.code, Cause::QuorumLost);
    assert!(diagnosis.text.contains("b:1 and c:1 had been paused"), "{}", diagnosis.text);
}

#[test]
fn stopped_members_are_not_diagnosed_as_partition() {
    let mut scenario = Scenario::new().with_step_down(Cause::QuorumLost, 950);
    scenario.0.retain(|record| record.by.to_string() == "a:1");
    let scenario = scenario.with_record("b:1", TERM_END + 100, RecordKind::Started).with_record(
        "c:1",
        TERM_END + 200,
        RecordKind::Started,
    );
    assert_eq!(scenario.cause(), Cause::QuorumLost);
}

#[test]
fn uses_follower_records_without_leader_records() {
    let killed = Scenario::new().with_leader_lost(Cause::Killed, 50).without_leader_records();
    assert_eq!(killed.cause(), Cause::Killed);
    let unresponsive =
        Scenario::new().with_leader_lost(Cause::Unresponsive, 900).without_leader_records();
    assert_eq!(unresponsive.cause(), Cause::Unresponsive);
    assert_eq!(Scenario::new().without_leader_records().cause(), Cause::Unknown);
}

#[test]
fn reports_certificate_errors() {
    let mut scenario = Scenario::new()
        .with_step_down(Cause::QuorumLost, 950)
        .with_leader_lost(Cause::Unresponsive, 900);
    for record in &mut scenario.0 {
        if let RecordKind::SteppedDown(step_down) = &mut record.kind {
            step_down.certificate_error = Some("TLS connection to b:1 failed".to_owned());
        }
    }
    assert_eq!(scenario.cause(), Cause::Tls);
}

#[test]
fn reports_only_ended_terms() {
    assert_eq!(explain(&Scenario::new().0), []);
    assert_eq!(explain(&Scenario::new().without_leader_records().0), []);
    assert_eq!(explain(&[]), []);
    let diagnoses =
        explain(&Scenario::new().with_leader_lost(Cause::Killed, 50).without_leader_records().0);
    assert!(
        diagnoses[0].text.ends_with("No leader has been elected since."),
        "{}",
        diagnoses[0].text
    );
}

#[test]
fn no_leader_diagnosis_uses_current_reports() {
    let no_leader = |scenario: Scenario, member: &str, after_end: u64, code: Cause| {
        scenario.with_record(member, TERM_END + after_end, RecordKind::NoLeader { code })
    };
    let killed = || Scenario::new().with_leader_lost(Cause::Killed, 50).without_leader_records();
    let code = |scenario: &Scenario| explain_no_leader(&scenario.0).map(|diagnosis| diagnosis.code);
    assert_eq!(code(&Scenario::new()), None, "there must be no diagnosis while a is leader");
    assert_eq!(code(&killed()), None, "there must be no diagnosis until a member reports a cause");
    let isolated = no_leader(Scenario::new(), "c:1", 0, Cause::NoQuorum);
    assert_eq!(code(&isolated), None, "an isolated follower must not cause a diagnosis");
    let early_reports = no_leader(killed(), "c:1", 0, Cause::NoQuorum);
    let early_reports = no_leader(early_reports, "b:1", 3000, Cause::SplitVote);
    assert_eq!(code(&early_reports), Some(Cause::NoQuorum));
    // `facts` holds the records that support a diagnosis.
    let term_end = explain(&early_reports.0).pop().unwrap();
    assert!(
        term_end.facts.iter().all(|record| !matches!(record.kind, RecordKind::NoLeader { .. })),
        "`explain` must not repeat the no-leader records"
    );
    let later_report = no_leader(early_reports, "c:1", 6000, Cause::StaleLog);
    let diagnosis = explain_no_leader(&later_report.0).unwrap();
    assert_eq!((diagnosis.code, diagnosis.facts.len()), (Cause::StaleLog, 2));
    let prefix = "No leader since 1970-01-01 00:01:39.950 UTC: c:1 has a stale log";
    assert!(diagnosis.text.starts_with(prefix), "{}", diagnosis.text);
    let disk_full = no_leader(later_report, "b:1", 7000, Cause::DiskFull);
    assert_eq!(
        code(&disk_full),
        Some(Cause::DiskFull),
        "a local disk failure must take precedence"
    );
    let restarted = disk_full.with_record("b:1", TERM_END + 8000, RecordKind::Started);
    assert_eq!(code(&restarted), Some(Cause::StaleLog));
    // `b` restarted without its data. The report of `c` predates that restart, so the new report of
    // `b` takes precedence.
    let data_lost = no_leader(restarted.clone(), "b:1", 8500, Cause::DataLoss);
    assert_eq!(code(&data_lost), Some(Cause::DataLoss));
    let elected =
        restarted.with_record("b:1", TERM_END + 9000, RecordKind::BecameLeader { term: 8 });
    assert_eq!(code(&elected), None);
    // All members restarted, so no previous leader is known.
    let bootstrap = no_leader(Scenario(Vec::new()), "b:1", 0, Cause::NoQuorum);
    let diagnosis = explain_no_leader(&bootstrap.0).unwrap();
    assert_eq!(diagnosis.text, "No leader: b:1 cannot reach a quorum.");
}

/// A newer version may add record kinds and fields.
#[test]
fn decodes_records_from_newer_versions() {
    let original = record("a:1", 5, RecordKind::BecameLeader { term: 7 });
    let json = serde_json::to_string(&original).unwrap();
    assert_eq!(serde_json::from_str::<Record>(&json).unwrap(), original);
    // `BecameLeader` is serialized as `leads`. Replace that kind, and add an unknown field.
    let future_json = json.replace("leads", "unknown_kind").replace("\"at\"", "\"new\":1,\"at\"");
    assert_eq!(serde_json::from_str::<Record>(&future_json).unwrap().kind, RecordKind::Other);
    let bytes = rmp_serde::to_vec_named(&original).unwrap();
    assert_eq!(rmp_serde::from_slice::<Record>(&bytes).unwrap(), original);
}

#[test]
fn paused_leader_term_ends_at_last_contact() {
    let mut scenario = Scenario::new();
    for name in ["b:1", "c:1"] {
        let leader = "a:1".parse().unwrap();
        let stopped_following = RecordKind::StoppedFollowing {
            leader,
            term: 7,
            last_contact_ms: 1000,
            cause: Cause::Unresponsive,
        };
        scenario.add(name, TERM_END - 4000, stopped_following);
    }
    scenario.add("b:1", TERM_END - 3990, RecordKind::Campaigned { term: 8 });
    scenario.add("b:1", TERM_END - 3900, RecordKind::BecameLeader { term: 8 });
    let scenario = scenario.with_step_down(Cause::QuorumLost, 5000);
    let scenario = scenario.with_record(
        "a:1",
        TERM_END,
        RecordKind::TimersLate { delay_ms: 5000, suspended: false },
    );
    let [diagnosis] = &explain(&scenario.0)[..] else {
        panic!("expected exactly one leader change")
    };
    assert_eq!((diagnosis.code, diagnosis.at), (Cause::Paused, TERM_END - 5000));
    assert!(diagnosis.text.ends_with("no leader for 1.1 s."), "{}", diagnosis.text);
}
