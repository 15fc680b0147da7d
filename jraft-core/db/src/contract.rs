//! Tests that an implementation of [`Store`] keeps its contract.
//!
//! Implement [`Fixture`], and call [`check`] from a test. A crash is imitated by copying the files
//! of an open store, so neither a missing fsync nor a crash within a call is tested. Nor are the
//! rules for full disks.

use std::ops::Range;
use std::path::Path;
use std::{fs, io, thread};

use jraft_core::GroupId;
use jraft_core::store::{Location, MetadataChange, Store};

/// Gives the tests a table from integers to strings in a store. The functions may panic.
pub trait Fixture: 'static {
    /// The store under test.
    type Store: Store;

    /// Creates the table if necessary, and inserts or replaces a row.
    fn put(transaction: &<Self::Store as Store>::Transaction, key: u32, value: &str);

    /// Returns the value of `key`, or `None` if the row or the table does not exist.
    fn get(view: &<Self::Store as Store>::View, key: u32) -> Option<String>;
}

/// Runs all tests in the empty directory `dir`.
///
/// # Panics
/// Panics with the rule that the store has violated, or with its error.
pub fn check<F: Fixture>(dir: &Path) {
    type Test<F> = fn(Subject<F>, &Path) -> io::Result<()>;
    let tests: [(&str, Test<F>); 8] = [
        ("transactions", transactions),
        ("metadata", metadata),
        ("views", views),
        ("durability", durability),
        ("exports", exports),
        ("streams", streams),
        ("groups", groups),
        ("concurrency", concurrency),
    ];
    for (name, test) in tests {
        let dir = dir.join(name);
        let subject = Subject::<F>::open(Location::new(&dir, group("g")));
        if let Err(error) = subject.and_then(|subject| test(subject, &dir)) {
            panic!("the store failed in the test of {name}: {error}");
        }
    }
}

struct Subject<F: Fixture> {
    store: F::Store,
    location: Location,
}

impl<F: Fixture> Subject<F> {
    fn open(location: Location) -> io::Result<Self> {
        Ok(Self { store: F::Store::open(&location)?, location })
    }

    fn other_group(&self, name: &str) -> io::Result<Self> {
        Self::open(self.location.for_group(group(name)))
    }

    /// Commits `value` as the rows `keys`, and as the metadata with key 0.
    fn write(&self, keys: Range<u32>, value: &str) -> io::Result<()> {
        let transaction = self.store.begin()?;
        for key in keys {
            F::put(&transaction, key, value);
        }
        let metadata = MetadataChange { delete: 0..0, put: vec![(0, value.into())] };
        self.store.commit(transaction, &metadata)
    }

    /// Returns row 0 and the first metadata, or empty strings if they are missing.
    fn read(&self) -> io::Result<[String; 2]> {
        let (_, metadata) = self.store.metadata(0)?.unwrap_or_default();
        let row = F::get(&self.store.view()?, 0).unwrap_or_default();
        Ok([row, String::from_utf8_lossy(&metadata).into_owned()])
    }

    fn export(&self) -> io::Result<Vec<u8>> {
        export::<F::Store>(&self.store.view()?)
    }
}

fn transactions<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    assert_eq!(subject.read()?, ["", ""], "a new store must be empty");
    subject.write(0..1, "a")?;
    assert_eq!(subject.read()?, ["a", "a"], "a commit must be visible");
    F::put(&subject.store.begin()?, 0, "b");
    subject.write(1..2, "a")?;
    assert_eq!(subject.read()?, ["a", "a"], "a dropped transaction must be rolled back");
    subject.store.clear()?;
    assert_eq!(subject.read()?, ["", ""], "`clear` must delete the data and the metadata");
    Ok(())
}

fn metadata<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    let store = &subject.store;
    let entry = |key: u64| (key, key.to_string().into_bytes());
    let put = [0, 1, 2, 255, 256, 1 << 62].map(entry).into();
    store.commit(store.begin()?, &MetadataChange { delete: 1..1, put })?;
    store.commit(store.begin()?, &MetadataChange { delete: 1..256, put: vec![entry(2)] })?;

    for (min_key, key) in [(0, 0), (1, 2), (3, 256), (257, 1 << 62)] {
        let rule = "`metadata` must return the next key, and a commit must delete before it puts";
        assert_eq!(
            store.metadata(min_key)?,
            Some(entry(key)),
            "{rule}: from {min_key}, after deleting 1..256"
        );
    }
    assert_eq!(store.metadata((1 << 62) + 1)?, None, "there must be no further metadata");
    Ok(())
}

