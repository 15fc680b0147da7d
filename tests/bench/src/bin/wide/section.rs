//! Measures one kind of state through each interface.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::try_join_all;
use jraft_cluster::{BoxError, Cluster};

use crate::Args;
use crate::calls::{Call, Inputs};
use crate::cases::{CASES, Case, Load, empty_load};
use crate::deployment::{Group, SHARDS, Site};
use crate::interfaces::{Admin, Interface};
use crate::measure::{micros, time_load, time_plain};
use crate::states::{InMap, Plain, State};
use crate::table::Row;

const GET_SQL: &str = "SELECT * FROM records WHERE id = 1";
const PUT_SQL: &str = "UPDATE records SET score = score + 1 WHERE id = 1";
/// The name of each row of `jraft-admin`, whether it needs SQLite, and its arguments.
const ADMIN_CASES: [(&str, bool, &[&str]); 3] = [
    ("status", false, &["status"]),
    ("get-one", true, &["sql", GET_SQL]),
    ("put-one", true, &["sql", "--write", PUT_SQL]),
];

pub(crate) struct Section<'a> {
    args: &'a Args,
    state: &'a str,
    has_secret: bool,
    /// The cost of an empty call to the leader of an `App`, by its kind and the number of callers.
    empty_costs: BTreeMap<(bool, usize), f64>,
}

impl<'a> Section<'a> {
    pub(crate) const fn new(args: &'a Args, state: &'a str, has_secret: bool) -> Self {
        Self { args, state, has_secret, empty_costs: BTreeMap::new() }
    }

    /// Prints the selected rows.
    pub(crate) async fn run<S: State>(mut self) -> Result<(), BoxError> {
        let group_interfaces = ["leader", "follower", "client"];
        let cases = group_interfaces.map(|interface| self.cases(interface));
        let sharded_cases = self.cases("sharded");
        self.time_empty_calls(cases.iter().flatten().chain(&sharded_cases)).await?;

        if cases.iter().any(|cases| !cases.is_empty()) || !self.admin_cases().is_empty() {
            let mut inputs = self.args.inputs(self.args.records);
            let group = Group::<S>::start(self.has_secret, &mut inputs).await?;
            let mut plain = fill_plain::<S>(&group.site, &mut inputs)?;
            let interfaces = [group.member(true)?, group.member(false)?, group.site.client()?];
            for (interface, cases) in interfaces.iter().zip(cases) {
                self.time_cases::<S>(interface, cases, &mut *plain, &mut inputs).await?;
            }
            self.time_admin(&group.site.admin()?).await?;
            group.stop().await?;
        }

        if !sharded_cases.is_empty() {
            let mut inputs = self.args.inputs(self.args.records / SHARDS as u64);
            let site = Site::new(self.has_secret)?;
            let (machines, client) = site.start_cluster::<S>(&mut inputs).await?;
            let mut plain = fill_plain::<S>(&site, &mut inputs)?;
            self.time_cases::<S>(&client, sharded_cases, &mut *plain, &mut inputs).await?;
            try_join_all(machines.into_iter().map(Cluster::shutdown)).await?;
        }
        Ok(())
    }

    fn label(&self, case: &str, callers: usize, interface: &str) -> String {
        let secret = if self.has_secret { " secret" } else { "" };
        format!("{} {case} x{callers} {interface}{secret}", self.state)
    }

    /// Returns the selected cases that `interface` supports, with their labels.
    fn cases(&self, interface: &str) -> Vec<(String, Case)> {
        let is_member = ["leader", "follower"].contains(&interface);
        let is_supported =
            |case: &Case| is_member || !matches!(self.sample(case.load), Call::ReadLocal(_));
        let labelled = |case: Case| (self.label(case.name, case.load.callers, interface), case);
        let cases = CASES.into_iter().filter(is_supported).map(labelled);
        cases.filter(|(label, _)| self.args.selects(label)).collect()
    }

