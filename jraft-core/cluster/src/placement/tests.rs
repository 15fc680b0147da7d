//! The placement and the planner, with groups that do at once what they are told.

use std::collections::BTreeSet;
use std::sync::Arc;

use jraft_core::members::Endpoint;
use jraft_core::{App, Status};

use super::*;

fn address(number: usize) -> Endpoint {
    Endpoint::new(format!("m{number:02}"), 1)
}

struct Model {
    app: PlacementApp,
    availability: Availability,
}

impl Model {
    /// Grows a cluster from one machine. Each letter is the zone of a machine, and `-` is none.
    fn new(zones: &str, shards: usize, replicas: usize) -> Self {
        let first = Assignment { replicas: [address(0)].into(), ..Assignment::default() };
        let placement = Placement {
            name: "test".into(),
            settings: Settings { replicas, replace_after: None },
            machines: [(address(0), Machine::default())].into(),
            shards: vec![first.clone(); shards],
            placement_group: first,
            ..Placement::default()
        };
        let mut model = Self {
            app: PlacementApp(Some(placement.into())),
            availability: Availability::default(),
        };
        zones.chars().enumerate().for_each(|(number, zone)| model.join(number, zone));
        model.converge();
        model
    }

    fn placement(&self) -> Arc<Placement> {
        self.app.0.clone().unwrap()
    }

    fn join(&mut self, number: usize, zone: char) {
        let machine = Machine { zone: (zone != '-').then(|| zone.into()), ..Machine::default() };
        self.app.apply(Change::Register(address(number), machine)).unwrap();
    }

    fn drain(&mut self, number: usize) -> Result<Version, Status> {
        self.app.apply(Change::Drain([address(number)].into()))
    }

    /// Makes a machine down, for so long that moves to it are redirected.
    fn fail(&mut self, number: usize) {
        self.availability.down.insert(address(number));
        let groups = self.placement().all_groups().into_iter();
        self.availability.stuck.extend(groups.map(|group| (address(number), group)));
    }

    fn plan(&mut self) -> bool {
        let change = Planner::new(&self.placement(), &self.availability).next_change();
        change.map(|change| self.app.apply(change).unwrap()).is_some()
    }

    /// Plans and settles until nothing changes. Returns the number of replicas that have moved.
    fn converge(&mut self) -> usize {
        let mut moves = 0;
        while self.plan() {
            let placement = self.placement();
            assert!(
                moves < 10_000
                    && placement.machines.values().filter(|it| it.is_draining).count() <= 1
            );
            let moving = placement.groups().filter(|(_, assignment)| !assignment.is_settled());
            for (group, assignment) in moving {
                assert!(assignment.joining.is_disjoint(&self.availability.down));
                moves += assignment.joining.len();
                self.app.apply(Change::Settle(group, assignment.epoch)).unwrap();
            }
        }
        moves
    }

    /// Reports the room of each machine. Each shard has 10 bytes.
    fn measure(&mut self, rooms: &[u64]) {
        let placement = self.placement();
        let measure = |(number, room): (usize, &u64)| {
            let shards = placement.shards.iter().enumerate();
            let stored = shards.filter(|(_, shard)| shard.relies_on(&address(number)));
            let replica_bytes = stored.map(|(shard, _)| (shard, 10)).collect();
            let space = MachineSpace { room_bytes: *room, replica_bytes, ..Default::default() };
            (address(number), Some(Arc::new(space)))
        };
        self.availability.space = Space::new(rooms.iter().enumerate().map(measure));
    }

    fn loads(&self) -> Vec<usize> {
        let placement = self.placement();
        let load = |machine| placement.shards.iter().filter(|it| it.relies_on(machine)).count();
        placement.machines.keys().map(load).collect()
    }
}

#[test]
fn new_machine_gets_its_share_with_fewest_moves() {
    let mut model = Model::new("---", 20, 3);
    for (number, share) in [(3, 15), (4, 12), (5, 10)] {
        model.join(number, '-');
        assert_eq!((model.converge(), model.loads()), (share, vec![share; number + 1]));
    }
}

#[test]
fn zone_holds_quorum_only_if_there_are_too_few() {
    for (zones, replicas, exposed) in
        [("aaabbc", 3, 0), ("aaabbbc", 5, 0), ("aaa--", 3, 0), ("aabb", 3, 13)]
    {
        let placement = Model::new(zones, 12, replicas).placement();
        assert!(
            placement.is_balanced(&Space::default())
                && placement.groups().all(|(_, it)| it.replicas.len() == replicas)
        );
        assert_eq!(
            placement.groups_where(|it| placement.zone_with_quorum(&it.replicas).is_some()).len(),
            exposed
        );
    }
    assert_eq!(Model::new("aaabbc", 12, 3).loads(), [4, 4, 4, 6, 6, 12]);
}

#[test]
fn replicas_are_rebuilt_for_one_machine_at_a_time_and_only_with_quorums() {
    let mut model = Model::new("------", 8, 3);
    model.fail(0);
    model.fail(1);
    assert!(!model.plan(), "no replica is overdue");
    model.availability.overdue = model.availability.stuck.clone();
    model.availability.leaderless = model.placement().all_groups().into_iter().collect();
    assert!(!model.plan());

    model.availability.leaderless.clear();
    while model.plan() {}
    let placement = model.placement();
    let leaving: BTreeSet<_> =
        placement.groups().flat_map(|(_, assignment)| &assignment.leaving).collect();
    assert_eq!(leaving, [&address(0)].into());
    for (group, assignment) in placement.groups() {
        model.app.apply(Change::Settle(group, assignment.epoch)).unwrap();
    }
    model.converge();
    assert_eq!(model.loads(), [0, 0, 6, 6, 6, 6]);

    model.availability = Availability { unstable: [address(0)].into(), ..Availability::default() };
    model.converge();
    assert_eq!(model.loads()[..2], [0, 4]);
    model.availability.unstable.clear();
    model.converge();
    assert_eq!(model.loads(), [4; 6]);
}

