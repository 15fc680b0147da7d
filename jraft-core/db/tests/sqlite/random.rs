//! SQL's random numbers are unpredictable, and the same in a replay.

use super::{Member, command};

/// The first blocks of ChaCha20 with a key of zeros, and with the nonces 0 and 1, are those of
/// draft-agl-tls-chacha20poly1305, section 7.
#[test]
fn numbers_are_key_stream_of_chacha20() {
    let leader = Member::with_schema("CREATE TABLE t(a)");
    let follower = leader.copy();
    let mut call = command();
    call.seed = 0;
    let writes = leader.commit(&call, |db| {
        db.execute_batch("INSERT INTO t VALUES(printf('%016x', random()))")?;
        let read: String = db.query_row("SELECT hex(randomblob(8))", [], |row| row.get(0))?;
        assert_eq!(read, "FB7815C6D6DF3FEF");
        Ok(db.execute_batch("INSERT INTO t VALUES(hex(randomblob(8)))")?)
    });
    follower.replay(&[writes.unwrap()]);
    for member in [leader, follower] {
        let numbers = member.text("SELECT group_concat(a) FROM t");
        assert_eq!(numbers, "903df1a0ade0b876,28BD8653E56A5D40");
    }
}

#[test]
fn every_bit_of_seed_matters() {
    let member = Member::with_schema("CREATE TABLE t(token UNIQUE DEFAULT (randomblob(16)))");
    for bit in 0..u128::BITS {
        let mut call = command();
        call.seed = 1 << bit;
        member.commit(&call, |db| Ok(db.execute_batch("INSERT INTO t DEFAULT VALUES")?)).unwrap();
    }
}
