//! What each command does.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use jraft_core::admin::{CliService, MemberStatus};
use jraft_core::members::{Configuration, GroupId};
use jraft_core::status::NodeStatus;
use jraft_core::storage::LogIndex;
use jraft_core::{PeerId, RaftError, Runtime, Status};
use serde_json::json;

use super::args::{Command, QUESTION, Successor};
use super::output::{Failure, Report};

/// A group, and the way to it.
pub(crate) struct Tool {
    pub(crate) cli: CliService,
    pub(crate) runtime: Runtime,
    pub(crate) group: GroupId,
    pub(crate) peers: Configuration,
}

impl Tool {
    pub(crate) async fn run(&self, command: Command) -> Result<Report, Failure> {
        if let Some(patience) = command.patience() {
            self.await_leader(patience).await?;
        }
        let cli = &self.cli;
        let group = &self.group;
        let peers = &self.peers;
        let voters = |voters: Vec<PeerId>| Report::peers("peers", &voters);
        let changed = |voters: Vec<PeerId>| Report::new_voters(&voters);
        let learners = |learners: Vec<PeerId>| Report::peers("learners", &learners);
        match command {
            Command::Status => Ok(self.status().await),
            Command::Top { once } => self.top(once).await,
            Command::Page { at } => self.page(&at).await,
            Command::Leader => self.leader().await,
            Command::Peers { alive: false } => {
                cli.get_peers(group, peers).await.map(voters).map_err(Failure::question)
            }
            Command::Peers { alive: true } => {
                cli.get_alive_peers(group, peers).await.map(voters).map_err(Failure::question)
            }
            Command::Learners { alive: false } => {
                cli.get_learners(group, peers).await.map(learners).map_err(Failure::question)
            }
            Command::Learners { alive: true } => {
                cli.get_alive_learners(group, peers).await.map(learners).map_err(Failure::question)
            }
            Command::Add { peer } => {
                cli.add_peer(group, peers, &peer).await.map(changed).map_err(Failure::change)
            }
            Command::Remove { peer } => {
                cli.remove_peer(group, peers, &peer).await.map(changed).map_err(Failure::change)
            }
            Command::Change { voters, yes } => self.change(&voters, yes).await.map(changed),
            Command::Replace { old, new } => self.replace(&old, &new).await.map(changed),
            Command::AddLearner { peer } => {
                cli.add_learners(group, peers, &[peer]).await.map(learners).map_err(Failure::change)
            }
            Command::RemoveLearner { peer } => {
                let members = cli.get_members(group, peers).await.map_err(Failure::question)?;
                if members.contains(&peer) {
                    return Err(wrong(format!("{peer} is no learner, it votes: use `remove`")));
                }
                if !members.is_learner(&peer) {
                    return Err(wrong(format!("{peer} is no learner of {group}")));
                }
                let left = cli.remove_learners(group, peers, &[peer]).await;
                left.map(learners).map_err(Failure::change)
            }
            Command::Promote { peer } => self.add_voter(&peer).await.map(changed),
            Command::Transfer { to: Successor(to) } => {
                cli.transfer_leader(group, peers, to.as_ref()).await.map_err(Failure::change)?;
                self.leader().await
            }
            Command::Snapshot { peer } => self.snapshot(&peer).await,
            Command::Compare => self.compare().await,
            Command::Why(args) => self.why(&args).await,
            Command::Rebalance { groups } => self.rebalance(groups).await,
            Command::ResetPeers { voters, yes } => self.reset(&voters, yes).await,
        }
    }

    async fn compare(&self) -> Result<Report, Failure> {
        let found =
            self.cli.check_hash(&self.group, &self.peers).await.map_err(Failure::question)?;
        let states: Vec<Vec<String>> = (found.states().iter())
            .map(|peers| peers.iter().map(|peer| peer.to_string()).collect())
            .collect();
        let equal_at = found.last_match.map(|at| at.0);
        let json = json!({ "index": found.index.0, "states": states, "last_match": equal_at, "message": found.to_string() });
        Ok(Report::new(found.to_string(), json).with_trouble(!found.is_consistent()))
    }

