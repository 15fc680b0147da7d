//! Tests that an implementation of [`Store`] keeps its contract.
//!
//! Implement [`Fixture`], and call [`check`] from a test. A crash is imitated by copying the files
//! of an open store, so neither a missing fsync nor a crash within a call is tested. Nor are the
//! rules for full disks, timeouts or faults of the database.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::{fs, io, thread};

use jraft_core::internal::platform;
use jraft_core::store::{Call, CallKind, Location, Recording, Store};
use jraft_core::{ApplyError, GroupId};

const COMMAND: Call = Call::new(CallKind::Command);
const MAX_HEADER_BYTES: usize = 99;

/// Gives the tests a table from integers to strings in a store. The functions may panic.
pub trait Fixture: 'static {
    /// The store under test.
    type Store: Store;

    /// Creates the table if necessary, and inserts or replaces a row. It is called only within
    /// [`Store::record`], where a panic counts as an error of the application.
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
    // Later tests rely on the earlier rules, so this order names the cause of a failure.
    let tests: [(&str, Test<F>); 13] = [
        ("transactions", transactions),
        ("durability", durability),
        ("exports", exports),
        ("replays", replays),
        ("rounds", rounds),
        ("failed calls", failed_calls),
        ("size limits", size_limits),
        ("conversions", conversions),
        ("interrupts", interrupts),
        ("views", views),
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

type Transaction<F> = <<F as Fixture>::Store as Store>::Transaction;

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

    /// Records `run`. Like the library, turns its panic into an error.
    fn record(
        &self,
        transaction: &Transaction<F>,
        call: &Call,
        run: impl Fn() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        self.store.record(transaction, call, &mut || {
            catch_unwind(AssertUnwindSafe(&run)).unwrap_or_else(|_| Err(ApplyError::new("panic")))
        })
    }

    /// Records a command that stores `value` as the rows `keys`, and returns its writes.
    fn record_rows(
        &self,
        transaction: &Transaction<F>,
        keys: Range<u32>,
        value: &str,
    ) -> io::Result<Vec<u8>> {
        let run = || {
            for key in keys.clone() {
                F::put(transaction, key, value);
            }
            Ok(())
        };
        match self.record(transaction, &COMMAND, run)? {
            Recording::Writes(writes) => Ok(writes),
            failure => Err(io::Error::other(format!("a valid command has failed: {failure:?}"))),
        }
    }

    /// Replays `recordings` in one transaction, and commits it.
    fn replay(&self, recordings: &[Vec<u8>], header: &str) -> io::Result<()> {
        let transaction = self.store.begin()?;
        for writes in recordings.iter().filter(|writes| !writes.is_empty()) {
            self.store.replay(&transaction, writes)?;
        }
        self.store.commit(transaction, header.as_bytes())
    }

    /// Stores `value` as the rows `keys`, as a leader does. The header is the start of `value`.
    fn write(&self, keys: Range<u32>, value: &str) -> io::Result<()> {
        let transaction = self.store.begin()?;
        let writes = self.record_rows(&transaction, keys, value)?;
        drop(transaction);
        self.replay(&[writes], &value[..value.len().min(MAX_HEADER_BYTES)])
    }

    /// Returns row 0 and the header, or empty strings if they are missing.
    fn read(&self) -> io::Result<[String; 2]> {
        let header = self.store.header()?.unwrap_or_default();
        let row = F::get(&self.store.view()?, 0).unwrap_or_default();
        Ok([row, String::from_utf8_lossy(&header).into_owned()])
    }

    fn export(&self) -> io::Result<Vec<u8>> {
        export::<F::Store>(&self.store.view()?)
    }
}

fn transactions<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    assert_eq!(subject.store.header()?, None, "a new store must have no header");
    assert_eq!(subject.read()?, ["", ""], "a new store must be empty");
    subject.write(0..1, "a")?;
    let [row, header] = subject.read()?;
    assert_eq!(row, "a", "a commit must be visible");
    assert_eq!(header, "a", "`header` must return the header of the last commit");

    let transaction = subject.store.begin()?;
    let writes = subject.record_rows(&transaction, 0..1, "b")?;
    drop(transaction);
    let transaction = subject.store.begin()?;
    subject.store.replay(&transaction, &writes)?;
    drop(transaction);
    subject.replay(&[], "c")?;
    let rule = "a dropped transaction must be rolled back, and an empty one must store its header";
    assert_eq!(subject.read()?, ["a", "c"], "{rule}");

    subject.store.clear()?;
    assert_eq!(subject.store.header()?, None, "`clear` must delete the header");
    assert_eq!(subject.read()?, ["", ""], "`clear` must delete the data");
    Ok(())
}

