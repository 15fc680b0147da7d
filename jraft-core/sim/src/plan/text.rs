//! The text format of plans: one setting or event per line. [`Plan`] and [`Action`] document the
//! meaning of each.

use std::fmt;
use std::str::FromStr;

use super::DATA_DIR_PARTS;
use super::degradations::Degradation;
use super::options::threshold_names;
use super::{Action, Callback, CrashMode, Damage, Event, Plan, Shortage, Workload};
use crate::executor::scheduler::Policy;
use crate::net::links::NetProfile;

/// The maximum number of groups in a plan.
const MAX_GROUPS: usize = 100;

impl fmt::Display for CrashMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill => f.write_str("kill"),
            Self::Power => f.write_str("power"),
            Self::Tear(seed) => write!(f, "tear:{seed}"),
        }
    }
}

impl FromStr for CrashMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "kill" => Ok(Self::Kill),
            None if text == "power" => Ok(Self::Power),
            Some(("tear", seed)) => seed.parse().map(Self::Tear).map_err(|error| error.to_string()),
            _ => Err(format!("invalid crash mode {text:?}: expected kill, power or tear:<number>")),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash(node, mode) => write!(f, "crash {node} {mode}"),
            Self::CrashAt(node, mode, nth, point) => {
                write!(f, "crash-at {node} {mode} {nth} {point}")
            }
            Self::CrashAtOp(node, mode, nth) => write!(f, "crash-at-op {node} {mode} {nth}"),
            Self::Boot(node) => write!(f, "boot {node}"),
            Self::Stop(node) => write!(f, "stop {node}"),
            Self::Upgrade(node) => write!(f, "upgrade {node}"),
            Self::RollBack(node) => write!(f, "roll-back {node}"),
            Self::Pause(node, micros) => write!(f, "pause {node} {micros}"),
            Self::StallDisk(node, micros) => write!(f, "stall-disk {node} {micros}"),
            Self::Cut(from, to) => write!(f, "cut {from} {to}"),
            Self::Reconnect(from, to) => write!(f, "reconnect {from} {to}"),
            Self::Isolate(node) => write!(f, "isolate {node}"),
            Self::Split(mask) => write!(f, "split {mask}"),
            Self::Bridge(node) => write!(f, "bridge {node}"),
            Self::Heal => f.write_str("heal"),
            Self::FailSync(node, false) => write!(f, "fail-sync {node} keep"),
            Self::FailSync(node, true) => write!(f, "fail-sync {node} lose"),
            Self::FailWrite(node) => write!(f, "fail-write {node}"),
            Self::FailRead(node, nth) => write!(f, "fail-read {node} {nth}"),
            Self::FailStateMachine(node, false) => write!(f, "fail-machine {node} error"),
            Self::FailStateMachine(node, true) => write!(f, "fail-machine {node} panic"),
            Self::LimitFreeSpace(node, bytes) => write!(f, "free-space {node} {bytes}"),
            Self::SlowDisk(node, micros) => write!(f, "slow-disk {node} {micros}"),
            Self::Drift(node, drift) => write!(f, "drift {node} {drift}"),
            Self::ClockJump(node, micros) => write!(f, "clock-jump {node} {micros}"),
            Self::SkewWallClock(node, millis) => write!(f, "skew-wall-clock {node} {millis}"),
            Self::AdvanceToWakeup => f.write_str("advance-to-wakeup"),
            Self::FlipBit(node, part, number) => write!(f, "flip-bit {node} {part} {number}"),
            Self::DeletePart(node, part) => write!(f, "delete-part {node} {part}"),
            Self::Corrupt(node, damage, number) => {
                write!(f, "corrupt {node} {} {number}", damage.keyword())
            }
            Self::ForeignGroup(node) => write!(f, "foreign-group {node}"),
            Self::Wipe(node) => write!(f, "wipe {node}"),
            Self::OldDirectory(node) => write!(f, "old-directory {node}"),
            Self::Backup(node) => write!(f, "backup {node}"),
            Self::LoseDatabase(node) => write!(f, "lose-database {node}"),
            Self::StaleDatabase(node, age) => write!(f, "stale-database {node} {age}"),
            Self::FailDatabaseSync(node) => write!(f, "fail-database-sync {node}"),
            Self::Snapshot(node) => write!(f, "snapshot {node}"),
            Self::Transfer(node) => write!(f, "transfer {node}"),
            Self::Disconnect(node) => write!(f, "disconnect {node}"),
            Self::Members(voters, learners) => {
                write!(f, "members{}", format_numbers(voters))?;
                if learners.is_empty() {
                    Ok(())
                } else {
                    write!(f, " learners{}", format_numbers(learners))
                }
            }
            Self::Blackout(mode) => write!(f, "blackout {mode}"),
            Self::RestartMember(node, group, micros) => {
                write!(f, "restart-member {node} {group} {micros}")
            }
            Self::RecreateMember(node, group, micros) => {
                write!(f, "recreate-member {node} {group} {micros}")
            }
            Self::StallCallback(node, group, callback, micros) => {
                let duration =
                    micros.map_or_else(|| "forever".to_owned(), |micros| micros.to_string());
                write!(f, "stall-callback {node} {group} {} {duration}", callback.keyword())
            }
            Self::FailOp(node, nth) => write!(f, "fail-op {node} {nth}"),
            Self::ZeroSector(node, number) => write!(f, "zero-sector {node} {number}"),
            Self::UnmountDatabases(mask, micros) => write!(f, "unmount-databases {mask} {micros}"),
            Self::HostileClient(node) => write!(f, "hostile-client {node}"),
        }
    }
}