    async fn leader(&self) -> Result<Report, Failure> {
        let leader = self.await_leader(QUESTION).await?;
        Ok(Report::new(leader.to_string(), json!({ "leader": leader.to_string() })))
    }

    async fn await_leader(&self, patience: Duration) -> Result<PeerId, Failure> {
        let leader = self.cli.wait_for_leader(&self.group, &self.peers, patience).await;
        leader.map_err(Failure::question)
    }

    async fn change(&self, new: &Configuration, yes: bool) -> Result<Vec<PeerId>, Failure> {
        only_voters(new)?;
        let old =
            self.cli.get_members(&self.group, &self.peers).await.map_err(Failure::question)?;
        let spare = |voters: &Configuration| voters.peers().len() - voters.quorum();
        if spare(new) < spare(&old) {
            let before = old.peers().len();
            let after = new.peers().len();
            let stops = match spare(new) {
                0 => "the next loss stops it".to_owned(),
                left => format!("it survives {left} losses, not {}", spare(&old)),
            };
            let text = format!(
                "{} will have {after} voters instead of {before}: {stops}.\nType yes to go on. To put one member into the place of another, use `replace`:",
                self.group
            );
            ask_for_yes(yes, &text)?;
        }
        let changed = self.cli.change_peers(&self.group, &self.peers, new.peers()).await;
        changed.map_err(Failure::change)
    }

    /// Does nothing if that is done already, so it can be repeated.
    async fn replace(&self, old: &PeerId, new: &PeerId) -> Result<Vec<PeerId>, Failure> {
        let cli = &self.cli;
        let group = &self.group;
        let peers = &self.peers;
        let members = cli.get_members(group, peers).await.map_err(Failure::question)?;
        let has_old = members.contains(old);
        let has_new = members.contains(new);
        if !has_old && !has_new {
            return Err(wrong(format!("{old} is no voter that {new} could replace")));
        }
        if !has_old {
            return Ok(members.peers().to_vec());
        }
        if members.is_learner(new) {
            let learner = std::slice::from_ref(new);
            cli.remove_learners(group, peers, learner).await.map_err(Failure::change)?;
        }
        let mut voters = members.peers().to_vec();
        // A member that is replaced by itself gets the data that it lost. The command ends when it has them.
        if old != new {
            voters.retain(|voter| voter != old && voter != new);
            voters.push(new.clone());
        }
        let changed = cli.change_peers(group, peers, &voters).await.map_err(Failure::change);
        changed.map_err(|failure| failure.hint(format!("Run `replace {old} {new}` again.")))
    }

    /// Makes it a voter, and if it is a learner no learner first.
    async fn add_voter(&self, peer: &PeerId) -> Result<Vec<PeerId>, Failure> {
        let cli = &self.cli;
        let group = &self.group;
        let peers = &self.peers;
        let members = cli.get_members(group, peers).await.map_err(Failure::question)?;
        if members.contains(peer) {
            return Ok(members.peers().to_vec());
        }
        if members.is_learner(peer) {
            // It is removed before it is added: then it must be there.
            cli.leader_known_to(group, peer).await.map_err(|why| {
                Failure::question(why).hint("It must follow its leader before it can vote.")
            })?;
            let changed = cli.learner_to_follower(group, peers, peer).await;
            changed.map_err(|why| {
                Failure::change(why)
                    .hint(format!("If it is no learner any more, run `add {peer}`."))
            })
        } else {
            Err(wrong(format!("{peer} is no learner of {group}: use `add`")))
        }
    }

    async fn rebalance(&self, mut groups: Vec<GroupId>) -> Result<Report, Failure> {
        groups.insert(0, self.group.clone());
        let mut leaders = BTreeMap::new();
        let ended = self.cli.rebalance(&groups, &self.peers, &mut leaders).await;
        let lines: Vec<String> =
            leaders.iter().map(|(group, leader)| format!("{group}  {leader}")).collect();
        let text = lines.join("\n");
        ended.map_err(|status| Failure::change(status).hint(text.clone()))?;
        let leaders: BTreeMap<String, String> =
            leaders.iter().map(|(group, leader)| (group.to_string(), leader.to_string())).collect();
        Ok(Report::new(text, json!({ "leaders": leaders })))
    }

