//! Damages the file, compares what remains with a model, and repairs the groups.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use fastrand::Rng;
use jraft_core::storage::DiskFile;
use jraft_core::store::CallKind;
use tempfile::TempDir;

use super::*;

type Model = BTreeMap<Bytes, Bytes>;
/// The contents of each file of a directory, by its relative path. A directory has none.
type Image = BTreeMap<PathBuf, Option<Vec<u8>>>;

const PAGE_BYTES: usize = 4096;
const GROUPS: [&str; 3] = ["a", "b", "c"];
const ROWS: u16 = 120;
/// A row that shares its page with no other group, and not with a header.
const BAD_ROW: u16 = ROWS / 2;
const NO_CACHE: u64 = 0;
const LARGE_CACHE: u64 = 64 << 20;

/// A directory of databases.
struct Member {
    dir: TempDir,
    location: Location,
    cache_bytes: u64,
}

impl Member {
    fn from_image(image: &Image, cache_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for (path, contents) in image {
            match contents {
                Some(bytes) => fs::write(dir.path().join(path), bytes).unwrap(),
                None => fs::create_dir(dir.path().join(path)).unwrap(),
            }
        }
        Self { location: Location::new(dir.path(), "a".parse().unwrap()), dir, cache_bytes }
    }

    /// Returns a member whose first `N` groups are open, and hold [`model`].
    fn with_groups<const N: usize>(cache_bytes: u64) -> (Self, [Rows; N]) {
        let member = Self::from_image(&Image::new(), cache_bytes);
        let stores = std::array::from_fn(|index| member.open(GROUPS[index]));
        for store in &stores {
            write(store, model(store));
        }
        (member, stores)
    }

    fn location_of(&self, group: &str) -> Location {
        self.location.for_group(group.parse().unwrap())
    }

    fn open(&self, group: &str) -> Rows {
        let location = self.location_of(group);
        location.dir().unwrap();
        let open = |dir| Placement::open(dir, &location, self.cache_bytes).map(Shared::new);
        let _shared = location.shared(open).unwrap();
        Rows::open(&location).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("shared").join(name)
    }

    /// Returns what a crash would leave now.
    fn image(&self) -> Image {
        let mut image = Image::new();
        add_to_image(self.dir.path(), Path::new(""), &mut image);
        image
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path("")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| name != "LOCK").collect();
        names.sort();
        names
    }

    fn overwrite(&self, name: &str, position: usize, bytes: &[u8]) {
        let file = File::options().write(true).open(self.path(name)).unwrap();
        file.write_at(position as u64, bytes).unwrap();
    }

    /// Damages each page that holds the [`BAD_ROW`] of `group`.
    fn damage_row(&self, name: &str, group: &str) {
        let (_, value) = row_of(group, BAD_ROW);
        let bytes = fs::read(self.path(name)).unwrap();
        let is_value = |page: &[u8]| page.windows(32).any(|window| window == &value[..32]);
        let pages: Vec<_> = used_pages(&bytes).filter(|(_, page)| is_value(page)).collect();
        assert!(!pages.is_empty(), "{name} has no such row");
        for (position, _) in pages {
            self.overwrite(name, position + 100, b"damage");
        }
    }

    fn damage_header(&self) {
        self.overwrite("rows.redb", PAGE_BYTES + 20, b"damage");
    }

    fn damage_randomly(&self, rng: &mut Rng) {
        let name = "rows.redb";
        let bytes = fs::read(self.path(name)).unwrap();
        let pages: Vec<_> = used_pages(&bytes).collect();
        let (position, page) = pages[rng.usize(..pages.len())];
        let (other_position, other_page) = pages[rng.usize(..pages.len())];
        match rng.u8(..16) {
            0 => self.overwrite(name, rng.usize(..200), &[0; 8]),
            1 => {
                let file = File::options().write(true).open(self.path(name)).unwrap();
                file.set_len((position + rng.choice([0, 0, 700]).unwrap()) as u64).unwrap();
            }
            2..6 => self.overwrite(name, position, &[0; PAGE_BYTES]),
            6..10 => {
                self.overwrite(name, position, other_page);
                self.overwrite(name, other_position, page);
            }
            _ => {
                let offset = rng.usize(..512);
                self.overwrite(name, position + offset, &[page[offset] ^ (1 << rng.u8(..8))]);
            }
        }
    }
}

