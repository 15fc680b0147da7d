//! Each cause has its evidence, and each rule its place. The simulator tries the same with real members (`sim causes`).

use jraft_spi::Cause;

use super::support::record;
use super::{Fact, Fall, Record, explain, explain_no_leader};

const SECOND: u64 = 1000;
/// When the old leader falls.
const END: u64 = 100 * SECOND;

/// Member a led term 7 of a group of three. Then b leads term 8.
#[derive(Clone)]
struct Diagnosis(Vec<Record>);

impl Diagnosis {
    fn new() -> Self {
        let mut story = Self(Vec::new());
        for name in ["a:1", "b:1", "c:1"] {
            story.add(name, 0, Fact::Begins);
        }
        story.add("a:1", SECOND, Fact::Leads { term: 7 });
        for name in ["b:1", "c:1"] {
            story.add(name, SECOND, Fact::Follows { leader: "a:1".parse().unwrap(), term: 7 });
        }
        story
    }

    fn add(&mut self, by: &str, at: u64, fact: Fact) {
        self.0.push(record(by, at, fact));
    }

    /// The old leader says why, and how long both others were silent.
    fn falls(mut self, cause: Cause, silent: u64) -> Self {
        let why = format!("says {cause}");
        let silent = ["b:1", "c:1"].map(|peer| (peer.parse().unwrap(), silent, None));
        let fall = Fall {
            term: 7,
            cause,
            why,
            limit: 900,
            silent: silent.into(),
            certificate_error: None,
        };
        self.add("a:1", END, Fact::Falls(fall));
        self
    }

    /// Both others heard the old leader so long before its end.
    fn lost(mut self, cause: Cause, before: u64) -> Self {
        for name in ["b:1", "c:1"] {
            let leader = "a:1".parse().unwrap();
            let at = END + 500;
            let silent = 500 + before;
            self.add(name, at, Fact::Leaves { leader, term: 7, silent, cause });
        }
        self
    }

    fn with(mut self, by: &str, at: u64, fact: Fact) -> Self {
        self.add(by, at, fact);
        self
    }

    /// Forgets what the old leader has said.
    fn without_old(mut self) -> Self {
        self.0.retain(|record| record.by.to_string() != "a:1");
        self
    }

    fn cause(self) -> Cause {
        self.ends().code
    }

    fn ends(mut self) -> super::Diagnosis {
        self.add("b:1", END + 600, Fact::Stands { term: 8 });
        self.add("b:1", END + 610, Fact::Leads { term: 8 });
        let mut stories = explain(&self.0);
        assert_eq!(stories.len(), 1, "{stories:#?}");
        let story = stories.remove(0);
        assert!(story.text.starts_with("a:1 led term 7 until 1970-01-01 00:01:"), "{}", story.text);
        assert!(story.text.ends_with('.'), "{}", story.text);
        story
    }
}

#[test]
fn a_leader_that_says_why_is_believed() {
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
        assert_eq!(Diagnosis::new().falls(cause, 100).lost(Cause::Unresponsive, 50).cause(), cause);
    }
}

#[test]
fn what_a_member_says_of_itself_comes_before_what_others_see() {
    let story = Diagnosis::new().falls(Cause::DiskHung, 5000).lost(Cause::Unresponsive, 5000);
    let late = Fact::Late { by: 5000, suspended: false };
    assert_eq!(story.with("a:1", END, late).cause(), Cause::DiskHung);
}

/// Its process may have ended later.
#[test]
fn what_a_leader_says_comes_before_the_refusal_of_its_machine() {
    let story = Diagnosis::new().falls(Cause::QuorumLost, 950).lost(Cause::Killed, 900);
    assert_eq!(story.cause(), Cause::Partitioned);
}

#[test]
fn a_successor_knows_why_the_leader_handed_over() {
    for cause in
        [Cause::Transfer, Cause::Priority, Cause::ShutDown, Cause::Removed, Cause::DiskHung]
    {
        let told = |story: Diagnosis| {
            let leader = "a:1".parse().unwrap();
            story.with("b:1", END + 590, Fact::AskedToLead { leader, cause })
        };
        // Its process has ended since.
        let gone = told(Diagnosis::new().lost(Cause::Killed, 50).without_old());
        assert_eq!(gone.cause(), cause);
        let hands_over = Fact::HandsOver { term: 7, cause };
        let lives = Diagnosis::new().with("a:1", END - 10, hands_over).falls(Cause::HigherTerm, 50);
        assert_eq!(lives.cause(), cause);
    }
}

#[test]
fn a_transfer_that_failed_before_explains_nothing() {
    let hands_over = Fact::HandsOver { term: 7, cause: Cause::Transfer };
    let story = Diagnosis::new().with("a:1", END - 5000, hands_over);
    let story = story.with("a:1", END - 4000, Fact::Leads { term: 7 });
    assert_eq!(story.falls(Cause::DiskHung, 50).cause(), Cause::DiskHung);
}