    async fn reset(&self, voters: &Configuration, yes: bool) -> Result<Report, Failure> {
        only_voters(voters)?;
        let [survivor] = self.peers.peers() else {
            let text = "name the survivor alone: jraft-admin GROUP SURVIVOR reset-peers VOTERS";
            return Err(wrong(text.to_owned()));
        };
        // The checks below rely on the status.
        let status = match self.cli.node_status(&self.group, survivor).await {
            Err(why) if why.is(RaftError::EACCES) => return Err(Failure::question(why)),
            // SOFAJRaft nodes provide none.
            status => status.ok(),
        };
        if let Some(leader) = self.leader_of_majority(status.as_ref()).await {
            if leader.members.is_some_and(|members| same_voters(&members, voters)) {
                return Ok(Report::done(format!(
                    "the voters are already {voters}: nothing changed"
                )));
            }
            let leader = leader.peer;
            return Err(wrong(format!("the group has a leader, {leader}: use `change`")));
        }
        if status.is_some_and(|status| status.last_log.index == LogIndex::ZERO) {
            return Err(wrong(format!(
                "{survivor} has no data: choose another member; `status` shows the last index of each"
            )));
        }
        ask_for_yes(
            yes,
            &format!(
                "{survivor} will go on, and only {voters} will vote. What only the other members had is lost. If some of them live on, there will \
                 be two groups.\nType yes if they are lost for ever:"
            ),
        )?;
        let reset = self.cli.reset_peer(&self.group, survivor, voters.peers()).await;
        reset.map_err(Failure::change)?;
        Ok(Report::done(format!("{survivor} goes on with {voters}")))
    }

    /// The leader of the group of `survivor`, if a majority follows it. Such a group needs no reset, and one would split it.
    async fn leader_of_majority(&self, status: Option<&NodeStatus>) -> Option<MemberStatus> {
        let members = status.map_or(&self.peers, |status| &status.conf);
        let answers = self.cli.get_member_statuses(&self.group, members).await;
        // Another group may live at the addresses of the lost members.
        let is_foreign = |leader: &MemberStatus| match (leader.status(), status) {
            (Some(leader), Some(survivor)) => !leader.cluster_id.accepts(survivor.cluster_id),
            _ => false,
        };
        let has_majority = |leader: &MemberStatus| {
            let Some(members) = &leader.members else { return false };
            let follows = |answer: &&MemberStatus| {
                members.contains(&answer.peer) && answer.leader.as_ref() == Ok(&leader.peer)
            };
            answers.iter().filter(follows).count() >= members.quorum()
        };
        let leads = |answer: &&MemberStatus| has_majority(answer) && !is_foreign(answer);
        answers.iter().find(leads).cloned()
    }
}

fn same_voters(one: &Configuration, other: &Configuration) -> bool {
    one.diff(other) == (Vec::new(), Vec::new())
}

/// The command makes no sense for this group.
fn wrong(text: String) -> Failure {
    Failure::question(Status::new(RaftError::EINVAL, text))
}

fn only_voters(peers: &Configuration) -> Result<(), Failure> {
    if peers.learners().is_empty() {
        return Ok(());
    }
    Err(wrong("only voters can be named here, no learners".to_owned()))
}

/// Asks on the terminal, unless the command line says yes. Anything but `yes` is a no, and so is the end of the input.
fn ask_for_yes(yes: bool, question: &str) -> Result<(), Failure> {
    let mut answer = String::new();
    if yes
        || writeln!(io::stderr(), "{question}").is_ok()
            && io::stdin().read_line(&mut answer).is_ok()
            && answer.trim() == "yes"
    {
        return Ok(());
    }
    let status = Status::new(RaftError::ECANCELED, "nothing has changed, since nobody typed yes");
    Err(Failure::question(status).hint("Run it again and type yes, or add --yes in a script."))
}