fn add_to_image(root: &Path, dir: &Path, image: &mut Image) {
    for entry in fs::read_dir(root.join(dir)).unwrap() {
        let path = dir.join(entry.unwrap().file_name());
        if root.join(&path).is_dir() {
            add_to_image(root, &path, image);
            image.insert(path, None);
        } else if !path.ends_with("LOCK") {
            image.insert(path.clone(), Some(fs::read(root.join(path)).unwrap()));
        }
    }
}

/// Returns the pages that were ever written, with their positions.
fn used_pages(file: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let pages = (0..).step_by(PAGE_BYTES).zip(file.chunks(PAGE_BYTES));
    pages.filter(|(_, page)| **page != [0; PAGE_BYTES])
}

fn row_of(group: &str, number: u16) -> (Bytes, Bytes) {
    (row(number).0, format!("{group} {number:04},").repeat(40).into())
}

fn model(store: &Rows) -> Model {
    (0..ROWS).map(|number| row_of(store.location.group().as_str(), number)).collect()
}

fn export_of(model: &Model) -> Vec<u8> {
    let mut export = Vec::new();
    EXPORT_HEADER.write(&mut export).unwrap();
    for (key, value) in model {
        write_field(&mut export, key).unwrap();
        write_field(&mut export, value).unwrap();
    }
    export
}

fn export(view: &View) -> io::Result<Vec<u8>> {
    let mut export = Vec::new();
    Rows::export(view, &mut export).map(|()| export)
}

/// Returns `None` for corruption, and panics on any other error.
#[track_caller]
fn allow_corruption<T>(result: io::Result<T>) -> Option<T> {
    unless_corrupt(result).unwrap()
}

#[track_caller]
fn assert_corrupt<T>(result: io::Result<T>) {
    assert!(allow_corruption(result).is_none(), "the call has succeeded");
}

/// Reads a row as the library does.
fn get(store: &Rows, key: &[u8]) -> io::Result<Option<Bytes>> {
    let view = store.view()?;
    let result = view.get(key);
    assert_eq!(allow_corruption(Rows::end_read(&view)).is_some(), result.is_ok());
    result
}

/// Records a command, and returns its writes.
fn record(store: &Rows, command: impl Fn(&Transaction)) -> io::Result<Vec<u8>> {
    let db = store.begin()?;
    let mut run = || {
        command(&db);
        Ok(())
    };
    match store.record(&db, &Call::new(CallKind::Command), &mut run)? {
        Recording::Writes(writes) => Ok(writes),
        other => panic!("{other:?}"),
    }
}

fn execute(store: &Rows, command: impl Fn(&Transaction)) -> io::Result<()> {
    let writes = record(store, command)?;
    let db = store.begin()?;
    store.replay(&db, &writes)?;
    store.commit(db, b"header")
}

fn repair(store: &Rows, model: &Model) {
    store.clear().unwrap();
    store.sync().unwrap();
    assert_eq!(store.header().unwrap(), None);
    store.import(&mut &export_of(model)[..]).unwrap();
    store.sync().unwrap();
    write(store, []);
    assert_intact(store, model);
}

#[track_caller]
fn assert_intact(store: &Rows, model: &Model) {
    let view = store.view().unwrap();
    Rows::verify(&view).unwrap();
    assert!(export(&view).unwrap() == export_of(model));
    assert_eq!(store.header().unwrap(), Some(b"header".to_vec()));
    store.maintain().unwrap();
}

/// Panics on a wrong or missing row. Returns whether all reads have succeeded.
fn read_what_remains(store: &Rows, model: &Model, rng: &mut Rng) -> bool {
    let header = allow_corruption(store.header());
    assert!(header.iter().all(|header| header.as_deref() == Some(b"header")));
    let exported = allow_corruption(store.view().and_then(|view| export(&view)));
    assert!(exported.iter().all(|exported| *exported == export_of(model)));
    let mut is_complete = header.is_some() && exported.is_some();
    for _ in 0..6 {
        let key = row(rng.u16(..ROWS)).0;
        let value = allow_corruption(get(store, &key));
        assert!(value.iter().all(|value| value.as_ref() == model.get(&key)));
        is_complete &= value.is_some();
    }
    is_complete
}

