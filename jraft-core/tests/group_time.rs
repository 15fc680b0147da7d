//! The group time with wrong wall clocks, stopped members and restarts, as a lock service sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use jraft_core::env::{Boot, BoxFuture, Clock, MonoTime};
use jraft_core::{App, AppHandle, ApplyContext, GroupTime, RaftGroupBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::support::cluster::{Cluster, Machine, Members, Started};
use crate::support::{
    in_virtual_time, runtime, runtime_builder, runtime_options, sleep_ms, wait_until,
};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const YEAR_MS: i64 = 365 * DAY_MS;
const MAX_FRAME_BYTES: i32 = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Lock {
    now: GroupTime,
    expires_at: Option<GroupTime>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Acquire { ttl_ms: u64 },
    Ignore(String),
}

impl App for Lock {
    type Command = Command;
    /// Whether the lock was free, and the time of the command.
    type Reply = (bool, GroupTime);

    fn apply(&mut self, command: Command) -> Self::Reply {
        let is_free = self.expires_at.is_none();
        if let Command::Acquire { ttl_ms } = command {
            self.expires_at.get_or_insert_with(|| self.now + Duration::from_millis(ttl_ms));
        }
        (is_free, self.now)
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        self.expires_at.take_if(|expires_at| *expires_at <= context.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.expires_at
    }
}

/// A clock whose wall-clock time is wrong by an adjustable number of milliseconds. The last field
/// counts the reboots of its machine.
struct SkewedClock(Arc<dyn Clock>, AtomicI64, AtomicU64);

impl Clock for SkewedClock {
    fn now(&self) -> MonoTime {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        let skew_ms = self.1.load(Ordering::Relaxed);
        let skew = Duration::from_millis(skew_ms.unsigned_abs());
        if skew_ms < 0 { self.0.wall() - skew } else { self.0.wall() + skew }
    }

    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        self.0.sleep_until(at)
    }

    fn boot(&self) -> Option<Boot> {
        Some(Boot { id: self.2.load(Ordering::Relaxed), uptime_at_origin: Duration::from_secs(7) })
    }
}

/// A host that runs a [`Lock`] on its own clock.
#[derive(Default)]
struct SkewedHost(Option<Arc<SkewedClock>>);

impl Machine for SkewedHost {
    type Handle = AppHandle<Lock>;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Self::Handle> {
        builder.start_app(Lock::default()).await
    }
}

type Group = Cluster<SkewedHost>;

impl Group {
    /// Starts all members of `conf`, and waits until they are ready.
    async fn with_members(conf: &str) -> Self {
        let mut group = Self::new();
        group.conf = conf.to_owned();
        for i in conf.indexes() {
            let mut env = runtime().env();
            let clock = Arc::new(SkewedClock(env.clock, AtomicI64::new(0), AtomicU64::new(0)));
            env.clock = Arc::clone(&clock) as Arc<dyn Clock>;
            let mut options = runtime_options();
            options.max_frame_bytes = MAX_FRAME_BYTES;
            let runtime = runtime_builder().env(env).options(options).build().unwrap();
            (group.hosts[i].machine.0, group.hosts[i].runtime) = (Some(clock), Some(runtime));
        }
        group.start_all().await;
        group
    }

    async fn start_three() -> Self {
        Self::with_members("a:1,b:1,c:1").await
    }

    async fn start_all(&mut self) {
        self.start(&self.conf.clone()).await;
        self.wait_until_ready().await;
    }

    async fn stop_all(&mut self) {
        self.stop(&self.conf.clone()).await;
    }

    fn clock(&self, i: usize) -> &SkewedClock {
        self.machine(i).0.as_ref().unwrap()
    }

    fn reboot(&self, i: usize) {
        self.clock(i).2.fetch_add(1, Ordering::Relaxed);
    }

    fn is_ready(&self, i: usize) -> bool {
        self.node(i).report().is_ready()
    }

    fn set_skews(&self, skews_ms: &[i64]) {
        for (i, skew_ms) in self.conf.indexes().into_iter().zip(skews_ms) {
            self.clock(i).1.store(*skew_ms, Ordering::Relaxed);
        }
    }

    async fn acquire(&self, i: usize, ttl_ms: u64) -> bool {
        let handle = self.handle(i);
        handle.propose_once(handle.new_request_id(), Command::Acquire { ttl_ms }).await.unwrap().0
    }

    /// Returns how far the time of a new command is ahead of the correct time, in milliseconds.
    async fn error_ms(&self, i: usize) -> i64 {
        let (_, time) = self.handle(i).propose(Command::Ignore(String::new())).await.unwrap();
        time.0.cast_signed() - GroupTime::from(self.clock(i).0.wall()).0.cast_signed()
    }

    /// Asserts that a lock, acquired at `acquired_at`, expires after `ttl_ms` within 1%. Only reads
    /// the state, so the expiry does not depend on commands.
    async fn assert_expires(&self, i: usize, acquired_at: Instant, ttl_ms: u64) {
        let is_free = |lock: &Lock| lock.expires_at.is_none().then_some(());
        // The member must have applied the acquisition before it is watched.
        self.handle(i).read(|_| ()).await.unwrap();
        let timeout = Duration::from_millis(2 * ttl_ms);
        #[allow(clippy::disallowed_methods, reason = "the test uses tokio's clock")]
        let expiry = tokio::time::timeout(timeout, self.handle(i).wait_for(is_free));
        expiry.await.expect("the lock must expire").unwrap();
        let held_ms = acquired_at.elapsed().as_millis() as u64;
        // A follower applies the expiry up to 20 ms after the leader.
        let expected_ms = ttl_ms * 99 / 100..=ttl_ms * 101 / 100 + 30;
        assert!(expected_ms.contains(&held_ms), "a lock of {ttl_ms} ms was held for {held_ms} ms");
    }

    async fn assert_lock_lasts(&self, i: usize, ttl_ms: u64) {
        let acquired_at = Instant::now();
        assert!(self.acquire(i, ttl_ms).await);
        self.assert_expires(i, acquired_at, ttl_ms).await;
    }
}

#[test]
fn every_command_has_current_time() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        for i in [0, 1, 2, 0, 1, 2] {
            sleep_ms(30).await;
            let error_ms = group.error_ms(i).await;
            assert!(error_ms.abs() <= 10, "the time is wrong by {error_ms} ms");
        }
    });
}

