//! The writes and the replies of a batch share one log entry, whose size is limited.

use jraft_core::store::TestApp;

use super::*;
use crate::limits::{MAX_KEY_BYTES, MAX_MESSAGE_BYTES, MAX_WRITTEN_BYTES};
use crate::shard::Shard;

fn apply(shard: &mut TestApp<Shard>, writes: Vec<Write>) -> Vec<Reply> {
    shard.apply(Batch(writes, 0)).unwrap().unwrap()
}

/// Returns the commands that write `count` values of almost the maximum size.
fn large_writes(count: usize) -> Vec<Operation> {
    let line = |number| format!("setrange k{number} {} v", MAX_VALUE_BYTES - 1000);
    (0..count).map(|number| Operation::Write(write(&line(number)))).collect()
}

#[test]
fn transaction_that_writes_too_much_fails_alone() {
    let mut shard = jraft_db::test_app(Shard);
    for count in [MAX_WRITTEN_BYTES / MAX_VALUE_BYTES + 1, 9] {
        let transaction = Write::Transaction(Vec::new(), large_writes(count));
        let replies = apply(&mut shard, vec![write("set small v"), transaction]);
        assert_eq!(replies, [Reply::Ok, Reply::too_large("the written data", MAX_WRITTEN_BYTES)]);
        assert_eq!(shard.read(checked_records).len(), 1);
    }
}

#[test]
fn largest_writes_fit_into_one_log_entry() {
    let mut shard = jraft_db::test_app(Shard);
    let mut operations = large_writes(MAX_WRITTEN_BYTES / MAX_VALUE_BYTES);
    operations.push(Operation::Constant(Reply::Bulk(vec![0; MAX_MESSAGE_BYTES].into())));
    let replies = apply(&mut shard, vec![Write::Transaction(Vec::new(), operations)]);
    assert!(matches!(replies[..], [Reply::Array(_)]));

    // Deleting a key that expires writes its name twice.
    let count = MAX_MESSAGE_BYTES / MAX_KEY_BYTES;
    let padding = "k".repeat(MAX_KEY_BYTES - 3);
    let keys: Vec<String> = (0..count).map(|number| format!("{number:03}{padding}")).collect();
    for key in &keys {
        apply(&mut shard, vec![write(&format!("set {key} v ex 100"))]);
    }
    let delete = Write::Delete(keys.into_iter().map(Bytes::from).collect());
    let replies = apply(&mut shard, vec![write("setrange first 2000000 v"), delete]);
    assert_eq!(replies, [Reply::Integer(2_000_001), Reply::count(count)]);
}

/// A command that frees space must be accepted when the disk has little room for its entry.
#[test]
fn deletion_takes_little_of_the_log_however_large_the_value() {
    let fields: String = (0..1000).map(|number| format!(" f{number} v")).collect();
    for deletion in [write("del string"), write("del hash"), write("hdel hash f1"), Write::Flush] {
        let database = Database::new();
        database.run(["setrange string 100000 v".to_owned(), format!("hset hash{fields}")]);
        let db = database.0.begin().unwrap();
        let mut call = Call::new(CallKind::Command);
        call.max_bytes = 512;
        let recording = database.0.record(&db, &call, &mut || {
            let batch = Batch(vec![deletion.clone()], 0);
            Keyspace::update(&db, |keyspace| keyspace.write_batch(batch))?;
            Ok(())
        });
        assert!(matches!(recording, Ok(Recording::Writes(_))), "{deletion:?}: {recording:?}");
    }
}