#[test]
fn who_has_asked_for_the_end_is_named() {
    let asked = |story: Diagnosis, at: u64, ends: Cause| {
        let by = "10.0.0.7 (alice)".to_owned();
        story.with("a:1", at, Fact::Asked { by, ends: Some(ends) })
    };
    let hands_over = |story: Diagnosis, cause: Cause| {
        story.with("a:1", END - 10, Fact::HandsOver { term: 7, cause }).falls(Cause::HigherTerm, 50)
    };
    let transfer = "10.0.0.7 (alice) asked it to hand over to b:1";
    let removal = "it was removed from the group by 10.0.0.7 (alice), and handed over to b:1";
    let reset = "10.0.0.7 (alice) named the members by hand";
    let text =
        hands_over(asked(Diagnosis::new(), END - 20, Cause::Transfer), Cause::Transfer).ends().text;
    assert!(text.contains(transfer), "{text}");
    // New members had to catch up first.
    let story = asked(Diagnosis::new(), 2 * SECOND, Cause::Removed);
    let text = hands_over(story, Cause::Removed).ends().text;
    assert!(text.contains(removal), "{text}");
    let text =
        asked(Diagnosis::new(), END - 20, Cause::ResetPeers).falls(Cause::ResetPeers, 50).ends();
    assert!(text.text.contains(reset), "{}", text.text);

    // Somebody else, who called a method of this library.
    let failed = asked(Diagnosis::new(), END - 5000, Cause::Transfer);
    let failed = failed.with("a:1", END - 4000, Fact::Leads { term: 7 });
    let old = asked(Diagnosis::new(), END - 20 * SECOND, Cause::Transfer);
    let other = asked(Diagnosis::new(), END - 20, Cause::Removed);
    for story in [failed, old, other] {
        let text = hands_over(story, Cause::Transfer).ends().text;
        assert!(text.contains("it was asked to hand over to b:1"), "{text}");
    }
}

#[test]
fn the_last_word_of_a_leader_tells_a_pause_from_a_clock_that_jumped() {
    let late = |suspended| Fact::Late { by: 5000, suspended };
    let story = |before| {
        let story =
            Diagnosis::new().falls(Cause::QuorumLost, 5050).lost(Cause::Unresponsive, before);
        story.with("a:1", END, late(false))
    };
    assert_eq!(story(5000).cause(), Cause::Paused);
    assert_eq!(story(50).cause(), Cause::ClockJumped);
    let story = Diagnosis::new().falls(Cause::QuorumLost, 5050).lost(Cause::Unresponsive, 5000);
    assert_eq!(story.with("a:1", END, late(true)).cause(), Cause::Suspended);
    // It had nothing to do with this one.
    let story = Diagnosis::new().falls(Cause::QuorumLost, 950).lost(Cause::Unresponsive, 900);
    assert_eq!(story.with("a:1", END - 20_000, late(false)).cause(), Cause::Partitioned);
}

#[test]
fn who_heard_whom_tells_which_way_was_broken() {
    let deaf = Diagnosis::new().falls(Cause::QuorumLost, 950).lost(Cause::Unresponsive, 50);
    assert_eq!(deaf.cause(), Cause::AsymmetricPartition);
    let cut = || Diagnosis::new().falls(Cause::QuorumLost, 950).lost(Cause::Unresponsive, 900);
    assert_eq!(cut().cause(), Cause::Partitioned);
    // It heard that b wants to lead, and b heard nothing.
    let candidate = || "b:1".parse().unwrap();
    let mute = cut().with("a:1", END - 300, Fact::Refuses { candidate: candidate() });
    assert_eq!(mute.cause(), Cause::AsymmetricPartition);
    // It follows b, which gets no answer for another second.
    let follows = Fact::Follows { leader: candidate(), term: 8 };
    let peer = "a:1".parse().unwrap();
    let mute = cut().with("a:1", END + 650, follows);
    let mute = mute.with("b:1", END + 1600, Fact::PeerSilent { peer, silent: 990 });
    assert_eq!(mute.cause(), Cause::AsymmetricPartition);
}

#[test]
fn members_that_were_down_are_no_broken_network() {
    let mut story = Diagnosis::new().falls(Cause::QuorumLost, 950);
    story.0.retain(|record| record.by.to_string() == "a:1");
    let story = story.with("b:1", END + 100, Fact::Begins).with("c:1", END + 200, Fact::Begins);
    assert_eq!(story.cause(), Cause::QuorumLost);
}

#[test]
fn a_leader_that_is_gone_leaves_witnesses() {
    let killed = Diagnosis::new().lost(Cause::Killed, 50).without_old();
    assert_eq!(killed.cause(), Cause::Killed);
    let silent = Diagnosis::new().lost(Cause::Unresponsive, 900).without_old();
    assert_eq!(silent.cause(), Cause::Unresponsive);
    assert_eq!(Diagnosis::new().without_old().cause(), Cause::Unknown);
}