fn views<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    subject.write(0..1000, "a")?;
    let expected = subject.export()?;
    let view = subject.store.view()?;
    subject.write(0..2000, "b")?;
    subject.store.sync()?;
    subject.store.clear()?;
    subject.write(0..10, "c")?;
    subject.store.maintain()?;
    subject.store.sync()?;
    assert!(export::<F::Store>(&view)? == expected, "later changes must not affect a view");

    // Views of both the cleared and the current data outlive the store.
    let views = [view, subject.store.view()?];
    drop(subject.store);
    let subject = Subject::<F>::open(subject.location)?;
    subject.write(0..10, "d")?;
    subject.store.sync()?;
    drop(views);
    drop(subject.store);
    let reopened = Subject::<F>::open(subject.location)?;
    assert_eq!(reopened.read()?, ["d", "d"], "an old view must not affect a reopened store");
    Ok(())
}

fn durability<F: Fixture>(subject: Subject<F>, dir: &Path) -> io::Result<()> {
    subject.write(0..100, "synced")?;
    subject.store.sync()?;
    subject.write(0..100, "unsynced")?;
    copy_dir(dir, &dir.with_extension("crashed"))?;
    let crashed = Subject::<F>::open(Location::new(dir.with_extension("crashed"), group("g")))?;
    let [row, metadata] = crashed.read()?;
    assert!(!row.is_empty(), "a commit before `sync` must survive a crash");
    assert_eq!(row, metadata, "the data and the metadata must be committed atomically");
    Ok(())
}

fn exports<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    let other = subject.other_group("h")?;
    let value = "long value".repeat(100);
    other.store.import(&mut &subject.export()?[..])?;
    subject.write(0..3000, &value)?;
    other.write(0..1000, &value)?;
    other.store.sync()?;
    other.write(1000..3000, &value)?;
    other.write(0..0, "other metadata")?;
    let exported = subject.export()?;
    assert!(other.export()? == exported, "an export must not depend on transactions or metadata");

    other.store.clear()?;
    other.store.import(&mut &exported[..])?;
    assert_eq!(other.read()?, [&value, ""], "an import must restore the data, and no metadata");
    assert_eq!(F::get(&other.store.view()?, 2999), Some(value), "an import must be complete");

    subject.write(2999..3001, "later")?;
    other.write(2999..3001, "later")?;
    assert!(
        other.export()? == subject.export()?,
        "an imported store must continue like the original"
    );
    Ok(())
}

fn streams<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    let large = "x".repeat(2 << 20);
    subject.write(0..1, "")?;
    subject.write(1..2, &large)?;
    assert!(subject.read()? == ["", &large], "large metadata must be stored");

    let mut exported = subject.export()?;
    let mut short_output = vec![0; exported.len() - 1];
    let result = F::Store::export(&subject.store.view()?, &mut short_output.as_mut_slice());
    assert!(result.is_err(), "an export must fail if its output is incomplete");

    subject.store.clear()?;
    let (first, second) = exported.split_at(exported.len() / 2);
    subject.store.import(&mut io::Read::chain(first, second))?;
    let view = subject.store.view()?;
    let is_equal = [0, 1].map(|key| F::get(&view, key)) == [String::new(), large].map(Some);
    assert!(is_equal, "an import must restore empty and large values, also from short reads");

    subject.store.clear()?;
    exported[0] ^= 1;
    let result = subject.store.import(&mut &exported[..]);
    assert!(result.is_err(), "an export must start with its format");
    Ok(())
}

fn groups<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    // The name of one group is a prefix of the other's.
    let other = subject.other_group("g1")?;
    other.write(0..1, "other")?;
    assert_eq!(subject.read()?, ["", ""], "groups must not share data");
    subject.store.clear()?;
    subject.write(0..1, "a")?;
    subject.store.sync()?;
    drop(subject.store);
    subject.location.destroy()?;
    assert_eq!(other.other_group("g")?.read()?, ["", ""], "a destroyed group must start empty");
    assert_eq!(other.read()?, ["other", "other"], "other groups must keep their data");
    Ok(())
}

fn concurrency<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    thread::scope(|scope| {
        let syncs = scope.spawn(|| -> io::Result<()> {
            for _ in 0..20 {
                subject.store.sync()?;
            }
            Ok(())
        });
        for round in (0..100).map(|round| round.to_string()) {
            subject.write(0..10, &round)?;
            let view = subject.store.view()?;
            scope.spawn(move || assert_eq!(F::get(&view, 9), Some(round), "a view must be stable"));
        }
        syncs.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn export<S: Store>(view: &S::View) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    S::export(view, &mut bytes)?;
    Ok(bytes)
}

fn group(name: &str) -> GroupId {
    name.parse().expect("the names in this module are valid")
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let source = from.join(&name);
        let target = to.join(name);
        if source.is_dir() {
            copy_dir(&source, &target)?;
        } else {
            fs::copy(source, target)?;
        }
    }
    Ok(())
}