/// Formats the numbers with a space before each one.
fn format_numbers<T: fmt::Display>(numbers: &[T]) -> String {
    numbers.iter().map(|number| format!(" {number}")).collect()
}

/// Writes each count that is not 0 on its own line.
fn fmt_counts(f: &mut fmt::Formatter<'_>, counts: &[(&str, usize)]) -> fmt::Result {
    for (name, count) in counts {
        if *count > 0 {
            writeln!(f, "{name} {count}")?;
        }
    }
    Ok(())
}

/// Writes the name of each flag that is set on its own line.
fn fmt_flags(f: &mut fmt::Formatter<'_>, flags: &[(bool, &str)]) -> fmt::Result {
    for (is_set, name) in flags {
        if *is_set {
            writeln!(f, "{name}")?;
        }
    }
    Ok(())
}

/// Formats a pair of numbers such as `10..20`.
fn format_range((from, to): (u64, u64)) -> String {
    format!("{from}..{to}")
}

/// Parses `word`, which must be one of two keywords, as a boolean.
pub fn parse_flag(word: &str, if_true: &str, if_false: &str) -> Result<bool, String> {
    if word == if_true || word == if_false {
        Ok(word == if_true)
    } else {
        Err(format!("expected `{if_true}` or `{if_false}`, got {word:?}"))
    }
}

/// A cursor over the words of a line.
struct Words<'a>(std::str::SplitWhitespace<'a>);

