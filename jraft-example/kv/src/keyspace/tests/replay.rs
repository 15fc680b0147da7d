//! Commits of scripts, their conflicts, and reservations.

use super::*;

/// Records commands as the evaluation of a script does.
fn evaluate(database: &Database, lines: &[&str]) -> Write {
    let (db, mut digest) = (database.rows().fork(), ReplyDigest::default());
    let mut keyspace = Keyspace::new(&db, 0).unwrap();
    let operations = Vec::from_iter(lines.iter().map(|line| match parse(line) {
        Command::Read(_, read) => Operation::Read(read),
        _ => Operation::Write(write(line)),
    }));
    operations.iter().for_each(|it| digest.add(&keyspace.call(it.clone()).unwrap()));
    Write::Replay(Replay { time: keyspace.now, operations, digest: digest.finish() })
}

#[test]
fn conflict_undoes_script_and_ends_batch() {
    let database = Database::new();
    database.run(["set lock a px 10", "hset old f v"]);
    let replay = evaluate(&database, &["del old", "hset new f v", "incr n", "get lock"]);
    let before = checked_records(&database.rows());
    database.set_time(10);
    assert_eq!(database.execute(vec![replay.clone(), write("set later v")]), []);
    assert_eq!(checked_records(&database.rows()), before);
    database.run(["set lock a"]);
    assert_eq!(database.execute(vec![replay, write("incr n")]), [Reply::Ok, Reply::Integer(2)]);
}

#[test]
fn late_script_sees_its_own_time_and_writes() {
    let database = Database::new();
    database.run(["set lock a px 100"]);
    let replay = evaluate(
        &database,
        &["pttl lock", "pexpire lock 200", "pttl lock", "set k v pxat 1", "get k"],
    );
    database.set_time(50);
    assert_eq!(database.execute(vec![replay]), [Reply::Ok]);
    let replies = read_at(&database.rows(), &[read("pttl lock"), read("get k")], 0).0;
    assert_eq!(replies, [Reply::Integer(200), Reply::Null]);
}

#[test]
fn conflicts_exclude_other_scripts_and_then_all_writes_until_commit_or_timeout() {
    let database = Database::new();
    let (stale, valid) = (evaluate(&database, &["incr n"]), write("incr n"));
    let send = |write: &Write, owner: Option<u64>| {
        let batch = Batch(vec![write.clone()], owner.map(|owner| Reserve { owner, ms: 10 }));
        database.commit(|it| it.write_batch(batch)).is_some_and(|it| it.len() == 1)
    };
    let others = || (send(&valid, Some(2)), send(&valid, None));
    let ends: [&dyn Fn(); 3] =
        [&|| assert!(send(&valid, Some(1))), &|| assert!(!send(&stale, Some(1))), &|| {
            database.set_time(10)
        }];
    database.run(["incr n"]);
    for end in ends {
        assert_eq!((send(&stale, Some(1)), others()), (false, (false, true)));
        assert_eq!((send(&stale, Some(1)), others()), (false, (false, false)));
        end();
        // The sender that has waited is next, unless the reservation has timed out.
        assert_eq!(send(&valid, Some(3)), header(&database.rows()).time == 10);
        assert_eq!(others(), (true, true));
        assert!(send(&valid, Some(3)));
    }
}
