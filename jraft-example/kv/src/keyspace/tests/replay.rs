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
fn senders_reserve_the_shard_in_the_order_in_which_they_waited() {
    let database = Database::new();
    let (stale, valid) = (evaluate(&database, &["incr n"]), write("incr n"));
    let send = |write: &Write, sender| match database
        .commit(|it| it.write_batch(Batch(vec![write.clone()], sender)))
        .as_deref()
    {
        None => "waits",
        Some([]) => "reserves",
        Some(_) => "commits",
    };
    database.run(["incr n"]);
    assert_eq!([send(&stale, 1), send(&valid, 2), send(&stale, 3)], ["reserves", "waits", "waits"]);
    // A second conflict ends the reservation. No script can overtake the plain write.
    assert_eq!([send(&stale, 1), send(&stale, 3), send(&valid, 2)], ["waits", "waits", "commits"]);
    assert_eq!(
        [send(&valid, 4), send(&stale, 1), send(&stale, 3)],
        ["commits", "waits", "reserves"]
    );
    // Sender 3 has failed.
    database.set_time(super::super::reservation::TIMEOUT_MS);
    assert_eq!([send(&stale, 2), send(&stale, 1)], ["waits", "reserves"]);
    database.commit(|it| it.write_batch(Batch(Vec::new(), 1)));
    assert_eq!(
        [send(&stale, 2), send(&valid, 2), send(&valid, 1)],
        ["reserves", "commits", "commits"]
    );
}
