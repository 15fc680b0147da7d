//! Tests the evidence for each cause and the precedence of the rules. `sim causes` checks the same
//! causes with real nodes.

use jraft_spi::Cause;

use super::support::record;
use super::{Record, RecordKind, StepDown, explain, explain_no_leader};

const SECOND: u64 = 1000;
/// When the old leader steps down.
const END: u64 = 100 * SECOND;

/// A group of three in which `a` is leader in term 7. `diagnose` elects `b` in term 8.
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

    fn add(&mut self, by: &str, at: u64, kind: RecordKind) {
        self.0.push(record(by, at, kind));
    }

    /// The old leader steps down, `last_contact_ms` after the last response from each follower.
    fn steps_down(mut self, cause: Cause, last_contact_ms: u64) -> Self {
        let reason = format!("reported {cause}");
        let peers = ["b:1", "c:1"].map(|peer| (peer.parse().unwrap(), last_contact_ms, None));
        let step_down = StepDown {
            term: 7,
            cause,
            reason,
            timeout_ms: 900,
            peers: peers.into(),
            certificate_error: None,
        };
        self.add("a:1", END, RecordKind::SteppedDown(step_down));
        self
    }

    /// Both followers lose the leader. Their last contact was `before` milliseconds before `END`.
    fn followers_lose_leader(mut self, cause: Cause, before: u64) -> Self {
        for name in ["b:1", "c:1"] {
            let leader = "a:1".parse().unwrap();
            let at = END + 500;
            let last_contact_ms = 500 + before;
            self.add(
                name,
                at,
                RecordKind::StoppedFollowing { leader, term: 7, last_contact_ms, cause },
            );
        }
        self
    }

    fn with(mut self, by: &str, at: u64, kind: RecordKind) -> Self {
        self.add(by, at, kind);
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
        self.add("b:1", END + 600, RecordKind::Campaigned { term: 8 });
        self.add("b:1", END + 610, RecordKind::BecameLeader { term: 8 });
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
                .steps_down(cause, 100)
                .followers_lose_leader(Cause::Unresponsive, 50)
                .cause(),
            cause
        );
    }
}

#[test]
fn self_reported_failure_takes_precedence() {
    let scenario = Scenario::new()
        .steps_down(Cause::DiskHung, 5000)
        .followers_lose_leader(Cause::Unresponsive, 5000);
    let late = RecordKind::TimersLate { delay_ms: 5000, suspended: false };
    assert_eq!(scenario.with("a:1", END, late).cause(), Cause::DiskHung);
}

/// The process may have exited after the step-down.
#[test]
fn step_down_record_takes_precedence_over_closed_port() {
    let scenario = Scenario::new()
        .steps_down(Cause::QuorumLost, 950)
        .followers_lose_leader(Cause::Killed, 900);
    assert_eq!(scenario.cause(), Cause::Partitioned);
}

#[test]
fn finds_transfer_cause_on_leader_or_successor() {
    for cause in
        [Cause::Transfer, Cause::Priority, Cause::ShutDown, Cause::Removed, Cause::DiskHung]
    {
        let reported = |scenario: Scenario| {
            let leader = "a:1".parse().unwrap();
            scenario.with("b:1", END + 590, RecordKind::TimeoutNowReceived { leader, cause })
        };
        // The old leader's process has since exited.
        let exited = reported(
            Scenario::new().followers_lose_leader(Cause::Killed, 50).without_leader_records(),
        );
        assert_eq!(exited.cause(), cause);
        let transfer_started = RecordKind::TransferStarted { term: 7, cause };
        let running = Scenario::new()
            .with("a:1", END - 10, transfer_started)
            .steps_down(Cause::HigherTerm, 50);
        assert_eq!(running.cause(), cause);
    }
}

#[test]
fn ignores_earlier_failed_transfer() {
    let transfer_started = RecordKind::TransferStarted { term: 7, cause: Cause::Transfer };
    let scenario = Scenario::new().with("a:1", END - 5000, transfer_started);
    let scenario = scenario.with("a:1", END - 4000, RecordKind::BecameLeader { term: 7 });
    assert_eq!(scenario.steps_down(Cause::DiskHung, 50).cause(), Cause::DiskHung);
}