#[test]
fn lock_is_exclusive_after_rejected_command() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let leader = group.leader().await;
        sleep_ms(600).await;
        // Find the largest command that fits. The ones before it are rejected at different stages.
        let mut len = MAX_FRAME_BYTES as usize / 2;
        while group.handle(leader).propose(Command::Ignore("x".repeat(len))).await.is_err() {
            len -= 1;
        }
        assert!(group.acquire(leader, 300).await);
        sleep_ms(250).await;
        assert!(!group.acquire(leader, 300).await, "the lock was granted twice");
    });
}

#[test]
fn slow_clock_is_harmless_while_a_member_is_down() {
    for stopped in [0, 2] {
        in_virtual_time(async {
            let mut group = Group::start_three().await;
            group.set_skews(&[0, -HOUR_MS, 0]);
            group.stop(stopped).await;
            sleep_ms(3000).await;
            group.assert_lock_lasts(2 - stopped, 2000).await;
            group.assert_lock_lasts(1, 2000).await;
        });
    }
}

#[test]
fn jump_of_two_clocks_does_not_affect_locks() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let acquired_at = Instant::now();
        assert!(group.acquire(0, 3000).await);
        group.set_skews(&[DAY_MS, DAY_MS, 0]);
        group.assert_expires(0, acquired_at, 3000).await;
    });
}

#[test]
fn time_advances_after_two_clocks_are_corrected() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        group.set_skews(&[DAY_MS, DAY_MS, 0]);
        sleep_ms(3000).await;
        group.error_ms(0).await;
        group.set_skews(&[0, 0, 0]);
        sleep_ms(500).await;
        group.assert_lock_lasts(2, 2000).await;
    });
}