/// Runs a few commands, and adds those to `model` that are committed.
fn write_what_is_possible(store: &Rows, model: &mut Model, rng: &mut Rng) {
    for _ in 0..3 {
        let number = rng.u16(..ROWS);
        let (key, value) = row(number);
        let range = key.clone()..row(number + rng.u16(1..20)).0;
        let is_put = rng.bool();
        let command = |db: &Transaction| match is_put {
            true => db.put(&key, &value),
            false => db.clear_range(range.clone()),
        };
        match allow_corruption(execute(store, command)) {
            Some(()) if is_put => drop(model.insert(key, value)),
            Some(()) => model.retain(|key, _| !range.contains(key)),
            None => {}
        }
    }
}

/// Damages one of `images`, and repairs it. Returns whether the damage was noticed.
fn damage_and_repair(images: &[(usize, Image)], seed: u64) -> bool {
    let rng = &mut Rng::with_seed(seed);
    let (group_count, image) = &images[rng.usize(..images.len())];
    let member = Member::from_image(image, rng.choice([NO_CACHE, NO_CACHE, LARGE_CACHE]).unwrap());
    let open_all = || GROUPS[..*group_count].iter().map(|group| member.open(group)).collect();
    let is_open = rng.bool();
    let running: Option<Vec<Rows>> = is_open.then(open_all);
    member.damage_randomly(rng);
    let stores = running.unwrap_or_else(open_all);

    let mut models: Vec<Model> = stores.iter().map(model).collect();
    let reads_first = rng.bool();
    for (store, model) in stores.iter().zip(&mut models) {
        if reads_first {
            read_what_remains(store, model, rng);
        }
        write_what_is_possible(store, model, rng);
    }
    allow_corruption(stores[0].sync());
    for (store, model) in stores.iter().zip(&models) {
        allow_corruption(store.sync());
        let is_verified = allow_corruption(store.view().and_then(|view| Rows::verify(&view)));
        assert!(read_what_remains(store, model, rng) || is_verified.is_none());
    }
    if allow_corruption(stores[0].maintain()).is_some() {
        return false;
    }

    for (index, store) in stores.iter().enumerate() {
        assert_corrupt(store.maintain());
        read_what_remains(store, &models[index], rng);
        repair(store, &models[index]);
    }
    drop(stores);
    for (store, model) in open_all().iter().zip(&models) {
        assert_intact(store, model);
    }
    assert_eq!(member.files(), ["rows.redb"]);
    true
}

/// Returns the images of a crashed and of a stopped member with `N` groups.
fn images_with_groups<const N: usize>() -> [(usize, Image); 2] {
    let (member, stores) = Member::with_groups::<N>(LARGE_CACHE);
    let crashed = member.image();
    drop(stores);
    [(N, crashed), (N, member.image())]
}

fn check_seeds(seeds: Range<u64>) {
    let images = [images_with_groups::<1>(), images_with_groups::<3>()].concat();
    let mut noticed = 0;
    for seed in seeds.clone() {
        println!("seed {seed}");
        noticed += usize::from(damage_and_repair(&images, seed));
    }
    assert!(noticed > seeds.count() / 3, "only {noticed} seeds have damaged a used page");
}

#[test]
fn random_damage_gives_no_wrong_answer_and_is_repaired() {
    check_seeds(0..200);
}

#[test]
#[ignore = "takes a minute"]
fn much_random_damage_gives_no_wrong_answer_and_is_repaired() {
    check_seeds(200..1000);
}

#[test]
fn bad_page_fails_only_the_calls_that_meet_it() {
    let (member, [store]) = Member::with_groups(NO_CACHE);
    let older_view = store.view().unwrap();
    member.damage_row("rows.redb", "a");
    let bad_key = row(BAD_ROW).0;
    let message = get(&store, &bad_key).unwrap_err().to_string();
    assert!(message.contains("rows.redb is corrupt: the page at byte "), "{message}");
    assert_corrupt(record(&store, |db| drop(db.get(&bad_key))));
    assert_corrupt(record(&store, |db| db.put(&bad_key, "")));
    assert_corrupt(record(&store, |db| db.clear_prefix("")));
    assert_corrupt(store.maintain());

    let mut rows = model(&store);
    rows.retain(|key, _| get(&store, key).is_ok());
    assert!(rows.len() >= usize::from(ROWS) - 15, "{} rows are readable", rows.len());
    // A scan does not fail for the rows that it reads ahead.
    let rows_before = rows.range(..bad_key).count();
    assert_eq!(older_view.prefix([]).take(rows_before).flatten().count(), rows_before);
    Rows::end_read(&older_view).unwrap();

    for key in rows.keys() {
        execute(&store, |db| db.put(key, vec![1; 300])).unwrap();
    }
    store.sync().unwrap();
    // A page that loses its rows is merged with the next, which must not be the bad one.
    rows.retain(|key, _| allow_corruption(execute(&store, |db| db.delete(key))).is_none());
    store.sync().unwrap();
    assert!(rows.len() <= 30, "{} rows cannot be deleted", rows.len());
    assert_eq!(get(&store, &row(0).0).unwrap(), None);
}

