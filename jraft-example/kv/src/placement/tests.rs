//! Tests of the placement and the planner, with simulated machines.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::App;

use jraft_core::members::Endpoint;

use super::planner::plan;
use super::*;

fn machine(number: usize) -> Endpoint {
    format!("machine{number:02}:1").parse().unwrap()
}

fn request(machines: usize, shards: u16) -> BootstrapRequest {
    let peers = (0..machines).map(machine).collect();
    BootstrapRequest { address: machine(0), peers, shards, cluster_id: 1, backup_id: None }
}

impl Placement {
    fn change(&mut self, change: Change) -> Result<(), String> {
        self.apply((self.cluster_id, change))
    }
}

struct Cluster {
    placement: Placement,
    members: BTreeMap<Group, BTreeSet<Endpoint>>,
    down: BTreeSet<Endpoint>,
    /// The number of shard replicas that were assigned to another machine.
    moves: usize,
    rng: fastrand::Rng,
}

impl Cluster {
    fn new(machines: usize, shards: u16, seed: u64) -> Self {
        let mut placement = Placement::default();
        for i in 0..machines {
            let result = placement.change(Change::Bootstrap(machine(i), request(machines, shards)));
            assert_eq!(result.is_ok(), i == machines - 1);
        }
        let rng = fastrand::Rng::with_seed(seed);
        let members = placement.groups().map(|(group, it)| (group, it.replicas.clone())).collect();
        let mut cluster = Self { placement, members, down: BTreeSet::new(), moves: 0, rng };
        assert_eq!(cluster.converge(), 0, "a new cluster is balanced");
        cluster
    }

    fn join(&mut self, number: usize) {
        self.placement.change(Change::Join(machine(number), machine(number))).unwrap();
    }

    fn survey(&self) -> Survey {
        let is_up = |id: &&Endpoint| !self.down.contains(*id);
        let leader = |(group, members): (&Group, &BTreeSet<Endpoint>)| {
            let up: Vec<_> = members.iter().filter(is_up).collect();
            (2 * up.len() > members.len()).then(|| (*group, up[0].clone()))
        };
        Survey {
            up: self.placement.machines.keys().filter(is_up).map(|id| (id.clone(), 0)).collect(),
            leaders: self.members.iter().filter_map(leader).collect(),
            ..Survey::default()
        }
    }

    /// Plans once, and completes some of the moves that can complete.
    fn step(&mut self) {
        let survey = self.survey();
        for (group, replicas) in plan(&self.placement, &survey) {
            let old = &self.placement.assignment(group).unwrap().replicas;
            let [target] = Vec::from_iter(&replicas - old).try_into().unwrap();
            assert!(survey.is_up(&target) && !self.placement.machines[&target].is_draining);
            assert!(survey.leaders.contains_key(&group) && replicas.len() == REPLICAS);
            self.moves += usize::from(group != Group::Placement);
            let version = self.placement.version;
            self.placement.change(Change::Assign(version, vec![(group, replicas)])).unwrap();
        }
        for (group, it) in self.placement.clone().groups() {
            let members = self.members.get_mut(&group).unwrap();
            assert!(members.iter().all(|id| it.hosts().any(|host| host == id)), "a lost replica");
            let can_change = (&it.replicas - members).is_disjoint(&self.down);
            if survey.leaders.contains_key(&group) && can_change && self.rng.bool() {
                members.clone_from(&it.replicas);
                // The report may be lost.
                if !it.is_settled() && self.rng.bool() {
                    self.placement.change(Change::Settle(group, it.epoch)).unwrap();
                }
            }
        }
    }

    /// Runs until the cluster is balanced, and returns the number of moves since the last call.
    fn converge(&mut self) -> usize {
        for _ in 0..500 {
            if self.placement.is_balanced() {
                let Placement { machines, .. } = &self.placement;
                let loads: BTreeSet<_> =
                    machines.keys().map(|id| self.placement.load(id)).collect();
                assert!(loads.last().unwrap() - loads.first().unwrap() <= 1, "{loads:?}");
                for (_, it) in self.placement.groups() {
                    assert_eq!(it.hosts().count(), machines.len().min(REPLICAS));
                    assert!(it.hosts().all(|id| !machines[id].is_draining));
                }
                assert_eq!(plan(&self.placement, &self.survey()), []);
                return std::mem::take(&mut self.moves);
            }
            self.step();
        }
        panic!("the cluster does not converge: {:?}", self.placement.machines);
    }
}