#[test]
fn move_to_dead_or_full_machine_is_undone() {
    for is_dead in [true, false] {
        let mut model = Model::new("---", 8, 3);
        model.join(3, '-');
        assert!(model.plan());
        if is_dead {
            model.fail(3);
        } else {
            model.availability.bad_disk.insert(address(3));
        }
        model.converge();
        assert_eq!(model.loads(), [8, 8, 8, 0]);
    }
}

#[test]
fn replicas_move_only_to_where_they_fit() {
    let mut model = Model::new("---", 8, 3);
    model.join(3, '-');
    model.measure(&[0, 0, 0]);
    assert!(!model.plan(), "the new machine has not been measured");
    // The moves that have started count, although no report has them yet.
    model.measure(&[0, 0, 0, 35]);
    model.converge();
    assert_eq!(model.loads()[3], 3);

    model.measure(&[0, 0, 0, 1000]);
    model.converge();
    assert_eq!(model.loads(), [6; 4]);
}

#[test]
fn shortfall_names_replicas_that_a_drain_could_not_place() {
    let mut model = Model::new("----", 8, 3);
    let shortfall =
        |model: &Model| model.placement().shortfall(&model.availability.space, &[address(0)]);
    model.measure(&[0, 20, 20, 20]);
    assert!(shortfall(&model).is_none());

    model.measure(&[0, 20, 20, 15]);
    let text = shortfall(&model).unwrap().to_string();
    assert_eq!(text, "10 B to place, but after the other moves m03:1 has room for 5 B");
    model.drain(0).unwrap();
    model.converge();
    assert_eq!(model.loads(), [1, 8, 8, 7]);

    model.app.apply(Change::CancelDrain([address(0)].into())).unwrap();
    model.measure(&[1000; 4]);
    model.converge();
    assert_eq!(model.loads(), [6; 4]);
}

#[test]
fn rejected_change_has_no_effect() {
    let mut model = Model::new("---", 1, 3);
    let before = model.placement();
    assert!(model.drain(0).unwrap_err().message().contains("would leave 2 machines"));
    assert!(model.drain(7).unwrap_err().message().contains("not a machine"));
    for change in [
        Change::Settle(Group::Shard(0), 0),
        Change::Assign(vec![(Group::Shard(1), BTreeSet::new())]),
        Change::Assign(vec![(Group::Shard(0), [address(7)].into())]),
        Change::Fill(Group::Shard(0), Assignment::default()),
        Change::Register(address(0), Machine { id: 9, ..Machine::default() }),
        Change::OnlyAt(Version::default(), Change::ReplaceAfter(None).into()),
    ] {
        model.app.apply(change).unwrap_err();
    }
    assert_eq!(model.placement(), before);
}

#[test]
fn app_versions_never_decrease() {
    let mut model = Model::new("---", 1, 3);
    for (change, active, allowed) in [
        (Change::AllowAppVersion(3), 0, 3),
        (Change::ActivateAppVersion(2), 2, 3),
        (Change::AllowAppVersion(1), 2, 3),
        (Change::ActivateAppVersion(1), 2, 3),
        (Change::ActivateAppVersion(4), 4, 4),
    ] {
        model.app.apply(change).unwrap();
        assert_eq!(model.placement().app_versions, AppVersions { active, allowed });
    }
}

#[test]
fn slots_of_shards_cover_all_slots() {
    for shards in [1, 3, 1000] {
        let placement =
            Placement { shards: vec![Assignment::default(); shards], ..Placement::default() };
        let owners =
            (0..shards).flat_map(|shard| placement.slots(shard).map(move |slot| (slot, shard)));
        assert!(owners.eq((0..SLOTS).map(|slot| (slot, placement.shard_of(slot)))));
    }
}

#[test]
fn each_shard_has_one_parent() {
    let with_shards =
        |count| Placement { shards: vec![Assignment::default(); count], ..Placement::default() };
    for parent_count in [1, 3, 7, 100, 341] {
        let old = with_shards(parent_count);
        for count in (parent_count..=MAX_SHARDS).step_by(parent_count) {
            let new = with_shards(count);
            for shard in 0..count {
                let (first, last) = new.slots(shard).into_inner();
                let parent = new.parent_of(shard, parent_count);
                assert_eq!([old.shard_of(first), old.shard_of(last)], [parent; 2]);
            }
        }
    }
}

#[test]
fn drained_machine_is_serialized_as_pair() {
    let machine = DrainedMachine { address: address(1), id: 7 };
    let json = serde_json::to_string(&machine).unwrap();
    assert_eq!(json, r#"["m01:1",7]"#);
    assert_eq!(serde_json::from_str::<DrainedMachine>(&json).unwrap(), machine);
    assert_eq!(
        rmp_serde::to_vec_named(&machine).unwrap(),
        rmp_serde::to_vec_named(&(address(1), 7_u64)).unwrap()
    );
}