impl<'a> Words<'a> {
    /// Returns the next word without consuming it.
    fn peek(&self) -> Option<&'a str> {
        self.0.clone().next()
    }

    fn word(&mut self) -> Result<&'a str, String> {
        self.0.next().ok_or_else(|| "unexpected end of line".to_owned())
    }

    fn value<T: FromStr>(&mut self) -> Result<T, String> {
        let word = self.word()?;
        word.parse()
            .map_err(|_| format!("invalid value {word:?}: expected {}", std::any::type_name::<T>()))
    }

    /// Parses all remaining words.
    fn values<T: FromStr>(&mut self) -> Result<Vec<T>, String> {
        let mut values = Vec::new();
        while self.peek().is_some() {
            values.push(self.value()?);
        }
        Ok(values)
    }

    /// Parses a range such as `10..20`.
    fn range(&mut self) -> Result<(u64, u64), String> {
        let word = self.word()?;
        let error = || format!("invalid range {word:?}: expected a form like 10..20");
        let (from, to) = word.split_once("..").ok_or_else(error)?;
        Ok((from.parse().map_err(|_| error())?, to.parse().map_err(|_| error())?))
    }

    /// Consumes the keyword `name`, and returns the cursor at the value that follows it.
    fn after(&mut self, name: &str) -> Result<&mut Self, String> {
        let word = self.word()?;
        if word == name { Ok(self) } else { Err(format!("expected {name:?}, got {word:?}")) }
    }

    /// Parses the next word, which must be one of two keywords, as a boolean.
    fn flag(&mut self, if_true: &str, if_false: &str) -> Result<bool, String> {
        parse_flag(self.word()?, if_true, if_false)
    }

    /// Parses a configuration such as `0 1 learners 2`.
    fn members(&mut self) -> Result<Action, String> {
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        let mut in_learners = false;
        for word in self.0.by_ref() {
            let node = word.parse().map_err(|_| format!("invalid node index {word:?}"));
            match word {
                "learners" => in_learners = true,
                _ if in_learners => learners.push(node?),
                _ => voters.push(node?),
            }
        }
        if voters.is_empty() {
            return Err("a configuration needs at least one voter".to_owned());
        }
        Ok(Action::Members(voters, learners))
    }

    /// Parses the name of a part of the data directory.
    fn data_dir_part(&mut self) -> Result<String, String> {
        self.one_of(&DATA_DIR_PARTS, |part| part).map(str::to_owned)
    }

    /// Parses the arguments of a stall, such as `1 0 apply 5000` or `1 0 save forever`.
    fn stall(&mut self) -> Result<Action, String> {
        let node = self.value()?;
        let group = self.value()?;
        let callbacks = [&Callback::COMMON[..], &[Callback::Evaluate]].concat();
        let callback = self.one_of(&callbacks, Callback::keyword)?;
        let micros = if self.peek() == Some("forever") {
            self.word()?;
            None
        } else {
            Some(self.value()?)
        };
        Ok(Action::StallCallback(node, group, callback, micros))
    }

    /// Parses the next word, which must be the `keyword` of one of the `choices`.
    fn one_of<T: Copy>(
        &mut self,
        choices: &[T],
        keyword: fn(T) -> &'static str,
    ) -> Result<T, String> {
        let word = self.word()?;
        choices.iter().copied().find(|choice| keyword(*choice) == word).ok_or_else(|| {
            let keywords: Vec<_> = choices.iter().copied().map(keyword).collect();
            format!("invalid value {word:?}: expected one of {}", keywords.join(", "))
        })
    }

    fn expect_end(&mut self) -> Result<(), String> {
        match self.rest() {
            rest if rest.is_empty() => Ok(()),
            rest => Err(format!("unexpected trailing text {rest:?}")),
        }
    }

    fn rest(&mut self) -> String {
        self.0.by_ref().collect::<Vec<_>>().join(" ")
    }
}

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = Words(text.split_whitespace());
        let action = match words.word()? {
            "crash" => Self::Crash(words.value()?, words.word()?.parse()?),
            "crash-at" => {
                let node = words.value()?;
                let mode = words.word()?.parse()?;
                Self::CrashAt(node, mode, words.value()?, words.rest())
            }
            "crash-at-op" => {
                Self::CrashAtOp(words.value()?, words.word()?.parse()?, words.value()?)
            }
            "boot" => Self::Boot(words.value()?),
            "stop" => Self::Stop(words.value()?),
            "upgrade" => Self::Upgrade(words.value()?),
            "roll-back" => Self::RollBack(words.value()?),
            "pause" => Self::Pause(words.value()?, words.value()?),
            "stall-disk" => Self::StallDisk(words.value()?, words.value()?),
            "cut" => Self::Cut(words.value()?, words.value()?),
            "reconnect" => Self::Reconnect(words.value()?, words.value()?),
            "isolate" => Self::Isolate(words.value()?),
            "split" => Self::Split(words.value()?),
            "bridge" => Self::Bridge(words.value()?),
            "heal" => Self::Heal,
            "fail-sync" => Self::FailSync(words.value()?, words.flag("lose", "keep")?),
            "fail-write" => Self::FailWrite(words.value()?),
            "fail-read" => Self::FailRead(words.value()?, words.value()?),
            "fail-machine" => Self::FailStateMachine(words.value()?, words.flag("panic", "error")?),
            "free-space" => Self::LimitFreeSpace(words.value()?, words.value()?),
            "slow-disk" => Self::SlowDisk(words.value()?, words.value()?),
            "drift" => Self::Drift(words.value()?, words.value()?),
            "clock-jump" => Self::ClockJump(words.value()?, words.value()?),
            "skew-wall-clock" => Self::SkewWallClock(words.value()?, words.value()?),
            "advance-to-wakeup" => Self::AdvanceToWakeup,
            "flip-bit" => Self::FlipBit(words.value()?, words.data_dir_part()?, words.value()?),
            "delete-part" => Self::DeletePart(words.value()?, words.data_dir_part()?),
            "corrupt" => Self::Corrupt(
                words.value()?,
                words.one_of(&Damage::ALL, Damage::keyword)?,
                words.value()?,
            ),
            "foreign-group" => Self::ForeignGroup(words.value()?),
            "wipe" => Self::Wipe(words.value()?),
            "old-directory" => Self::OldDirectory(words.value()?),
            "backup" => Self::Backup(words.value()?),
            "lose-database" => Self::LoseDatabase(words.value()?),
            "stale-database" => Self::StaleDatabase(words.value()?, words.value()?),
            "fail-database-sync" => Self::FailDatabaseSync(words.value()?),
            "snapshot" => Self::Snapshot(words.value()?),
            "transfer" => Self::Transfer(words.value()?),
            "disconnect" => Self::Disconnect(words.value()?),
            "members" => words.members()?,
            "blackout" => Self::Blackout(words.word()?.parse()?),
            "restart-member" => Self::RestartMember(words.value()?, words.value()?, words.value()?),
            "recreate-member" => {
                Self::RecreateMember(words.value()?, words.value()?, words.value()?)
            }
            "stall-callback" => words.stall()?,
            "fail-op" => Self::FailOp(words.value()?, words.value()?),
            "zero-sector" => Self::ZeroSector(words.value()?, words.value()?),
            "unmount-databases" => Self::UnmountDatabases(words.value()?, words.value()?),
            "hostile-client" => Self::HostileClient(words.value()?),
            other => return Err(format!("unknown action {other:?}")),
        };
        words.expect_end()?;
        Ok(action)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.comments {
            writeln!(f, "# {line}")?;
        }
        writeln!(f, "seed {}\nnodes {}", self.seed, self.nodes)?;
        if self.groups > 1 {
            writeln!(f, "groups {}", self.groups)?;
        }
        let Self { quiet_groups, learners, non_members, .. } = *self;
        fmt_counts(
            f,
            &[("quiet-groups", quiet_groups), ("learners", learners), ("non-members", non_members)],
        )?;
        if !self.priorities.is_empty() {
            writeln!(f, "priorities{}", format_numbers(&self.priorities))?;
        }
        if !self.sofajraft.is_empty() {
            writeln!(f, "sofajraft{}", format_numbers(&self.sofajraft))?;
        }
        self.fmt_forwarding(f)?;
        fmt_flags(f, &[(self.real_transport, "wire"), (self.exit_on_error, "exit-on-error")])?;
        writeln!(f, "policy {}", self.policy)?;
        self.fmt_net(f)?;
        let log = format_range(self.disk.log);
        let meta = format_range(self.disk.meta);
        writeln!(f, "disk log {log} meta {meta} segment {}", self.segment_bytes)?;
        fmt_flags(f, &[(self.snapshots, "snapshots"), (self.on_disk, "on-disk")])?;
        if !self.drifts.is_empty() {
            writeln!(f, "drifts{}", format_numbers(&self.drifts))?;
        }
        for (name, value) in &self.options {
            writeln!(f, "option {name} {value}")?;
        }
        for (node, name, value) in &self.node_overrides {
            writeln!(f, "node-option {node} {name} {value}")?;
        }
        for (name, value) in &self.thresholds {
            writeln!(f, "threshold {name} {value}")?;
        }
        self.fmt_load(f)?;
        self.fmt_phases(f)?;
        for event in &self.events {
            writeln!(f, "at {} {}", event.at, event.action)?;
        }
        if let Some(invariant) = &self.expect {
            writeln!(f, "expect {invariant}")?;
        }
        Ok(())
    }
}

