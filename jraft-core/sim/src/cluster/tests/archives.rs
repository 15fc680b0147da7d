//! Restores marks of an archive that was written under faults.

use jraft_archive::{Archive, Archiver, Goal, Source, StorePath, Time};
use jraft_core::env::Env;
use jraft_core::{Configuration, LogIndex};
use object_store::memory::InMemory as Bucket;

use super::super::world::seeds;
use super::*;

/// One write of a client. Each client writes its value to one shard after the other.
struct Write {
    shard: usize,
    value: u64,
    begun_at: Time,
    /// The time, and the entry.
    acknowledged: Option<(Time, LogId)>,
}

#[derive(Default)]
struct Record {
    /// The operator's, whose clock the archiver has too. `None` while no client may write.
    env: Option<Env>,
    writes: Vec<Write>,
}

async fn write_chain(cluster: ClusterClient<Ledger>, value: u64, record: Arc<Mutex<Record>>) {
    for shard in cluster.shards() {
        let Some(env) = record.lock().env.clone() else { return };
        let position = {
            let writes = &mut record.lock().writes;
            let begun_at = Time::now(&env);
            writes.push(Write { shard: shard.number(), value, begun_at, acknowledged: None });
            writes.len() - 1
        };
        let Ok(id) = shard.propose(value).await else { return };
        record.lock().writes[position].acknowledged = Some((Time::now(&env), id));
    }
}

/// Archives the cluster while `script` runs.
fn archive_during(
    world: &mut World<Ledger>,
    script: impl FnOnce(&mut World<Ledger>) -> Check,
) -> Check<Archive> {
    let runtime = world.operator();
    let root = StorePath::new(Arc::new(Bucket::new()), "", "bucket").unwrap();
    let opener = runtime.clone();
    let subject = jraft_archive::Subject::Cluster("ledger".to_owned());
    let open = async move { Archive::open_or_create(&opener, root, &subject).await };
    let archive = world.block_on(open)?.unwrap();
    let seeds: Configuration = seeds(&world.members).parse().unwrap();
    let archiver = Archiver {
        archive: archive.clone(),
        source: Source::new(&runtime, seeds, /* group */ None),
        keep: Duration::from_secs(3600),
        work_dir: "/work".into(),
        log: runtime.env().log,
    };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let run = async move { archiver.run(async { _ = stopped.await }).await.unwrap() };
    runtime.env().spawn_on_loop("archiver", run);

    script(world)?;
    drop(stop);
    Ok(archive)
}

/// Runs a minute of faults, and waits until the cluster has recovered from them.
fn run_faults(world: &mut World<Ledger>) -> Check {
    world.sleep_ms(15_000, 15_000)?;
    world.inject_faults();
    world.sleep_ms(60_000, 60_000)?;
    world.end_faults();
    world.sleep_ms(30_000, 30_000)
}

fn extract(
    world: &mut World<Ledger>,
    archive: &Archive,
    goal: Goal,
    dir: &str,
) -> Check<jraft_archive::Extracted> {
    let (archive, dir) = (archive.clone(), std::path::PathBuf::from(dir));
    let extract = async move {
        archive.extract(archive.catalog().await?, goal, None, &dir, &|_, _| {}).await
    };
    Ok(world.block_on(extract)?.unwrap())
}

fn restore_random_mark(world: &mut World<Ledger>, archive: &Archive, record: &Record) -> Check {
    let periods = catalog(world, archive)?.periods();
    let period = world.rng.choose(&periods);
    let time = Time(period.from.0 + world.rng.below(period.until.0 - period.from.0 + 1));
    let dir = format!("/extracted-{}", world.now().as_millis());
    let extracted = extract(world, archive, Goal::Until(time), &dir)?;
    assert!(extracted.lacks_from <= time);
    world.replace_cluster(&dir)?;

    let mut values = Vec::new();
    for shard in 0..extracted.last.len() {
        let query = |world: &mut World<Ledger>| {
            let shard = world.client().shard(shard);
            world.block_on(async move { shard.query(()).await })
        };
        values.push(world.eventually("progress: query", 60, query)?);
    }
    assert!(values.is_sorted_by(BTreeSet::is_superset), "{extracted:?} is not one instant");
    for write in &record.writes {
        let is_restored = values[write.shard].contains(&write.value);
        assert!(!is_restored || write.begun_at < extracted.lacks_from);
        if let Some((time, _)) = write.acknowledged {
            assert!(is_restored || Some(time) >= extracted.has_until);
        }
    }
    Ok(())
}