#[test]
fn certificates_are_named() {
    let mut story = Diagnosis::new().falls(Cause::QuorumLost, 950).lost(Cause::Unresponsive, 900);
    for record in &mut story.0 {
        if let Fact::Falls(fall) = &mut record.fact {
            fall.certificate_error = Some("TLS connection to b:1 failed".to_owned());
        }
    }
    assert_eq!(story.cause(), Cause::Tls);
}

#[test]
fn nothing_is_told_while_a_leader_leads() {
    assert_eq!(explain(&Diagnosis::new().0), []);
    assert_eq!(explain(&Diagnosis::new().without_old().0), []);
    assert_eq!(explain(&[]), []);
    let stories = explain(&Diagnosis::new().lost(Cause::Killed, 50).without_old().0);
    assert!(stories[0].text.ends_with("Nobody has led since."), "{}", stories[0].text);
}

#[test]
fn what_members_say_of_the_time_without_a_leader_counts_as_long_as_it_lasts() {
    let says = |story: Diagnosis, by: &str, at: u64, code: Cause| {
        story.with(by, END + at, Fact::NoLeader { code })
    };
    let killed = || Diagnosis::new().lost(Cause::Killed, 50).without_old();
    let code = |story: &Diagnosis| explain_no_leader(&story.0).map(|vacancy| vacancy.code);
    assert_eq!(code(&Diagnosis::new()), None, "a leads");
    assert_eq!(code(&killed()), None, "nobody has looked for long");
    let cut_off = says(Diagnosis::new(), "c:1", 0, Cause::NoQuorum);
    assert_eq!(code(&cut_off), None, "a leads, and c does not hear it");
    let before = says(killed(), "c:1", 0, Cause::NoQuorum);
    let before = says(before, "b:1", 3000, Cause::SplitVote);
    assert_eq!(code(&before), Some(Cause::NoQuorum));
    let end = explain(&before.0).pop().unwrap();
    assert!(end.facts.iter().all(|fact| !matches!(fact.fact, Fact::NoLeader { .. })), "told twice");
    let later = says(before, "c:1", 6000, Cause::StaleLog);
    let vacancy = explain_no_leader(&later.0).unwrap();
    assert_eq!((vacancy.code, vacancy.facts.len()), (Cause::StaleLog, 2));
    let since = "Nobody leads since 1970-01-01 00:01:39.950 UTC: c:1 lacks entries";
    assert!(vacancy.text.starts_with(since), "{}", vacancy.text);
    let ill = says(later, "b:1", 7000, Cause::DiskFull);
    assert_eq!(code(&ill), Some(Cause::DiskFull), "b says so of itself");
    let restarted = ill.with("b:1", END + 8000, Fact::Begins);
    assert_eq!(code(&restarted), Some(Cause::StaleLog));
    // It has come back without its data, and c has not looked again since.
    let emptied = says(restarted.clone(), "b:1", 8500, Cause::DataLoss);
    assert_eq!(code(&emptied), Some(Cause::DataLoss));
    let led = restarted.with("b:1", END + 9000, Fact::Leads { term: 8 });
    assert_eq!(code(&led), None);
    // All members were started anew.
    let founding = says(Diagnosis(Vec::new()), "b:1", 0, Cause::NoQuorum);
    let vacancy = explain_no_leader(&founding.0).unwrap();
    assert_eq!(vacancy.text, "Nobody leads: too few voters answer b:1.");
}

/// A member of a later version may remember things that this one does not know.
#[test]
fn records_of_later_versions_are_read() {
    let known = record("a:1", 5, Fact::Leads { term: 7 });
    let json = serde_json::to_string(&known).unwrap();
    assert_eq!(serde_json::from_str::<Record>(&json).unwrap(), known);
    let later = json.replace("leads", "abdicates").replace("\"at\"", "\"new\":1,\"at\"");
    assert_eq!(serde_json::from_str::<Record>(&later).unwrap().fact, Fact::Other);
    let bytes = rmp_serde::to_vec_named(&known).unwrap();
    assert_eq!(rmp_serde::from_slice::<Record>(&bytes).unwrap(), known);
}

#[test]
fn a_leader_that_stood_still_led_until_its_last_word() {
    let mut story = Diagnosis::new();
    for name in ["b:1", "c:1"] {
        let leader = "a:1".parse().unwrap();
        let lost = Fact::Leaves { leader, term: 7, silent: 1000, cause: Cause::Unresponsive };
        story.add(name, END - 4000, lost);
    }
    story.add("b:1", END - 3990, Fact::Stands { term: 8 });
    story.add("b:1", END - 3900, Fact::Leads { term: 8 });
    let story = story.falls(Cause::QuorumLost, 5000);
    let story = story.with("a:1", END, Fact::Late { by: 5000, suspended: false });
    let [told] = &explain(&story.0)[..] else { panic!("one leader has fallen") };
    assert_eq!((told.code, told.at), (Cause::Paused, END - 5000));
    assert!(told.text.ends_with("nobody led for 1.1 s."), "{}", told.text);
}