impl FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut plan = Self::default();
        for (number, line) in text.lines().enumerate() {
            plan.parse_line(line.trim())
                .map_err(|error| format!("line {} ({line:?}): {error}", number + 1))?;
        }
        plan.check()?;
        Ok(plan)
    }
}

impl Plan {
    /// Writes the settings of a forwarding group.
    fn fmt_forwarding(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = &[
            (self.forwarding, "forwarding"),
            (self.watchers, "watchers"),
            (self.id_abuse, "id-abuse"),
            (self.pipelining, "pipelining"),
        ];
        fmt_flags(f, flags)?;
        fmt_counts(f, &[("remote-clients", self.remote_clients)])
    }

    /// Writes the behaviour of the network.
    fn fmt_net(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NetProfile {
            delay,
            tail,
            loss,
            duplicate,
            in_order,
            reports_loss,
            uplink,
            shares_one_connection,
        } = self.net;
        let delay = format_range(delay);
        let tail = format_range(tail);
        let order = if in_order { "in-order" } else { "any-order" };
        let reports_loss = if reports_loss { "report-loss" } else { "silent-loss" };
        writeln!(
            f,
            "net delay {delay} tail {tail} loss {loss} duplicate {duplicate} {order} {reports_loss}"
        )?;
        if uplink > 0 {
            let queues = if shares_one_connection { "one-queue" } else { "two-queues" };
            writeln!(f, "uplink {uplink} {queues}")?;
        }
        Ok(())
    }