#[test]
fn names_caller_of_admin_request() {
    let requested = |scenario: Scenario, at: u64, ends: Cause| {
        let by = "10.0.0.7 (alice)".to_owned();
        scenario.with("a:1", at, RecordKind::AdminRequest { by, ends: Some(ends) })
    };
    let transfer_started = |scenario: Scenario, cause: Cause| {
        scenario
            .with("a:1", END - 10, RecordKind::TransferStarted { term: 7, cause })
            .steps_down(Cause::HigherTerm, 50)
    };
    let transfer = "10.0.0.7 (alice) requested a leadership transfer to b:1";
    let removal =
        "it was removed from the group by 10.0.0.7 (alice) and transferred leadership to b:1";
    let reset = "10.0.0.7 (alice) forced a new configuration";
    let text =
        transfer_started(requested(Scenario::new(), END - 20, Cause::Transfer), Cause::Transfer)
            .diagnose()
            .text;
    assert!(text.contains(transfer), "{text}");
    // New members had to catch up first.
    let scenario = requested(Scenario::new(), 2 * SECOND, Cause::Removed);
    let text = transfer_started(scenario, Cause::Removed).diagnose().text;
    assert!(text.contains(removal), "{text}");
    let text = requested(Scenario::new(), END - 20, Cause::ResetPeers)
        .steps_down(Cause::ResetPeers, 50)
        .diagnose();
    assert!(text.text.contains(reset), "{}", text.text);

    // These requests are unrelated: the transfer came from a direct API call.
    let failed = requested(Scenario::new(), END - 5000, Cause::Transfer);
    let failed = failed.with("a:1", END - 4000, RecordKind::BecameLeader { term: 7 });
    let old = requested(Scenario::new(), END - 20 * SECOND, Cause::Transfer);
    let other = requested(Scenario::new(), END - 20, Cause::Removed);
    for scenario in [failed, old, other] {
        let text = transfer_started(scenario, Cause::Transfer).diagnose().text;
        assert!(text.contains("it was asked to transfer leadership to b:1"), "{text}");
    }
}

#[test]
fn distinguishes_pause_from_clock_jump() {
    let late = |suspended| RecordKind::TimersLate { delay_ms: 5000, suspended };
    let scenario = |before| {
        let scenario = Scenario::new()
            .steps_down(Cause::QuorumLost, 5050)
            .followers_lose_leader(Cause::Unresponsive, before);
        scenario.with("a:1", END, late(false))
    };
    assert_eq!(scenario(5000).cause(), Cause::Paused);
    assert_eq!(scenario(50).cause(), Cause::ClockJumped);
    let scenario = Scenario::new()
        .steps_down(Cause::QuorumLost, 5050)
        .followers_lose_leader(Cause::Unresponsive, 5000);
    assert_eq!(scenario.with("a:1", END, late(true)).cause(), Cause::Suspended);
    // An old timer delay is unrelated.
    let scenario = Scenario::new()
        .steps_down(Cause::QuorumLost, 950)
        .followers_lose_leader(Cause::Unresponsive, 900);
    assert_eq!(scenario.with("a:1", END - 20_000, late(false)).cause(), Cause::Partitioned);
}

#[test]
fn detects_asymmetric_partition() {
    let no_inbound = Scenario::new()
        .steps_down(Cause::QuorumLost, 950)
        .followers_lose_leader(Cause::Unresponsive, 50);
    assert_eq!(no_inbound.cause(), Cause::AsymmetricPartition);
    let partitioned = || {
        Scenario::new()
            .steps_down(Cause::QuorumLost, 950)
            .followers_lose_leader(Cause::Unresponsive, 900)
    };
    assert_eq!(partitioned().cause(), Cause::Partitioned);
    // `a` received a vote request from `b`, but `b` received nothing.
    let candidate = || "b:1".parse().unwrap();
    let no_outbound =
        partitioned().with("a:1", END - 300, RecordKind::VoteRejected { candidate: candidate() });
    assert_eq!(no_outbound.cause(), Cause::AsymmetricPartition);
    // `a` follows `b`, which gets no response for another second.
    let follows = RecordKind::StartedFollowing { leader: candidate(), term: 8 };
    let peer = "a:1".parse().unwrap();
    let no_outbound = partitioned().with("a:1", END + 650, follows);
    let no_outbound = no_outbound.with(
        "b:1",
        END + 1600,
        RecordKind::PeerUnresponsive { peer, last_contact_ms: 990 },
    );
    assert_eq!(no_outbound.cause(), Cause::AsymmetricPartition);
}

#[test]
fn stopped_members_are_not_a_partition() {
    let mut scenario = Scenario::new().steps_down(Cause::QuorumLost, 950);
    scenario.0.retain(|record| record.by.to_string() == "a:1");
    let scenario = scenario.with("b:1", END + 100, RecordKind::Started).with(
        "c:1",
        END + 200,
        RecordKind::Started,
    );
    assert_eq!(scenario.cause(), Cause::QuorumLost);
}

#[test]
fn uses_follower_records_without_leader_records() {
    let killed = Scenario::new().followers_lose_leader(Cause::Killed, 50).without_leader_records();
    assert_eq!(killed.cause(), Cause::Killed);
    let unresponsive =
        Scenario::new().followers_lose_leader(Cause::Unresponsive, 900).without_leader_records();
    assert_eq!(unresponsive.cause(), Cause::Unresponsive);
    assert_eq!(Scenario::new().without_leader_records().cause(), Cause::Unknown);
}