#[test]
fn lock_outlasts_rolling_restarts_with_wrong_clocks() {
    for skews_ms in [[YEAR_MS, YEAR_MS, 0], [0, -YEAR_MS, -YEAR_MS], [YEAR_MS, 0, -YEAR_MS]] {
        in_virtual_time(async {
            let mut group = Group::start_three().await;
            let acquired_at = Instant::now();
            assert!(group.acquire(0, 15_000).await);
            group.set_skews(&skews_ms);
            for i in [0, 1, 2, 1, 0, 2] {
                group.stop(i).await;
                sleep_ms(300).await;
                group.start(i).await;
                wait_until(|| group.is_ready(i)).await;
                assert!(!group.acquire(i, 1).await, "the lock was granted twice");
            }
            group.assert_expires(0, acquired_at, 15_000).await;
        });
    }
}

#[test]
fn restart_of_two_members_keeps_time_of_third() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let acquired_at = Instant::now();
        assert!(group.acquire(0, 15_000).await);
        group.set_skews(&[YEAR_MS, YEAR_MS, YEAR_MS]);
        group.stop(0).await;
        group.stop(1).await;
        sleep_ms(5000).await;
        group.start(0).await;
        wait_until(|| group.is_ready(0)).await;
        group.assert_expires(0, acquired_at, 15_000).await;
    });
}

#[test]
fn restart_of_all_members_takes_time_of_quorum() {
    for wrong in 0..3 {
        for skew_ms in [YEAR_MS, -YEAR_MS] {
            in_virtual_time(async {
                let mut group = Group::start_three().await;
                group.stop_all().await;
                // All clocks show that an hour has passed, except for the wrong one.
                let mut skews_ms = [HOUR_MS; 3];
                skews_ms[wrong] = skew_ms;
                group.set_skews(&skews_ms);
                group.start_all().await;
                let jump_ms = group.error_ms(0).await;
                assert!((jump_ms - HOUR_MS).abs() <= 10, "{skews_ms:?}: jumped by {jump_ms} ms");
            });
        }
    }
}

#[test]
fn time_continues_from_log_or_snapshot_if_clocks_are_behind() {
    for conf in ["a:1", "a:1,b:1,c:1"] {
        for has_snapshot in [false, true] {
            in_virtual_time(async {
                let mut group = Group::with_members(conf).await;
                group.error_ms(0).await;
                sleep_ms(100).await;
                for i in (0..group.conf.indexes().len()).filter(|_| has_snapshot) {
                    group.handle(i).node().snapshot().await.unwrap();
                }
                group.stop_all().await;
                group.set_skews(&[-YEAR_MS; 3]);
                group.start_all().await;
                group.assert_lock_lasts(0, 2000).await;
            });
        }
    }
}

#[test]
fn single_voter_and_learner_ignore_clock_jumps() {
    in_virtual_time(async {
        let group = Group::with_members("a:1,b:1/learner").await;
        for skews_ms in [[YEAR_MS, -YEAR_MS], [-YEAR_MS, YEAR_MS]] {
            let acquired_at = Instant::now();
            assert!(group.acquire(1, 2000).await);
            group.set_skews(&skews_ms);
            group.assert_expires(1, acquired_at, 2000).await;
        }
    });
}

#[test]
fn lock_outlasts_restarts_of_single_voter_with_wrong_clock() {
    for conf in ["a:1", "a:1,b:1/learner"] {
        for skew_ms in [YEAR_MS, -YEAR_MS] {
            in_virtual_time(async {
                let mut group = Group::with_members(conf).await;
                let acquired_at = Instant::now();
                assert!(group.acquire(0, 30_000).await);
                group.set_skews(&[skew_ms; 2]);
                for _ in 0..2 {
                    group.stop_all().await;
                    sleep_ms(3000).await;
                    group.start_all().await;
                    assert!(!group.acquire(0, 1).await, "the lock was granted twice");
                }
                group.assert_expires(0, acquired_at, 30_000).await;
            });
        }
    }
}

#[test]
fn restart_of_single_voter_keeps_correction_and_never_gains_time() {
    for skew_ms in [HOUR_MS, -HOUR_MS] {
        in_virtual_time(async {
            let mut group = Group::with_members("a:1").await;
            group.set_skews(&[skew_ms]);
            sleep_ms(110_000).await;
            let before_ms = group.error_ms(0).await;
            assert!(before_ms.abs() > 500, "the time was corrected by {before_ms} ms");
            group.stop_all().await;
            group.start_all().await;
            let jump_ms = group.error_ms(0).await - before_ms;
            assert!((-110..=10).contains(&jump_ms), "jumped by {jump_ms} ms");
        });
    }
}