/// The log may have any prefix of what a leader has recorded. It may continue with writes that this
/// or another leader has recorded after a replay of that prefix.
fn rounds<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    let follower = subject.other_group("follower")?;
    for prefix_len in [3, 2, 0] {
        for (case, next_leader) in [None, Some(&subject), Some(&follower)].into_iter().enumerate() {
            let value = format!("{prefix_len} {case}");
            let transaction = subject.store.begin()?;
            let record = |key| subject.record_rows(&transaction, key..key + 1, &value);
            let mut log = (0..3).map(record).collect::<io::Result<Vec<_>>>()?;
            drop(transaction);
            assert!(subject.export()? == follower.export()?, "a view must show only commits");

            log.truncate(prefix_len);
            if let Some(leader) = next_leader {
                let transaction = leader.store.begin()?;
                log.iter().try_for_each(|writes| leader.store.replay(&transaction, writes))?;
                log.push(leader.record_rows(&transaction, 3..4, &value)?);
            }
            subject.replay(&log, "header")?;
            follower.replay(&log, "header")?;
            let rule = "a leader must commit exactly the recordings that it replays";
            assert!(subject.export()? == follower.export()?, "{rule}");
        }
    }
    Ok(())
}

fn replays<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    // Each command overwrites rows of the previous one.
    let transaction = subject.store.begin()?;
    let mut recordings = Vec::new();
    for start in 0..6 {
        recordings.push(subject.record_rows(&transaction, start..start + 3, &start.to_string())?);
    }
    let no_writes = subject.record_rows(&transaction, 0..0, "")?;
    assert!(no_writes.is_empty(), "a call that writes nothing must have an empty recording");
    subject.store.commit(transaction, b"header")?;
    let expected = subject.export()?;

    // A log may be restored under the name of another group.
    let other = subject.other_group("other")?;
    for recordings_per_transaction in [1, 4, 6] {
        other.store.clear()?;
        for chunk in recordings.chunks(recordings_per_transaction) {
            other.replay(chunk, "header")?;
        }
        assert!(
            other.export()? == expected,
            "a replay must equal the direct execution, in transactions of \
             {recordings_per_transaction} recordings"
        );
    }

    other.store.clear()?;
    other.replay(&recordings[..1], "header")?;
    let mut truncated = recordings.swap_remove(1);
    truncated.pop();
    let error =
        other.replay(&[truncated], "header").expect_err("malformed writes must be rejected");
    assert!(
        error.kind() != io::ErrorKind::InvalidInput,
        "malformed writes must not have the error kind of a divergence"
    );
    Ok(())
}

fn failed_calls<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    assert_undone(&subject, &COMMAND, |_| Err(ApplyError::new("error")))?;
    // Unlike `panic!`, this prints nothing.
    assert_undone(&subject, &COMMAND, |_| resume_unwind(Box::new("panic")))?;
    assert_undone(&subject, &Call::new(CallKind::Migration), |_| Err(ApplyError::new("error")))
}

fn size_limits<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    let mut call = COMMAND;
    call.max_bytes = 10_000;
    assert_undone(&subject, &call, |transaction| {
        for key in 0..20 {
            F::put(transaction, key, &"x".repeat(1000));
        }
        Ok(())
    })?;

    // Together, these exceed the limit.
    let transaction = subject.store.begin()?;
    for key in 0..3 {
        let recording = subject.record(&transaction, &call, || {
            F::put(&transaction, key, &"x".repeat(6000));
            Ok(())
        })?;
        assert!(matches!(recording, Recording::Writes(_)), "the limit must apply to each call");
    }
    Ok(())
}