#[test]
fn blind_write_to_bad_page_is_persisted() {
    let (member, [other, store]) = Member::with_groups(NO_CACHE);
    member.damage_row("rows.redb", "b");
    let bad_key = row(BAD_ROW).0;
    execute(&store, |db| [&b""[..], &bad_key].iter().for_each(|key| db.put(key, "new"))).unwrap();
    store.sync().unwrap();
    execute(&store, |db| db.put("key", "later")).unwrap();
    store.sync().unwrap();
    write(&other, [row(ROWS)]);

    let crashed = Member::from_image(&member.image(), NO_CACHE);
    let restarted = crashed.open("b");
    assert_corrupt(restarted.maintain());
    for (key, value) in [(&b""[..], "new"), (&bad_key, "new"), (b"key", "later")] {
        assert_eq!(get(&restarted, key).unwrap().unwrap(), value);
    }
    repair(&store, &model(&store));
}

/// Commits `command` as a follower does, whatever pages it needs.
fn commit(store: &Rows, command: impl Fn(&Transaction)) -> io::Result<()> {
    let db = store.begin()?;
    command(&db);
    store.commit(db, b"header")
}

#[test]
fn displaced_changes_match_model() {
    for seed in 0..20 {
        let rng = &mut Rng::with_seed(seed);
        let (member, [mut store]) = Member::with_groups(NO_CACHE);
        let mut model = model(&store);
        member.damage_row("rows.redb", "a");
        let mut written = Vec::new();
        for step in 0..40_u8 {
            let number = rng.u16(BAD_ROW - 30..BAD_ROW + 30);
            let key = row(number).0;
            let range = key.clone()..row(number + rng.u16(1..15)).0;
            match rng.u8(..5) {
                0 => {
                    commit(&store, |db| db.clear_range(range.clone())).unwrap();
                    model.retain(|key, _| !range.contains(key));
                }
                1 => {
                    commit(&store, |db| db.delete(&key)).unwrap();
                    model.remove(&key);
                }
                _ => {
                    commit(&store, |db| db.put(&key, [step; 200])).unwrap();
                    model.insert(key.clone(), vec![step; 200].into());
                }
            }
            written.push(key);
            if rng.bool() {
                store.sync().unwrap();
            }
            if step % 20 == 19 {
                drop(store);
                store = member.open("a");
            }
            for key in &written {
                assert_eq!(get(&store, key).unwrap().as_ref(), model.get(key), "seed {seed}");
            }
            read_what_remains(&store, &model, rng);
        }
    }
}

#[test]
fn displaced_changes_have_limit() {
    let (member, [store]) = Member::with_groups(NO_CACHE);
    member.damage_row("rows.redb", "a");
    let bad_key = row(BAD_ROW).0;
    commit(&store, |db| db.put(&bad_key, vec![1; 64 << 20])).unwrap();
    assert_corrupt(store.sync());
    assert_corrupt(commit(&store, |db| db.put("key", "")));
    assert_eq!(get(&store, &bad_key).unwrap().unwrap().len(), 64 << 20);
}

#[test]
fn verify_bypasses_the_cache_and_reads_only_its_group() {
    let (member, [first, second]) = Member::with_groups(LARGE_CACHE);
    let view = second.view().unwrap();
    // The check is of the view's pages, whatever is written later.
    (0..3).for_each(|_| write(&second, [row(0)]));
    member.damage_row("rows.redb", "b");
    assert_intact(&first, &model(&first));
    assert!(export(&view).unwrap() == export_of(&model(&second)), "the pages are cached");

    assert_corrupt(Rows::verify(&view));
    assert_corrupt(Rows::verify(&first.view().unwrap()));
    assert_corrupt(first.maintain());
}

