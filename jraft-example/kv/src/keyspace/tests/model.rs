//! Compares a shard with a map, under random commands.

use std::collections::BTreeMap;

use super::*;

const KEYS: usize = 12;

/// The value and the deadline of each key that has not expired.
#[derive(Default)]
struct Model {
    now: u64,
    keys: BTreeMap<String, (String, Option<u64>)>,
}

impl Model {
    /// Executes a random command. Returns it with its reply.
    fn step(&mut self, rng: &mut fastrand::Rng) -> (Write, Reply) {
        let [key, other] = [(); 2].map(|()| format!("{{t}}{}", rng.usize(..KEYS)));
        let (value, ms) = (rng.u8(1..4).to_string(), rng.u64(1..30));
        let (old, deadline) = (self.keys.remove(&key), Some(self.now + ms));
        let (old_value, old_deadline) =
            (old.clone().map(|it| it.0), old.as_ref().and_then(|it| it.1));
        let previous = old_value.as_ref().map_or(Reply::Null, Reply::string);
        let with_deadline = |deadline| old_value.clone().map(|value| (value, deadline));
        let (permanent, expiring) = (Some((value.clone(), None)), Some((value.clone(), deadline)));
        let (exists, is_equal) = (old.is_some(), old_value.as_ref() == Some(&value));
        let set_if = |holds, line| match holds {
            true => (line, Reply::Ok, expiring.clone()),
            false => (line, Reply::Null, old.clone()),
        };
        let (line, reply, new) = match rng.u8(..14) {
            0 => (format!("set {key} {value}"), Reply::Ok, permanent),
            1 | 2 => set_if(true, format!("set {key} {value} px {ms}")),
            3 => set_if(!exists, format!("set {key} {value} nx px {ms}")),
            4 => set_if(is_equal, format!("set {key} {value} ifeq {value} px {ms}")),
            5 => (format!("set {key} {value} keepttl get"), previous, Some((value, old_deadline))),
            6 => {
                let sum = old_value.map_or(0, |value| value.parse().unwrap()) + 1;
                (format!("incr {key}"), Reply::Integer(sum), Some((sum.to_string(), old_deadline)))
            }
            7 => (format!("del {key} {key}"), exists.into(), None),
            8 => (format!("delifeq {key} {value}"), is_equal.into(), old.filter(|_| !is_equal)),
            9 => (format!("getex {key} px {ms}"), previous, with_deadline(deadline)),
            10 => (format!("pexpire {key} 0"), exists.into(), None),
            11 => (format!("persist {key}"), old_deadline.is_some().into(), with_deadline(None)),
            12 if rng.u8(..8) == 0 => {
                self.keys.clear();
                return (Write::Flush, Reply::Ok);
            }
            _ => {
                self.keys.extend(old.map(|item| (other.clone(), item)));
                let reply = if exists { Reply::Ok } else { Reply::error("no such key") };
                (format!("rename {key} {other}"), reply, None)
            }
        };
        self.keys.extend(new.map(|item| (key, item)));
        (write(&line), reply)
    }

    fn assert_matches(&self, view: &rows::View, scan_count: u64) {
        for key in (0..KEYS).map(|i| format!("{{t}}{i}")) {
            let expected = self.keys.get(&key).map_or((Reply::Null, -2), |(value, deadline)| {
                (Reply::string(value), deadline.map_or(-1, |it| (it - self.now).cast_signed()))
            });
            let batch = [read(&format!("get {key}")), read(&format!("pttl {key}"))];
            let replies = read_at(view, &batch, self.now);
            assert_eq!(replies, (vec![expected.0, Reply::Integer(expected.1)], false), "{key}");
        }
        assert_eq!(scan(view, scan_count, None).0, Vec::from_iter(self.keys.keys().cloned()));
    }
}

#[test]
fn shard_matches_model() {
    let (database, mut model, mut rng) =
        (Database::new(), Model::default(), fastrand::Rng::with_seed(1));
    for _ in 0..600 {
        model.now += rng.u64(1..8);
        model.keys.retain(|_, (_, deadline)| deadline.is_none_or(|it| it > model.now));
        // An expired key stays stored for a while if many others expire with it.
        let deletes_expired = rng.bool();
        match deletes_expired {
            true => database.commit(|it| it.advance_time(model.now)),
            false => database.set_time(model.now),
        }
        let (batch, replies): (Vec<_>, Vec<_>) =
            (0..rng.usize(..8)).map(|_| model.step(&mut rng)).unzip();
        assert_eq!(database.execute(batch.clone()), replies, "{batch:?}");
        let rows = database.rows();
        let records = checked_records(&rows);
        assert!(!deletes_expired || records.len() == model.keys.len());
        let next_deadline = header(&rows).next_deadline.unwrap_or(u64::MAX);
        assert!(records.iter().filter_map(|it| it.2).all(|it| next_deadline <= it.deadline));
        model.assert_matches(&rows, rng.u64(1..=KEYS as u64 + 1));
    }
}

#[test]
fn scan_returns_keys_with_equal_hashes_in_one_page() {
    let database = Database::new();
    let db = database.rows().fork();
    for (hash, key) in [(0, ""), (0, "a"), (1, "b"), (1, "c"), ((1 << HASH_BITS) - 1, "d")] {
        db.put(row_key(ITEMS, hash, key.as_bytes()), [0; 10]);
    }
    assert_eq!(scan(&db, 1, None), (["", "a", "b", "c", "d"].map(Bytes::from).into(), 3));
}