#[test]
fn reports_certificate_errors() {
    let mut scenario = Scenario::new()
        .steps_down(Cause::QuorumLost, 950)
        .followers_lose_leader(Cause::Unresponsive, 900);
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
    let diagnoses = explain(
        &Scenario::new().followers_lose_leader(Cause::Killed, 50).without_leader_records().0,
    );
    assert!(
        diagnoses[0].text.ends_with("No leader has been elected since."),
        "{}",
        diagnoses[0].text
    );
}

#[test]
fn no_leader_diagnosis_uses_current_reports() {
    let no_leader = |scenario: Scenario, by: &str, at: u64, code: Cause| {
        scenario.with(by, END + at, RecordKind::NoLeader { code })
    };
    let killed =
        || Scenario::new().followers_lose_leader(Cause::Killed, 50).without_leader_records();
    let code = |scenario: &Scenario| explain_no_leader(&scenario.0).map(|diagnosis| diagnosis.code);
    assert_eq!(code(&Scenario::new()), None, "a is leader");
    assert_eq!(code(&killed()), None, "no member has reported a cause yet");
    let isolated = no_leader(Scenario::new(), "c:1", 0, Cause::NoQuorum);
    assert_eq!(code(&isolated), None, "a is leader, and only c is isolated");
    let before = no_leader(killed(), "c:1", 0, Cause::NoQuorum);
    let before = no_leader(before, "b:1", 3000, Cause::SplitVote);
    assert_eq!(code(&before), Some(Cause::NoQuorum));
    let end = explain(&before.0).pop().unwrap();
    assert!(
        end.facts.iter().all(|kind| !matches!(kind.kind, RecordKind::NoLeader { .. })),
        "`explain` must not repeat the no-leader records"
    );
    let later = no_leader(before, "c:1", 6000, Cause::StaleLog);
    let diagnosis = explain_no_leader(&later.0).unwrap();
    assert_eq!((diagnosis.code, diagnosis.facts.len()), (Cause::StaleLog, 2));
    let since = "No leader since 1970-01-01 00:01:39.950 UTC: c:1 has a stale log";
    assert!(diagnosis.text.starts_with(since), "{}", diagnosis.text);
    let disk_full = no_leader(later, "b:1", 7000, Cause::DiskFull);
    assert_eq!(code(&disk_full), Some(Cause::DiskFull), "a local disk failure takes precedence");
    let restarted = disk_full.with("b:1", END + 8000, RecordKind::Started);
    assert_eq!(code(&restarted), Some(Cause::StaleLog));
    // `b` restarted without its data, and the report of `c` predates that.
    let emptied = no_leader(restarted.clone(), "b:1", 8500, Cause::DataLoss);
    assert_eq!(code(&emptied), Some(Cause::DataLoss));
    let led = restarted.with("b:1", END + 9000, RecordKind::BecameLeader { term: 8 });
    assert_eq!(code(&led), None);
    // All members restarted, so no previous leader is known.
    let bootstrap = no_leader(Scenario(Vec::new()), "b:1", 0, Cause::NoQuorum);
    let diagnosis = explain_no_leader(&bootstrap.0).unwrap();
    assert_eq!(diagnosis.text, "No leader: b:1 cannot reach a quorum.");
}

/// A newer version may add record kinds and fields.
#[test]
fn decodes_records_from_newer_versions() {
    let known = record("a:1", 5, RecordKind::BecameLeader { term: 7 });
    let json = serde_json::to_string(&known).unwrap();
    assert_eq!(serde_json::from_str::<Record>(&json).unwrap(), known);
    let later = json.replace("leads", "abdicates").replace("\"at\"", "\"new\":1,\"at\"");
    assert_eq!(serde_json::from_str::<Record>(&later).unwrap().kind, RecordKind::Other);
    let bytes = rmp_serde::to_vec_named(&known).unwrap();
    assert_eq!(rmp_serde::from_slice::<Record>(&bytes).unwrap(), known);
}

#[test]
fn paused_leader_term_ends_at_last_contact() {
    let mut scenario = Scenario::new();
    for name in ["b:1", "c:1"] {
        let leader = "a:1".parse().unwrap();
        let lost = RecordKind::StoppedFollowing {
            leader,
            term: 7,
            last_contact_ms: 1000,
            cause: Cause::Unresponsive,
        };
        scenario.add(name, END - 4000, lost);
    }
    scenario.add("b:1", END - 3990, RecordKind::Campaigned { term: 8 });
    scenario.add("b:1", END - 3900, RecordKind::BecameLeader { term: 8 });
    let scenario = scenario.steps_down(Cause::QuorumLost, 5000);
    let scenario =
        scenario.with("a:1", END, RecordKind::TimersLate { delay_ms: 5000, suspended: false });
    let [reported] = &explain(&scenario.0)[..] else {
        panic!("expected exactly one leader change")
    };
    assert_eq!((reported.code, reported.at), (Cause::Paused, END - 5000));
    assert!(reported.text.ends_with("no leader for 1.1 s."), "{}", reported.text);
}