    /// Writes the client workload.
    fn fmt_load(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Workload { clients, keys, think_time, payload, timeout_ms, read_index } = self.load;
        let think_time = format_range(think_time);
        let reads = if read_index { " read-index" } else { "" };
        writeln!(
            f,
            "load clients {clients} keys {keys} think {think_time} payload {payload} timeout \
             {timeout_ms}{reads}"
        )
    }

    /// Writes the settings of the phases.
    fn fmt_phases(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "fault-ms {}", self.fault_ms)?;
        fmt_flags(f, &[(self.sustained_load, "sustained-load")])?;
        if let Some(shortage) = self.shortage {
            writeln!(f, "shortage {}", shortage.keyword())?;
        }
        if let Some(degradation) = self.degradation {
            writeln!(f, "degradation {}", degradation.keyword())?;
        }
        fmt_flags(
            f,
            &[(self.healthy_quorum, "healthy-quorum"), (self.rolling_restart, "rolling-restart")],
        )?;
        fmt_counts(f, &[("survivors", self.survivors), ("restores", self.restore_steps)])
    }

    fn parse_line(&mut self, line: &str) -> Result<(), String> {
        if let Some(comment) = line.strip_prefix('#') {
            self.comments.push(comment.trim().to_owned());
            return Ok(());
        }
        let mut words = Words(line.split_whitespace());
        let Ok(keyword) = words.word() else { return Ok(()) };
        match keyword {
            "seed" => self.seed = words.value()?,
            "nodes" => self.nodes = words.value()?,
            "groups" => self.groups = words.value()?,
            "quiet-groups" => self.quiet_groups = words.value()?,
            "learners" => self.learners = words.value()?,
            "non-members" => self.non_members = words.value()?,
            "priorities" => self.priorities = words.values()?,
            "sofajraft" => self.sofajraft = words.values()?,
            "forwarding" => self.forwarding = true,
            "watchers" => self.watchers = true,
            "id-abuse" => self.id_abuse = true,
            "pipelining" => self.pipelining = true,
            "remote-clients" => self.remote_clients = words.value()?,
            "wire" => self.real_transport = true,
            "policy" => self.policy = words.policy()?,
            "net" => self.net = words.net_profile()?,
            "uplink" => {
                self.net.uplink = words.value()?;
                self.net.shares_one_connection = words.flag("one-queue", "two-queues")?;
            }
            "disk" => {
                self.disk.log = words.after("log")?.range()?;
                self.disk.meta = words.after("meta")?.range()?;
                self.segment_bytes = words.after("segment")?.value()?;
            }
            "snapshots" => self.snapshots = true,
            "on-disk" => self.on_disk = true,
            "drifts" => self.drifts = words.values()?,
            "option" => self.options.push((words.value()?, words.rest())),
            "node-option" => {
                self.node_overrides.push((words.value()?, words.value()?, words.rest()));
            }
            "threshold" => {
                let name = words.one_of(&threshold_names(), |name| name)?;
                self.thresholds.push((name.to_owned(), words.value()?));
            }
            "exit-on-error" => self.exit_on_error = true,
            "sustained-load" => self.sustained_load = true,
            "shortage" => self.shortage = Some(words.one_of(&Shortage::ALL, Shortage::keyword)?),
            "degradation" => {
                self.degradation = Some(words.one_of(&Degradation::ALL, Degradation::keyword)?);
            }
            "load" => self.load = words.workload()?,
            "fault-ms" => self.fault_ms = words.value()?,
            "healthy-quorum" => self.healthy_quorum = true,
            "rolling-restart" => self.rolling_restart = true,
            "survivors" => self.survivors = words.value()?,
            "restores" => self.restore_steps = words.value()?,
            "at" => {
                let at = words.value()?;
                self.events.push(Event { at, action: words.rest().parse()? });
            }
            "expect" => self.expect = Some(words.value()?),
            other => return Err(format!("unknown setting {other:?}")),
        }
        words.expect_end()
    }

    /// Validates the plan.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=7).contains(&self.nodes) {
            return Err(format!("invalid node count {}: expected 1 to 7", self.nodes));
        }
        if self.learners >= self.nodes {
            return Err(format!(
                "{} learners among {} nodes leave no voter",
                self.learners, self.nodes
            ));
        }
        if self.non_members >= self.nodes {
            return Err(format!(
                "{} non-members among {} nodes leave no member",
                self.non_members, self.nodes
            ));
        }
        // `survivors` is the number of members that remain after a permanent loss of the quorum at
        // the end of the run. Zero means that the run has no such phase.
        if self.survivors > 0 && 2 * self.survivors >= self.nodes - self.learners {
            return Err(format!("{} survivors are not a minority of the voters", self.survivors));
        }
        // The repair of a corrupt node needs a quorum of intact voters, and a leader that readmits
        // the node.
        if self.corrupts_disk() && (self.nodes - self.learners < 3 || !self.sofajraft.is_empty()) {
            return Err("corruption needs three voters, and no SOFAJRaft members".to_owned());
        }
        if self.forwarding && !self.sofajraft.is_empty() {
            return Err("a forwarding group cannot have SOFAJRaft members".to_owned());
        }
        if self.on_disk && !self.forwarding {
            return Err("`on-disk` needs `forwarding`".to_owned());
        }
        if self.remote_clients > 0 && !self.forwarding {
            return Err("remote clients need `forwarding`".to_owned());
        }
        // SOFAJRaft counts a member that has lost its data towards the quorum, so data loss in a
        // group with SOFAJRaft members would violate the invariants. `Backup` counts as data loss
        // because the node may later be rolled back to the backup.
        let is_data_loss = |event: &Event| event.action.replaces_data();
        if !self.sofajraft.is_empty()
            && (self.survivors > 0 || self.events.iter().any(is_data_loss))
        {
            return Err("a plan with SOFAJRaft members cannot lose data or a quorum".to_owned());
        }
        self.check_degradation()?;
        self.check_groups_and_events()
    }

    fn check_degradation(&self) -> Result<(), String> {
        let Some(degradation) = self.degradation else { return Ok(()) };
        let has_only_voters = self.learners + self.non_members == 0 && !self.changes_members();
        if !self.forwarding || self.real_transport || self.groups > 1 {
            return Err("`degradation` needs `forwarding`, one group, and no `wire`".to_owned());
        }
        if self.nodes < 3 || !has_only_voters {
            return Err("`degradation` needs three or more nodes that all stay voters".to_owned());
        }
        if degradation == Degradation::StalledStore && !self.on_disk {
            return Err("`degradation stalled-store` needs `on-disk`".to_owned());
        }
        if degradation.remote_clients() > 0 && self.remote_clients == 0 {
            return Err(format!("`degradation {}` needs `remote-clients`", degradation.keyword()));
        }
        Ok(())
    }

    /// Returns what `action` needs, if an argument would make it ineffective or the run unsound.
    const fn invalid_argument(&self, action: &Action) -> Option<&'static str> {
        match *action {
            Action::UnmountDatabases(mask, _) if mask == 0 || mask >> self.nodes > 0 => {
                Some("a mask with a bit for each affected node")
            }
            Action::FailOp(_, 0) => Some("an operation number of at least 1"),
            // The end of the faults does not end the pause.
            Action::RestartMember(_, _, 5_000_001..)
            | Action::RecreateMember(_, _, 5_000_001..) => Some("a pause of at most 5000000"),
            Action::StallCallback(.., Some(3_600_000_001..)) => {
                Some("at most an hour, or `forever`")
            }
            _ => None,
        }
    }

    fn check_groups_and_events(&self) -> Result<(), String> {
        if !(1..=MAX_GROUPS).contains(&self.groups) {
            return Err(format!("invalid group count {}: expected 1 to {MAX_GROUPS}", self.groups));
        }
        if self.quiet_groups >= self.groups {
            return Err("`quiet-groups` must be less than `groups`".to_owned());
        }
        if let Some((name, _)) = self.thresholds.iter().find(|(_, value)| *value == 0) {
            return Err(format!("the threshold `{name}` must be at least 1"));
        }

        let changes_members =
            self.events.iter().any(|event| matches!(event.action, Action::Members(..)));
        let is_group_fixed = self.learners + self.non_members == 0 && !changes_members;
        if self.sustained_load && !(is_group_fixed && self.nodes >= 3 && self.sofajraft.is_empty())
        {
            return Err(
                "`sustained-load` needs three or more nodes that all stay voters".to_owned()
            );
        }
        if self.shortage.is_some() && !self.sustained_load {
            return Err("`shortage` needs `sustained-load`".to_owned());
        }

        for Event { action, .. } in &self.events {
            if action.group().is_some_and(|group| group >= self.groups) {
                return Err(format!("{action}: the plan has {} `groups`", self.groups));
            }
            if let Some(expected) = self.invalid_argument(action) {
                return Err(format!("{action}: expected {expected}"));
            }
            if action.needs_database() && !self.on_disk {
                return Err(format!("{action}: the plan lacks the line `on-disk`"));
            }
            if action.nodes().into_iter().any(|node| node >= self.nodes) {
                return Err(format!("{action}: node index out of range 0..={}", self.nodes - 1));
            }
        }
        Ok(())
    }
}

