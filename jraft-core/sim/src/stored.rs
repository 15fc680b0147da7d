//! Runs a `StoredApp` on its real store.
//!
//! Each instance has a new database in a temporary directory. After each commit, an *image* of its
//! contents is appended to a [`SimFile`], which only `sync` makes durable. The next instance of the
//! member imports the last intact image, so a crash loses a suffix of the unsynced transactions.

use std::io::{self, BufRead, Write};
use std::sync::Arc;

use jraft_core::sim::{Database, StandaloneApp};
use jraft_core::store::{Call, Location, Recording, Store, Stored, ViewOf};
use jraft_core::{ApplyError, GroupTime, StoredApp};
use jraft_tripwire::exempt;
use tempfile::TempDir;

use crate::adapters::{AppClientFn, Clients, Invariant, check_invariants, client_fn, typed_spec};
use crate::app::checker::{AppHash, AppKind, AppSpec, AppUnderTest, ClientFn, hash_bytes};
use crate::executor::panics;
use crate::file::SimFile;

/// Builds the simulator's description of a `StoredApp`.
pub(crate) fn stored_spec<A: StoredApp>(
    app: A,
    clients: Clients<Stored<A>>,
    invariants: Vec<Invariant<ViewOf<A>>>,
) -> AppSpec {
    let app = Arc::new(app);
    let invariants = Arc::new(invariants);
    let spec = typed_spec(clients, move |open_file, client| {
        let dir = temp_dir();
        let file = open_file();
        let location = Location::new(dir.path(), "sim".parse().expect("the name is valid"));
        let app = StandaloneApp::<Stored<A>, dyn Database>::stored(
            Arc::clone(&app),
            location,
            Box::new(move |app, location| {
                Ok(Arc::new(exempt(|| SimStore::restore(app.open(location)?, &file))?))
            }),
        );
        Box::new(StoredAdapter { app, invariants: Arc::clone(&invariants), client, _dir: dir })
    });
    AppSpec { kind: AppKind::Stored, ..spec }
}

/// Creates a directory for a real database. An fsync in `/dev/shm` costs nothing.
pub(crate) fn temp_dir() -> TempDir {
    let dir = exempt(|| TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()));
    dir.expect("cannot create a temporary directory")
}

struct StoredAdapter<A: StoredApp> {
    app: StandaloneApp<Stored<A>, dyn Database>,
    invariants: Arc<Vec<Invariant<ViewOf<A>>>>,
    client: Option<Arc<AppClientFn<Stored<A>>>>,
    _dir: TempDir,
}

impl<A: StoredApp> AppUnderTest for StoredAdapter<A> {
    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self.app.machine())
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.app.wake_at()
    }

    fn client_fn(&self) -> Option<ClientFn> {
        Some(client_fn(&self.app, self.client.clone()?))
    }

    fn check_state(&mut self) -> Result<AppHash, String> {
        let check = |view: &ViewOf<A>| {
            check_invariants(&self.invariants, view)?;
            export::<A::Store>(view).map_err(|error| format!("the export must succeed ({error})"))
        };
        let export = exempt(|| self.app.read(check)).map_err(|error| error.to_string())??;
        let hash = hash_bytes(&export);
        Ok(AppHash { exact: hash, without_order: hash })
    }
}

fn export<S: Store>(view: &S::View) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    exempt(|| S::export(view, &mut bytes)).map(|()| bytes)
}

/// A store whose durability is that of a simulated file.
struct SimStore<S> {
    /// `None` only in the destructor.
    store: Option<S>,
    /// For each image: its length, its hash, the store's header as MessagePack, and the export.
    file: SimFile,
}

impl<S: Store> SimStore<S> {
    /// Fills the empty `store` with the last intact image in `file`.
    fn restore(store: S, file: &SimFile) -> io::Result<Self> {
        let mut bytes = vec![0; file.size()? as usize];
        file.read(0, &mut bytes)?;
        let mut rest = &bytes[..];
        if let Some(mut image) = std::iter::from_fn(|| take_image(&mut rest)).last() {
            let header: Option<Vec<u8>> =
                rmp_serde::from_read(&mut image).map_err(io::Error::other)?;
            // The library discards data that has no header.
            if let Some(header) = header {
                store.import(&mut image)?;
                store.commit(store.begin()?, &header)?;
            }
        }
        file.set_len((bytes.len() - rest.len()) as u64)?;
        file.sync_data()?;
        Ok(Self { store: Some(store), file: file.clone() })
    }

    /// Calls the real store, which may use the clock and threads.
    fn call<T>(&self, call: impl FnOnce(&S) -> T) -> T {
        exempt(|| call(self.store.as_ref().expect("only the destructor takes the store")))
    }

    fn append_image(&self) -> io::Result<()> {
        let mut image = rmp_serde::to_vec(&self.header()?).map_err(io::Error::other)?;
        image.extend(export::<S>(&self.view()?)?);
        let prefix = [image.len() as u64, hash_bytes(&image)].map(u64::to_be_bytes);
        self.file.write(self.file.size()?, &[prefix.as_flattened(), &image].concat())
    }
}

/// Removes the first image from `bytes`, if it is intact.
fn take_image<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (hash, rest) = rest.split_first_chunk()?;
    let (image, rest) = rest.split_at_checked(u64::from_be_bytes(*len) as usize)?;
    if hash_bytes(image) != u64::from_be_bytes(*hash) {
        return None;
    }
    *bytes = rest;
    Some(image)
}

impl<S: Store> Store for SimStore<S> {
    type Transaction = S::Transaction;
    type View = S::View;

    fn open(_: &Location) -> io::Result<Self> {
        Err(io::Error::other("a simulated store needs its file"))
    }

    fn begin(&self) -> io::Result<S::Transaction> {
        self.call(S::begin)
    }

    /// The application may panic, and may use the clock or entropy.
    fn record(
        &self,
        transaction: &S::Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        // A limit in real time would make the run depend on the speed of the host.
        let mut call = *call;
        call.timeout = None;
        // Guarantee: a panic "undoes that command alone, and halts no member".
        self.call(|store| store.record(transaction, &call, &mut || panics::ignore(&mut *run)))
    }

    fn replay(&self, transaction: &S::Transaction, writes: &[u8]) -> io::Result<()> {
        self.call(|store| store.replay(transaction, writes))
    }

    fn replay_as_reference(&self, transaction: &S::Transaction, writes: &[u8]) -> io::Result<()> {
        self.call(|store| store.replay_as_reference(transaction, writes))
    }

    fn commit(&self, transaction: S::Transaction, header: &[u8]) -> io::Result<()> {
        self.call(|store| store.commit(transaction, header))?;
        self.append_image()
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        self.call(S::header)
    }

    fn view(&self) -> io::Result<S::View> {
        self.call(S::view)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn export(view: &S::View, output: &mut dyn Write) -> io::Result<()> {
        S::export(view, output)
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        self.call(|store| store.import(input))?;
        self.append_image()
    }

    fn clear(&self) -> io::Result<()> {
        self.call(S::clear)?;
        self.append_image()
    }
}

impl<S> Drop for SimStore<S> {
    fn drop(&mut self) {
        exempt(|| self.store = None);
    }
}