#[test]
fn converges_after_random_joins_drains_and_failures() {
    for seed in 0..40 {
        let shards = [1, 2, 7, 16][seed % 4];
        let mut cluster = Cluster::new(3 + seed % 3, shards, seed as u64);
        for _ in 0..40 {
            let number = cluster.rng.usize(..8);
            match cluster.rng.u8(..5) {
                0 => cluster.join(number),
                1 => drop(cluster.placement.change(Change::Drain([machine(number)].into()))),
                2 => drop(cluster.down.insert(machine(number))),
                3 => drop(cluster.down.pop_first()),
                _ => {}
            }
            cluster.step();
        }
        cluster.down.clear();
        cluster.converge();
    }
}

#[test]
fn join_and_drain_move_few_superfluous_replicas() {
    let mut cluster = Cluster::new(3, 64, 0);
    for number in 3..7 {
        cluster.join(number);
        assert_eq!(cluster.converge(), cluster.placement.load(&machine(number)));
    }
    for id in (0..4).map(machine) {
        let needed = cluster.placement.load(&id);
        cluster.placement.change(Change::Drain([id.clone()].into())).unwrap();
        let moves = cluster.converge();
        assert!((needed..=needed + needed / 4).contains(&moves), "{moves} moves for {needed}");
        assert!(!cluster.placement.machines.contains_key(&id));
    }
}

#[test]
fn failed_machine_is_replaced_only_when_drained() {
    let mut cluster = Cluster::new(3, 8, 0);
    cluster.down.insert(machine(0));
    cluster.join(3);
    assert_eq!(plan(&cluster.placement, &cluster.survey()), []);
    cluster.placement.change(Change::Drain([machine(0)].into())).unwrap();
    assert_eq!(plan(&cluster.placement, &cluster.survey()).len(), 4, "the limit per machine");
    assert_eq!(cluster.converge(), 8);
}

#[test]
fn single_machine_can_neither_grow_nor_be_drained() {
    let mut placement = Cluster::new(1, 8, 0).placement;
    placement.change(Change::Join(machine(1), machine(1))).unwrap_err();
    placement.change(Change::Drain([machine(0)].into())).unwrap_err();
}

#[test]
fn rejects_drain_that_leaves_too_few_machines_or_interrupts_restore() {
    let mut placement = Cluster::new(4, 4, 0).placement;
    placement.restoring = Some(machine(3));
    placement.change(Change::Drain([machine(0)].into())).unwrap();
    let before = placement.clone();
    for (number, expected) in
        [(1, "would leave 2 machines for 3 replicas"), (3, "is restoring"), (9, "is not a machine")]
    {
        let error = placement.change(Change::Drain([machine(number)].into())).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(placement, before);
    }
    placement.change(Change::Drain([machine(0)].into())).expect("a drain can be repeated");
}

#[test]
fn rejects_outdated_and_foreign_changes() {
    let (mut placement, group) = (Cluster::new(5, 1, 0).placement, Group::Shard(0));
    let assign =
        |version, last| Change::Assign(version, vec![(group, [0, 1, last].map(machine).into())]);
    let version = placement.version;
    placement.change(assign(version, 3)).unwrap();
    placement.change(assign(version, 4)).unwrap_err();
    placement.change(assign(version + 1, 4)).unwrap();
    placement.change(Change::Settle(group, 1)).unwrap_err();
    placement.apply((placement.cluster_id + 1, Change::Settle(group, 2))).unwrap_err();
    // Either machine may be a member, so both must keep their replica.
    assert_eq!(placement.shards[0].leaving, [2, 3].map(machine).into());
    placement.change(Change::Settle(group, 2)).unwrap();
    assert!(placement.shards[0].is_settled());
}

#[test]
fn bootstrap_needs_equal_arguments() {
    let mut placement = Placement::default();
    placement.change(Change::Bootstrap(machine(0), request(2, 4))).unwrap_err();
    let error = placement.change(Change::Bootstrap(machine(1), request(2, 8))).unwrap_err();
    assert!(error.contains("started with --shards 4"), "{error}");
    placement.change(Change::Join(machine(2), machine(2))).unwrap_err();
    placement.change(Change::Bootstrap(machine(1), request(2, 4))).unwrap();
    assert_eq!((placement.machines.len(), placement.shards.len()), (2, 4));
}

#[test]
fn slots_and_shard_of_agree_for_any_number_of_shards() {
    let mut placement = Placement::default();
    for shards in 1..=1024 {
        placement.shards.push(Assignment::default());
        let mut next = 0;
        for shard in 0..shards {
            let (first, last) = placement.slots(shard).into_inner();
            assert!(first == next && first <= last);
            assert_eq!([first, last].map(|slot| shard_of(slot as u16, shards)), [shard; 2]);
            next = last + 1;
        }
        assert_eq!(next, SLOTS);
    }
}
