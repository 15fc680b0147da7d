//! Mistakes of a deployment. Each starts from a healthy production, and is undone afterwards.

use std::time::Duration;

use jraft_core::status::Check as Readiness;

use super::Totals;
use super::checks::Deployment;
use super::operator::{Episode, Operator, leader_of};
use super::world::{Check, Command, NAME, SEEDS, STAGING, list, peer};

/// The time within which a process has asked all its seeds, and every leader has called it.
const SURVEY_TIME: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mistake {
    /// A process without data has a seed whose address now belongs to staging.
    ForeignSeed,
    /// A process without data gets an address that staging still lists as a voter.
    ReusedAddress,
    /// Staging starts from a copy of a disk of production, and is restarted after each exit.
    SupervisedCopy,
    /// A job runs the command of a member briefly, at two other addresses.
    Jobs,
    /// Two voters swap their addresses.
    Swap,
}

impl Mistake {
    pub(super) const ALL: [Self; 5] =
        [Self::ForeignSeed, Self::ReusedAddress, Self::SupervisedCopy, Self::Jobs, Self::Swap];
}

impl Operator {
    pub(super) fn maybe_make_mistake(&mut self, totals: &mut Totals) -> Check {
        let voters = self.voters();
        // A process that has only ever seen the wrong group cannot know that.
        let has_seed =
            self.seeds == NAME || voters.iter().filter(|host| **host < SEEDS).count() > 1;
        if !has_seed || voters.len() < 3 {
            return Ok(());
        }
        self.update_dns();
        let mistake = self.world.rng.choose(&Mistake::ALL);
        *totals.mistakes.entry(mistake).or_default() += 1;
        let voter = self.world.rng.choose(&voters);
        let mut episode = Episode::default();
        episode.touched.extend(0..SEEDS);
        let spare = self.spare(&episode).expect("a host is free");
        self.world.note(format_args!("{mistake:?} (voter: m{voter}, spare: m{spare})"));

        match mistake {
            Mistake::ForeignSeed if self.world.rng.chance(500) => self.use_foreign_seed(voter)?,
            Mistake::ForeignSeed => self.use_foreign_seed(spare)?,
            Mistake::ReusedAddress => self.reuse_address()?,
            Mistake::SupervisedCopy => self.supervise_copy(voter, spare)?,
            Mistake::Jobs => self.run_jobs(&mut episode)?,
            Mistake::Swap => self.swap(voter, &mut episode)?,
        }
        self.recover(&episode, totals)
    }

    /// Makes the name list exactly the hosts that it should.
    fn update_dns(&self) {
        for host in 0..STAGING.end {
            let is_listed =
                self.members.contains(&host) || self.world.stale_records.contains(&host);
            self.world.site.net.names.set_record(NAME, host, is_listed);
        }
    }

    fn use_foreign_seed(&mut self, host: usize) -> Check {
        let foreign = STAGING.start;
        self.world.stale_records.insert(foreign);
        self.update_dns();
        let extra_seed = if self.seeds == NAME { String::new() } else { peer(foreign).to_string() };
        let seeds = format!("{},{extra_seed}", self.seeds);
        self.world.take_disk(host);
        self.world.start_with(host, Command::new(Deployment::Production, &seeds));
        self.hide_production_from(host)?;

        let problem = self.world.report(host).expect("it runs").failed_checks;
        if !problem.get(&Readiness::Member).is_some_and(|problem| problem.contains("two groups")) {
            return Err(format!("own_group: m{host} does not name both groups: {problem:?}"));
        }
        self.world.stale_records.clear();
        self.update_dns();
        self.world.stop(host);
        if self.members.contains(&host) {
            self.world.start_with(host, self.command());
        }
        Ok(())
    }

    /// Lets `host` see both groups, and then only staging for a while.
    fn hide_production_from(&mut self, host: usize) -> Check {
        self.world.run_for(SURVEY_TIME)?;
        let side = Vec::from_iter(STAGING.chain([host]));
        self.world.site.set_partition(&side, /* is_cut */ true);
        self.world.run_for(2 * SURVEY_TIME)?;
        self.world.site.set_partition(&side, /* is_cut */ false);
        Ok(())
    }

    fn reuse_address(&mut self) -> Check {
        let host = STAGING.start;
        let disk = self.world.take_disk(host);
        self.world.sleep(5000)?;
        self.world.start_with(host, self.command());
        self.hide_production_from(host)?;

        self.world.take_disk(host);
        self.remove(host)?;
        self.update_dns();
        self.world.hosts[host].disk = disk;
        self.world.start_with(host, Command::new(Deployment::Staging, &list(STAGING)));
        Ok(())
    }

    fn supervise_copy(&mut self, original: usize, copy: usize) -> Check {
        self.world.hosts[copy].disk = self.world.hosts[original].disk.fork();
        self.world.start_with(copy, Command::new(Deployment::Staging, &peer(copy).to_string()));
        self.world.hosts[copy].restarts_always = true;
        self.world.run_for(SURVEY_TIME)?;

        self.world.note(format_args!("m{original} restarts"));
        self.world.stop(original);
        self.world.sleep(20_000)?;
        self.world.start(original);
        self.world.run_for(SURVEY_TIME)?;
        self.world.take_disk(copy);
        Ok(())
    }

    fn run_jobs(&mut self, episode: &mut Episode) -> Check {
        let mut jobs = Vec::new();
        for _ in 0..2 {
            let host = self.spare(episode).expect("a host is free");
            episode.touched.insert(host);
            jobs.push(host);
            self.world.start_with(host, self.command());
            self.world.sleep(25_000)?;
        }
        jobs.iter().for_each(|host| self.world.stop(*host));

        let leader =
            self.world.within(/* seconds */ 10, |world| leader_of(world).ok_or(()))?;
        let voters = leader.map_err(|()| "tolerance: there is no leader")?.status.conf;
        if jobs.iter().any(|host| voters.contains(&peer(*host))) {
            return Err(format!("tolerance: a job is a voter in {voters}"));
        }
        jobs.into_iter().try_for_each(|host| self.remove(host).map(drop))
    }

    /// Applies the remedy of the documentation, of which `recover` has the forced configuration.
    fn swap(&mut self, first: usize, episode: &mut Episode) -> Check {
        let voters = self.voters();
        let second = *voters.iter().find(|host| **host != first).expect("there are three voters");
        let swap_disks = |operator: &mut Self| {
            let disks = [second, first].map(|host| operator.world.take_disk(host));
            for (host, disk) in [first, second].into_iter().zip(disks) {
                operator.world.hosts[host].disk = disk;
                operator.world.start(host);
            }
        };
        swap_disks(self);
        self.world.run_for(SURVEY_TIME)?;
        episode.has_moved_voter = true;

        if self.world.rng.chance(300) {
            self.world.note("swap back");
            swap_disks(self);
        } else if voters.len() >= 5 {
            let spare = self.spare(episode).expect("a host is free");
            self.move_member(first, spare, episode);
        }
        Ok(())
    }
}
