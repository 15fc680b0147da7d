//! Creates staging and production, as an operator who follows each message would.

use std::time::Duration;

use futures_util::future::join;
use jraft_core::Configuration;

use super::Totals;
use super::checks::Deployment;
use super::operator::{Episode, Operator, conf_of, group};
use super::world::{Check, Command, HOSTS, NAME, STAGING, Start, list, peer};

const BALANCER: &str = "balancer:1";

/// How production is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Creation {
    /// The seeds are the addresses of three members.
    Addresses,
    /// The only seed is a DNS name.
    Name,
    /// The only seed is a load balancer, until `init` has refused that.
    Balancer,
    /// One member has an initial configuration of itself, and the operator adds the others.
    Founder,
}

impl Creation {
    pub(super) const ALL: [Self; 4] = [Self::Addresses, Self::Name, Self::Balancer, Self::Founder];
}

impl Operator {
    pub(super) fn create(&mut self, totals: &mut Totals) -> Check {
        STAGING.for_each(|host| self.world.start(host));
        self.world.block_on(self.init(&list(STAGING), /* count */ None))??;

        // Consecutive seeds cover each case, and then each with the other transport.
        let seed = self.world.site.executor.seed as usize;
        let creation = Creation::ALL[(seed + seed / 4) % Creation::ALL.len()];
        *totals.creations.entry(creation).or_default() += 1;
        self.world.note(format_args!("{creation:?}"));
        self.members = (0..self.world.rng.choose(&[3, 5])).collect();
        match creation {
            Creation::Addresses => self.create_with_seeds(/* count */ None)?,
            Creation::Name => self.create_with_name()?,
            Creation::Balancer => {
                self.try_balancer()?;
                self.create_with_name()?;
            }
            Creation::Founder => self.grow_from_founder()?,
        }
        self.wait_for_members(&Episode::default())
    }

    /// Runs `init` on `addresses`, with the option `--members` if there is a `count`.
    pub(super) fn init(
        &self,
        addresses: &str,
        count: Option<usize>,
    ) -> impl Future<Output = Result<Configuration, String>> + use<> {
        let cli = self.cli();
        let conf = addresses.parse().expect("the addresses are valid");
        async move {
            let result = match count {
                Some(count) => cli.init_members(&group(), &conf, count).await,
                None => cli.init(&group(), &conf).await,
            };
            result.map_err(|error| error.to_string())
        }
    }

    /// Starts the members in any order.
    fn start_members(&mut self) -> Check {
        let mut waiting = Vec::from_iter(self.members.clone());
        while !waiting.is_empty() {
            let host = waiting.swap_remove(self.world.rng.index(waiting.len()));
            self.world.note(format_args!("start m{host}"));
            self.world.start_with(host, self.command());
            self.world.sleep(1000)?;
        }
        self.check_no_group()
    }

    fn stop_members(&mut self) {
        self.members.iter().for_each(|host| self.world.stop(*host));
    }

    fn check_no_group(&self) -> Check {
        let mut nodes = (0..HOSTS).filter_map(|host| self.world.report(host));
        match nodes.find(|node| node.status.last_log.index.0 > 0) {
            Some(node) => Err(format!("explicit_creation: a group of {} exists", node.status.conf)),
            None => Ok(()),
        }
    }

    /// Starts the members, while two operators repeat `init`.
    fn create_with_seeds(&mut self, count: Option<usize>) -> Check {
        self.world.has_faults = true;
        self.start_members()?;
        // The first attempt may fail because of the faults.
        for _ in 0..2 {
            self.world.note("init");
            let attempts = join(self.init(&self.seeds, count), self.init(&list(1..2), count));
            drop(self.world.block_on(attempts)?);
            self.world.has_faults = false;
        }
        Ok(())
    }

    fn create_with_name(&mut self) -> Check {
        NAME.clone_into(&mut self.seeds);
        self.start_members()?;
        self.expect_refusal(/* count */ None, "--members")?;
        self.stop_members();
        self.create_with_seeds(Some(self.members.len()))
    }

    fn try_balancer(&mut self) -> Check {
        BALANCER.clone_into(&mut self.seeds);
        self.world.site.net.names.add_balancer(BALANCER, self.members.clone());
        self.start_members()?;
        self.expect_refusal(/* count */ None, "--members")?;
        self.expect_refusal(Some(self.members.len()), "headless")?;
        self.stop_members();
        Ok(())
    }

    /// Runs `init` on one member, and fails unless that is refused with `advice`.
    fn expect_refusal(&mut self, count: Option<usize>, advice: &str) -> Check {
        let host = self.world.rng.index(self.members.len());
        let result = self.world.block_on(self.init(&peer(host).to_string(), count))?;
        self.check_no_group()?;
        match result {
            Err(error) if error.contains(advice) => Ok(()),
            result => Err(format!("advice: `init` does not mention {advice}: {result:?}")),
        }
    }

    /// Grows a group from host 0. Then all restart, and that host comes first, without its disk.
    fn grow_from_founder(&mut self) -> Check {
        let command = |start| Command { start, ..Command::new(Deployment::Production, "") };
        for host in &self.members {
            let start = if *host == 0 { Start::Alone } else { Start::Passive };
            self.world.start_with(*host, command(start));
        }
        self.world.run_for(Duration::from_secs(5))?;
        if self.add_members()?.is_err_and(|error| error.contains("seeds")) {
            self.world.note("restart m0 with seeds");
            self.world.stop(0);
            self.world.start_with(0, self.command());
            self.world.run_for(Duration::from_secs(5))?;
            self.add_members()??;
        }
        self.wait_for_members(&Episode::default())?;

        self.world.note("all restart, and m0 has lost its disk");
        self.stop_members();
        self.world.take_disk(0);
        self.world.start(0);
        self.world.run_for(Duration::from_secs(5))?;
        (1..self.members.len()).for_each(|host| self.world.start_with(host, self.command()));
        Ok(())
    }

    fn add_members(&mut self) -> Check<Result<(), String>> {
        let cli = self.cli();
        let members = conf_of(self.members.clone());
        self.world.block_on(async move {
            // The first attempt may use the connection to a process that has exited.
            drop(cli.wait_for_leader(&group(), &conf_of([0]), Duration::from_secs(10)).await);
            let result = cli.change_peers(&group(), &conf_of([0]), members.peers()).await;
            result.map(drop).map_err(|error| error.to_string())
        })
    }
}