/// Records a call that writes and then runs `fail`, between two that succeed. Checks that it leaves
/// no trace, in the transaction or in their recordings.
fn assert_undone<F: Fixture>(
    subject: &Subject<F>,
    call: &Call,
    fail: impl Fn(&Transaction<F>) -> Result<(), ApplyError>,
) -> io::Result<()> {
    let other = subject.other_group("other")?;
    subject.store.clear()?;
    other.store.clear()?;
    let mut transaction = subject.store.begin()?;
    let before = subject.record_rows(&transaction, 0..1, "before")?;
    let recording = subject.record(&transaction, call, || {
        F::put(&transaction, 0, "failed");
        F::put(&transaction, 1, "failed");
        fail(&transaction)
    })?;
    match recording {
        Recording::Writes(_) => panic!("a call must fail after an error, or beyond its size limit"),
        Recording::Failed(_) => {}
        Recording::Aborted(_) | Recording::Paused(_) => {
            drop(transaction);
            subject.replay(std::slice::from_ref(&before), "header")?;
            transaction = subject.store.begin()?;
        }
    }
    let after = subject.record_rows(&transaction, 2..3, "after")?;
    subject.store.commit(transaction, b"header")?;
    other.replay(&[before, after], "header")?;

    for store in [&subject.store, &other.store] {
        let view = store.view()?;
        let rows = [0, 1, 2].map(|key| F::get(&view, key).unwrap_or_default());
        assert_eq!(rows, ["before", "", "after"], "exactly the failed call must be undone");
    }
    Ok(())
}

fn conversions<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    let transaction = subject.store.begin()?;
    for (key, kind) in [(0, CallKind::Migration), (1, CallKind::Conversion)] {
        let recording = subject.record(&transaction, &Call::new(kind), || {
            F::put(&transaction, key, "a");
            Ok(())
        })?;
        assert!(matches!(recording, Recording::Writes(_)), "a valid call must succeed: {kind:?}");
    }
    subject.store.commit(transaction, b"header")?;
    let view = subject.store.view()?;
    let rows = [0, 1].map(|key| F::get(&view, key).unwrap_or_default());
    assert_eq!(rows, ["a", "a"], "a conversion must be committed without a replay");
    Ok(())
}

fn interrupts<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    subject.write(0..1, "a")?;
    let view = subject.store.view()?;
    F::Store::start_read(&view)();
    assert_eq!(subject.read()?, ["a", "a"], "an interrupt must affect only its own view");
    drop(view);
    assert_eq!(subject.read()?, ["a", "a"], "an interrupt must end with its view");

    let view = subject.store.view()?;
    let late_interrupt = F::Store::start_read(&view);
    drop(view);
    let view = subject.store.view()?;
    late_interrupt();
    assert_eq!(F::get(&view, 0).as_deref(), Some("a"), "a late interrupt must have no effect");

    drop(F::Store::start_read(&view));
    F::Store::end_read(&view)?;
    subject.write(0..1, "b")?;
    if F::Store::is_reusable(&view) {
        drop(F::Store::start_read(&view));
        assert_eq!(F::get(&view, 0).as_deref(), Some("a"), "a reused view must keep its state");
    }
    Ok(())
}

fn views<F: Fixture>(subject: Subject<F>, _: &Path) -> io::Result<()> {
    subject.write(0..1000, "a")?;
    let expected = subject.export()?;
    let view = subject.store.view()?;
    subject.write(0..2000, "b")?;
    subject.store.sync()?;
    match subject.store.clear() {
        Err(error) if cfg!(windows) && error.kind() == io::ErrorKind::ResourceBusy => {}
        result => result?,
    }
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
    let [row, header] = crashed.read()?;
    assert!(!row.is_empty(), "a commit before `sync` must survive a crash");
    assert!(!header.is_empty(), "`open` must find the header of the last `sync`");
    assert_eq!(row, header, "the data and the header must be committed atomically");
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
    other.replay(&[], "other header")?;
    let exported = subject.export()?;
    assert!(other.export()? == exported, "an export must depend only on the data");

    other.store.clear()?;
    other.store.import(&mut &exported[..])?;
    assert_eq!(other.read()?, [&value, ""], "an import must restore the data, and no header");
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
    drop(view);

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
        syncs.join().unwrap_or_else(|panic| resume_unwind(panic))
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
        } else if let Err(error) = fs::copy(source, target)
            // Windows does not copy a locked file. A store does not lock those that have its data.
            && !platform::is_in_use(&error)
        {
            return Err(error);
        }
    }
    Ok(())
}