/// Checks that no entry is missing, and that one shard can be extracted.
fn check_complete(world: &mut World<Ledger>, archive: &Archive, record: &Record) -> Check {
    assert_eq!(catalog(world, archive)?.base_count(), 1);
    let is_of_last_shard = |write: &&Write| write.shard == 2;
    let entries =
        record.writes.iter().filter(is_of_last_shard).filter_map(|write| write.acknowledged);
    let entries: Vec<_> = entries.collect();
    let (_, id) = entries[entries.len() / 2];
    let shard = extract(world, archive, Goal::Before(2, id.index), "/shard")?;
    assert_eq!(shard.last, [LogIndex(id.index.0 - 1)]);
    Ok(())
}

fn catalog(world: &mut World<Ledger>, archive: &Archive) -> Check<jraft_archive::Catalog> {
    let archive = archive.clone();
    Ok(world.block_on(async move { archive.catalog().await })?.unwrap())
}

fn run_seed(seed: u64, has_short_log: bool) {
    let record = Arc::new(Mutex::new(Record::default()));
    let recorded = Arc::clone(&record);
    let sim = ClusterSim::<Ledger>::new(move |cluster, mut rng| {
        write_chain(cluster, rng.below(u64::MAX), Arc::clone(&recorded))
    });
    sim.run_script(seed, move |world| {
        if !has_short_log {
            world.options.raft.log_retention_bytes = 1 << 20;
        }
        world.create(3, 3)?;
        record.lock().env = Some(world.operator().env());
        let archive = archive_during(world, run_faults)?;
        record.lock().env = None;
        world.sleep_ms(20_000, 20_000)?;
        let record = std::mem::take(&mut *record.lock());
        assert!(record.writes.len() > 100);

        if has_short_log {
            let catalog = catalog(world, &archive)?;
            assert!(catalog.gaps().len() > 1 && catalog.base_count() <= 5, "{catalog:?}");
        } else {
            check_complete(world, &archive, &record)?;
        }
        (0..2).try_for_each(|_| restore_random_mark(world, &archive, &record))
    });
}

#[test]
fn marks_are_one_instant_that_the_record_allows() {
    crate::settings::seeds()
        .unwrap_or(1..2)
        .for_each(|seed| run_seed(seed, /* has_short_log */ false));
}

#[test]
fn bases_can_be_restored_if_the_log_has_a_gap_at_each_mark() {
    crate::settings::seeds()
        .unwrap_or(1..2)
        .for_each(|seed| run_seed(seed, /* has_short_log */ true));
}

/// Makes the machines take their marks up to some 40 ms apart, in each order. The clients write
/// only around each mark, which saves time.
fn delay_marks(world: &mut World<Ledger>, record: &Mutex<Record>) -> Check {
    world.sleep_ms(200, 200)?;
    for prompt in 0..3 {
        for node in 0..3 {
            world.site.executor.slow_down(node, "archive", if node == prompt { 0 } else { 20_000 });
        }
        world.sleep_ms(9200, 9200)?;
        record.lock().env = Some(world.operator().env());
        world.sleep_ms(800, 800)?;
        record.lock().env = None;
    }
    world.sleep_ms(5000, 5000)
}

#[test]
fn marks_are_one_instant_although_leaders_take_them_at_different_times() {
    let record = Arc::new(Mutex::new(Record::default()));
    let recorded = Arc::clone(&record);
    let sim = ClusterSim::<Ledger>::new(move |cluster: ClusterClient<Ledger>, mut rng| {
        let record = Arc::clone(&recorded);
        async move {
            while record.lock().env.is_some() {
                write_chain(cluster.clone(), rng.below(u64::MAX), Arc::clone(&record)).await;
            }
        }
    });
    sim.run_script(/* seed */ 1, move |world| {
        world.options.raft.log_retention_bytes = 1 << 22;
        world.create(3, 3)?;
        let archive = archive_during(world, |world| delay_marks(world, &record))?;

        let [period] = catalog(world, &archive)?.periods()[..] else { panic!("there is a gap") };
        assert!(period.from.distance(period.until).as_secs() >= 20, "{period:?}");
        for time in (period.from.0..period.until.0).step_by(9000).chain([period.until.0]) {
            let last = extract(world, &archive, Goal::Until(Time(time)), &format!("/{time}"))?.last;
            let mut values = vec![BTreeSet::new(); 3];
            for Write { shard, value, acknowledged, .. } in &record.lock().writes {
                if acknowledged.is_some_and(|(_, id)| id.index <= last[*shard]) {
                    values[*shard].insert(*value);
                }
            }
            assert!(values.is_sorted_by(BTreeSet::is_superset), "{last:?} is not one instant");
        }
        Ok(())
    });
}