#[test]
fn file_that_cannot_be_opened_is_kept_until_its_last_group_is_repaired() {
    for is_empty in [false, true] {
        let (member, _) = Member::with_groups::<2>(NO_CACHE);
        member.damage_header();
        if is_empty {
            fs::write(member.path("rows.redb"), "").unwrap();
        }
        let damaged = fs::read(member.path("rows.redb")).unwrap();
        let store = member.open("a");
        assert_corrupt(store.header());
        assert_corrupt(store.sync());
        repair(&store, &model(&store));
        let new_group = member.open("c");
        assert_eq!(new_group.header().unwrap(), None);
        drop((store, new_group));

        let store = member.open("b");
        assert_corrupt(store.header());
        assert!(fs::read(member.path("rows.redb")).unwrap() == damaged);
        store.clear().unwrap();
        assert_eq!(member.files(), ["rows.1.redb", "rows.left"]);
        drop(store);
        assert!(has_files(&member.location));
        let store = member.open("a");
        assert_intact(&store, &model(&store));
    }
}

#[test]
fn copy_that_meets_a_bad_page_is_abandoned() {
    let (member, [store]) = Member::with_groups(NO_CACHE);
    let large_rows = || (0..17).map(|number| (row(5000 + number).0, vec![1; 1_000_000].into()));
    write(&store, large_rows());
    member.damage_row("rows.redb", "a");
    execute(&store, |db| db.clear_prefix("5")).unwrap();
    store.sync().unwrap();
    wait_until(|| allow_corruption(store.maintain()).is_none());

    write(&store, [row(0)]);
    assert_eq!(member.files(), ["rows.redb"]);
    assert_eq!(get(&store, &row(1).0).unwrap(), Some(row_of("a", 1).1));
}

#[test]
fn truncated_file_stays_readable() {
    let (member, _) = Member::with_groups::<1>(NO_CACHE);
    let file = File::options().write(true).open(member.path("rows.redb")).unwrap();
    file.set_len(file.metadata().unwrap().len() - 1).unwrap();
    let store = member.open("a");
    assert_corrupt(store.maintain());
    assert_corrupt(record(&store, |db| db.put("key", "")));
    assert_eq!(get(&store, &row(BAD_ROW).0).unwrap(), Some(row_of("a", BAD_ROW).1));
}

#[test]
fn clear_replaces_a_file_that_was_not_known_to_be_corrupt() {
    let (member, [store]) = Member::with_groups(NO_CACHE);
    let [intact_read, failing_read, exported] = [(); 3].map(|()| store.view().unwrap());
    member.damage_row("rows.redb", "a");
    store.clear().unwrap();
    let is_row_of_model = |page: &[u8]| page.windows(7).any(|window| window == b"a 0001,");
    for contents in member.image().values().flatten() {
        assert!(!used_pages(contents).any(|(_, page)| is_row_of_model(page)), "it is deleted");
    }
    repair(&store, &model(&store));

    assert_eq!(intact_read.get(row(0).0).unwrap(), Some(row_of("a", 0).1));
    failing_read.get(row(BAD_ROW).0).unwrap_err();
    for result in
        [Rows::end_read(&failing_read), Rows::verify(&exported), export(&exported).map(drop)]
    {
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::Other);
    }
    store.maintain().unwrap();
}

#[test]
fn successor_is_replaced_too() {
    let (member, [first, second, third]) = Member::with_groups(NO_CACHE);
    member.damage_row("rows.redb", "a");
    repair(&first, &model(&first));
    repair(&second, &model(&second));
    member.damage_row("rows.1.redb", "b");
    assert_corrupt(get(&second, &row(BAD_ROW).0));
    repair(&first, &model(&first));
    assert_eq!(member.files(), ["rows.1.redb", "rows.2.redb", "rows.left", "rows.redb"]);
    drop((first, second, third));

    let [first, second, third] = GROUPS.map(|group| member.open(group));
    assert_intact(&first, &model(&first));
    for store in [third, second] {
        assert_corrupt(store.maintain());
        assert!(store.size() > Some(30_000));
        repair(&store, &model(&store));
    }
    assert_eq!(member.files(), ["rows.2.redb", "rows.left"]);
}