    fn admin_cases(&self) -> Vec<(String, &'static [&'static str])> {
        let supported =
            ADMIN_CASES.iter().filter(|(_, is_sql, _)| !is_sql || self.state == "sqlite");
        let cases =
            supported.map(|(name, _, arguments)| (self.label(name, 1, "admin"), *arguments));
        cases.filter(|(label, _)| self.args.selects(label)).collect()
    }

    fn sample(&self, load: Load) -> Call {
        (load.call)(&mut self.args.inputs(self.args.records))
    }

    async fn time_empty_calls(
        &mut self,
        cases: impl Iterator<Item = &(String, Case)>,
    ) -> Result<(), BoxError> {
        let kind = |load: Load| ((self.sample(load).is_write(), load.callers), load);
        let alone = cases.filter(|(_, case)| case.beside.is_none());
        let loads: BTreeMap<_, _> = alone.map(|(_, case)| kind(case.load)).collect();
        if loads.is_empty() {
            return Ok(());
        }
        let mut inputs = self.args.inputs(0);
        let group = Group::<InMap>::start(/* has_secret */ false, &mut inputs).await?;
        let leader = group.member(true)?;
        for ((is_write, callers), load) in loads {
            let load = empty_load(load, is_write);
            let timing = time_load(&leader, load, None, &mut inputs, self.args.seconds).await?;
            self.empty_costs.insert((is_write, callers), timing.cost_us(callers));
        }
        group.stop().await
    }

    async fn time_cases<S: State>(
        &self,
        interface: &Arc<dyn Interface>,
        cases: Vec<(String, Case)>,
        plain: &mut dyn Plain,
        inputs: &mut Inputs,
    ) -> Result<(), BoxError> {
        let duration = self.args.seconds;
        for (label, Case { load, beside, .. }) in cases {
            let timing = time_load(interface, load, beside, inputs, duration).await;
            let timing = timing.map_err(|error| format!("{label}: {error}"))?;
            let mut row = Row { label, calls_per_s: Some(timing.calls_per_s), ..Row::default() };
            row.overloaded = timing.overloaded;
            if beside.is_some() {
                let alone = time_load(interface, load, None, inputs, duration).await?;
                row.set_rates(timing.calls_per_s, "alone", alone.calls_per_s);
            } else {
                let plain = time_plain(plain, load, inputs, duration / 4)?;
                let is_write = self.sample(load).is_write();
                let executions = if is_write { S::EXECUTIONS } else { 1 };
                let work_us = plain.input_us + f64::from(executions) * plain.execution_us;
                let empty_us = self.empty_costs[&(is_write, load.callers)];
                row.plain_us = Some(plain.execution_us);
                row.set_costs(timing.cost_us(load.callers), "no Raft", work_us + empty_us);
            }
            row.print_json()?;
        }
        Ok(())
    }

    async fn time_admin(&self, admin: &Admin) -> Result<(), BoxError> {
        let latency_us = async |arguments: &[&str]| {
            let (started_at, mut runs) = (Instant::now(), 0.0);
            while started_at.elapsed() < self.args.seconds {
                admin.run(arguments).await?;
                runs += 1.0;
            }
            Ok::<_, BoxError>(micros(started_at.elapsed()) / runs)
        };
        for (label, arguments) in self.admin_cases() {
            let cost_us = latency_us(arguments).await?;
            let mut row = Row { label, calls_per_s: Some(1e6 / cost_us), ..Row::default() };
            row.set_costs(cost_us, "--version", latency_us(&["--version"]).await?);
            row.print_json()?;
        }
        Ok(())
    }
}

fn fill_plain<S: State>(site: &Site, inputs: &mut Inputs) -> Result<Box<dyn Plain>, BoxError> {
    let mut plain = S::plain(site.dir.path())?;
    plain.execute(inputs.fork().fill().collect())?;
    Ok(plain)
}