#[test]
fn single_voter_takes_wall_clock_after_reboot_and_then_keeps_that_time() {
    in_virtual_time(async {
        let mut group = Group::with_members("a:1").await;
        group.stop_all().await;
        group.reboot(0);
        for skew_ms in [HOUR_MS, YEAR_MS] {
            group.set_skews(&[skew_ms]);
            group.start_all().await;
            let error_ms = group.error_ms(0).await;
            assert!((error_ms - HOUR_MS).abs() <= 10, "the time is ahead by {error_ms} ms");
            group.stop_all().await;
        }
    });
}

#[test]
fn last_voter_of_shrunk_group_keeps_time_across_restart() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let leader = group.leader().await;
        let node = group.node(leader).clone();
        node.change_peers(vec![node.id().clone()]).await.unwrap();
        sleep_ms(1000).await;
        group.stop_all().await;
        group.set_skews(&[YEAR_MS; 3]);
        group.start(leader).await;
        let error_ms = group.error_ms(leader).await;
        assert!(error_ms.abs() <= 50, "the time is ahead by {error_ms} ms");
    });
}

#[test]
fn estimate_advances_without_commands_and_is_absent_until_a_leader_sends_it() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        group.set_skews(&[HOUR_MS, 0, 0]);
        sleep_ms(5000).await;
        let estimates = [0, 1, 2].map(|i| group.handle(i).node().group_time().unwrap());
        let (_, time) = group.handle(0).propose(Command::Ignore(String::new())).await.unwrap();
        assert!(estimates.iter().all(|it| it.0.abs_diff(time.0) <= 10), "{estimates:?} {time:?}");
        group.stop_all().await;
        group.start(0).await;
        sleep_ms(5000).await;
        assert_eq!(group.handle(0).node().group_time(), None);
    });
}

#[test]
fn member_is_not_ready_without_group_time() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        group.stop_all().await;
        // The new leader waits for the third clock, so for a moment it has no group time.
        group.start(0).await;
        group.start(1).await;
        for i in 0..2 {
            let failed_checks = || -> Vec<String> {
                let checks = group.handle(i).node().report().failed_checks.into_keys();
                checks.map(|check| check.to_string()).collect()
            };
            wait_until(|| failed_checks() == ["time"] || group.is_ready(i)).await;
            assert_eq!(failed_checks(), ["time"]);
        }
        wait_until(|| group.is_ready(0) && group.is_ready(1)).await;
    });
}

#[test]
fn member_warns_of_wrong_clock() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        group.set_skews(&[9_000, 60_000, -30_000]);
        let warning = |i| group.handle(i).node().report().clock_warning();
        assert_eq!(warning(0), None);
        assert!(warning(1).unwrap().starts_with("wall clock is 60 s ahead of the group time"));
        assert!(warning(2).unwrap().starts_with("wall clock is 30 s behind the group time"));
    });
}

#[test]
fn group_time_far_ahead_does_not_expire_ids_of_clients() {
    in_virtual_time(async {
        let mut group = Group::with_members("a:1").await;
        group.stop_all().await;
        group.reboot(0);
        group.set_skews(&[DAY_MS]);
        group.start_all().await;
        group.set_skews(&[0]);
        assert!(group.error_ms(0).await > DAY_MS - 1000, "the group time must have jumped");
        // Proposes a command with a version 7 UUID whose timestamp is `lead_ms` after the start.
        let start_ms = GroupTime::from(group.clock(0).wall()).0;
        let propose = async |lead_ms: u64| {
            let uuid = u128::from(start_ms + lead_ms) << 80 | 7 << 76 | 0b10 << 62;
            let id = uuid.try_into().unwrap();
            group.handle(0).propose_once(id, Command::Ignore(String::new())).await.unwrap()
        };
        let reply = propose(0).await;
        // By the group time, both IDs have expired. Evicting this one would reject all earlier
        // ones.
        propose(HOUR_MS.unsigned_abs()).await;
        sleep_ms(2000).await;
        assert_eq!(propose(0).await, reply);
        propose(2000).await;
    });
}