#[test]
fn destroyed_group_leaves_a_corrupt_file() {
    let (member, [first, second, third]) = Member::with_groups(NO_CACHE);
    member.damage_row("rows.redb", "b");
    drop((second, third));
    member.location_of("b").destroy().unwrap();
    assert_corrupt(first.maintain());
    drop(first);

    let recreated = member.open("b");
    assert_eq!(recreated.header().unwrap(), None);
    assert!(export(&recreated.view().unwrap()).unwrap() == export_of(&Model::new()));
    repair(&member.open("a"), &Model::new());
    assert!(member.path("rows.redb").exists(), "a group that is not running lives in it");
    member.location_of("c").destroy().unwrap();
    Rows::on_destroyed(&member.location_of("c")).unwrap();
    assert!(!member.path("rows.redb").exists());
}

#[test]
#[cfg(feature = "sqlite")]
fn only_groups_with_rows_keep_a_corrupt_file() {
    let (member, _) = Member::with_groups::<2>(NO_CACHE);
    drop(crate::sqlite::Sqlite::open(&member.location_of("sql")).unwrap());
    fs::remove_dir(member.location_of("b").dir().unwrap()).unwrap();
    member.damage_row("rows.redb", "a");
    repair(&member.open("a"), &Model::new());
    assert!(member.path("rows.redb").exists(), "a group without a directory has rows in it");
    repair(&member.open("b"), &Model::new());
    assert!(!member.path("rows.redb").exists());
}

/// Returns the directory after each step of the repairs of two groups, with the number of those
/// that have left the file by then.
fn steps_of_move() -> Vec<(usize, Image)> {
    let (member, [first, second]) = Member::with_groups(NO_CACHE);
    member.damage_row("rows.redb", "a");
    let mut image = member.image();
    repair(&first, &model(&first));
    let successor = fs::read(member.path("rows.1.redb")).unwrap();
    drop((first, second));

    let mut steps = Vec::new();
    let mut step = |left_groups: usize, removed: &[&str], added: Option<(&str, Option<&[u8]>)>| {
        let path = |name: &str| Path::new("shared").join(name);
        image.retain(|existing, _| !removed.iter().any(|name| existing.starts_with(path(name))));
        image.extend(added.map(|(name, contents)| (path(name), contents.map(Vec::from))));
        steps.push((left_groups, image.clone()));
    };
    step(0, &[], Some(("rows.left", None)));
    step(0, &[], Some(("rows.left/0", None)));
    step(1, &[], Some(("rows.left/0/a", Some(b""))));
    step(1, &[], Some(("rows.1.redb.new", Some(b"incomplete"))));
    step(1, &["rows.1.redb.new"], Some(("rows.1.redb", Some(&successor))));
    step(2, &[], Some(("rows.left/0/b", Some(b""))));
    step(2, &["rows.redb"], None);
    // The next start renames the file.
    step(2, &["rows.left/0/a"], None);
    step(2, &["rows.left/0"], None);
    step(2, &["rows.1.redb"], Some(("rows.redb", Some(&successor))));
    steps
}

#[test]
fn crash_during_move_loses_no_other_group() {
    for (step, (left_groups, image)) in steps_of_move().into_iter().enumerate() {
        println!("step {step}");
        let member = Member::from_image(&image, NO_CACHE);
        assert!(has_files(&member.location));
        let stores = [member.open("a"), member.open("b")];
        let has_imported = step >= 4;
        let has_rows = [left_groups == 0 || has_imported, left_groups < 2];
        for (store, has_rows) in stores.iter().zip(has_rows) {
            assert_eq!(store.header().unwrap().is_some(), has_rows);
            assert_eq!(get(store, &row(0).0).unwrap().is_some(), has_rows);
        }
        if has_imported {
            assert_intact(&stores[0], &model(&stores[0]));
        }

        stores.iter().for_each(|store| repair(store, &model(store)));
        drop(stores);
        for store in [member.open("a"), member.open("b")] {
            assert_intact(&store, &model(&store));
        }
        assert_eq!(member.files(), ["rows.redb"]);
    }
}

#[test]
fn crash_after_the_only_file_is_deleted_leaves_an_empty_store() {
    let (member, _) = Member::with_groups::<1>(NO_CACHE);
    fs::create_dir_all(member.path("rows.left/0")).unwrap();
    fs::write(member.path("rows.left/0/a"), "").unwrap();
    fs::remove_file(member.path("rows.redb")).unwrap();
    let store = member.open("a");
    assert_eq!(store.header().unwrap(), None);
    write(&store, model(&store));
    drop(store);
    let store = member.open("a");
    assert_intact(&store, &model(&store));
}