impl Words<'_> {
    fn policy(&mut self) -> Result<Policy, String> {
        Ok(match self.word()? {
            "fair" => Policy::Fair,
            "uniform" => Policy::Uniform,
            "lifo" => Policy::Lifo,
            "pct" => Policy::Pct,
            "starve-task" => {
                let micros = self.micros()?;
                Policy::StarveTask(self.rest(), micros)
            }
            "starve-node" => {
                let micros = self.micros()?;
                Policy::StarveNode(self.value()?, micros)
            }
            other => return Err(format!("unknown scheduling policy {other:?}")),
        })
    }

    /// Parses a duration such as `200us`.
    fn micros(&mut self) -> Result<u64, String> {
        let word = self.word()?;
        let number = word.strip_suffix("us").and_then(|number| number.parse().ok());
        number.ok_or_else(|| format!("invalid duration {word:?}: expected a form like 200us"))
    }

    fn net_profile(&mut self) -> Result<NetProfile, String> {
        Ok(NetProfile {
            delay: self.after("delay")?.range()?,
            // Not a range: the probability of an extra delay, and its maximum length.
            tail: self.after("tail")?.range()?,
            loss: self.after("loss")?.value()?,
            duplicate: self.after("duplicate")?.value()?,
            in_order: self.flag("in-order", "any-order")?,
            reports_loss: self.flag("report-loss", "silent-loss")?,
            ..NetProfile::default()
        })
    }

    fn workload(&mut self) -> Result<Workload, String> {
        let clients = self.after("clients")?.value()?;
        let keys = self.after("keys")?.value()?;
        let think_time = self.after("think")?.range()?;
        let payload = self.after("payload")?.value()?;
        let timeout_ms = self.after("timeout")?.value()?;
        let read_index = match self.0.next() {
            None => false,
            Some("read-index") => true,
            Some(word) => return Err(format!("expected \"read-index\", got {word:?}")),
        };
        Ok(Workload { clients, keys, think_time, payload, timeout_ms, read_index })
    }
}
