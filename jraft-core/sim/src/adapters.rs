//! Adapts an `App` or a `StateMachine` to the simulator's `AppUnderTest`.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use jraft_core::admin::StateHash;
use jraft_core::env::BoxFuture;
use jraft_core::sim::{
    ForwardingStateMachine, StandaloneApp, command_error_in, encode_command, required_version,
    state_hash,
};
use jraft_core::task::Application;
use jraft_core::{App, AppHandle, GroupTime, StateMachine};

use crate::app::checker::{
    AppHash, AppKind, AppSpec, AppUnderTest, ClientFn, CommandGenerator, hash_bytes,
};
use crate::file::SimFile;
use crate::rng::SimRng;
use crate::value::Value;
use crate::workload::command::{COMMAND_BYTES, Call, Command};

/// A named predicate that must hold in every state.
pub(crate) type Invariant<S> = (&'static str, Box<dyn Fn(&S) -> bool + Send + Sync>);

/// Returns the name of the first violated invariant as an error.
pub(crate) fn check_invariants<S>(invariants: &[Invariant<S>], state: &S) -> Result<(), String> {
    let violation = invariants.iter().find(|(_, holds)| !holds(state));
    violation.map_or(Ok(()), |(name, _)| Err((*name).to_owned()))
}

/// Application code that acts as one simulated client of an `App`.
pub(crate) type AppClientFn<A> =
    dyn Fn(AppHandle<A>, SimRng) -> BoxFuture<'static, ()> + Send + Sync;

/// Generates an `App` command.
type GenerateCmd<A> = Box<dyn Fn(&mut SimRng) -> <A as Application>::Command + Send + Sync>;

/// The workload of an `App`.
pub(crate) enum Clients<A: Application> {
    /// Each client proposes the commands that this function generates.
    Generate(GenerateCmd<A>),
    /// Each client runs this function.
    Run(Arc<AppClientFn<A>>),
}

/// Builds the simulator's description of an `App`.
pub(crate) fn app_spec<A: App>(
    init: impl Fn() -> A + Send + Sync + 'static,
    clients: Clients<A>,
    invariants: Vec<Invariant<A>>,
) -> AppSpec {
    let invariants = Arc::new(invariants);
    typed_spec(clients, move |_, client_fn| {
        let app = StandaloneApp::new(init());
        let invariants = Arc::clone(&invariants);
        Box::new(AppAdapter { app, invariants, client_fn, found_hash_set: false })
    })
}

/// Builds what the descriptions of an `App` and a `StoredApp` have in common.
pub(crate) fn typed_spec<A: Application>(
    clients: Clients<A>,
    init: impl Fn(&dyn Fn() -> SimFile, Option<Arc<AppClientFn<A>>>) -> Box<dyn AppUnderTest>
    + Send
    + Sync
    + 'static,
) -> AppSpec {
    let (generate, client_fn) = match clients {
        Clients::Generate(generate) => (Some(generate), None),
        Clients::Run(client_fn) => (None, Some(client_fn)),
    };
    AppSpec {
        kind: AppKind::InMemory,
        init: Box::new(move |open_file| init(open_file, client_fn.clone())),
        command_generator: generate.map(|generate| -> CommandGenerator {
            Box::new(move |rng| match encode_command::<A>(&generate(rng)) {
                Ok(bytes) => bytes.into(),
                Err(error) => panic!("cannot encode a generated command: {error}"),
            })
        }),
        required_version: |payload| match Command::decode(payload) {
            Some(Command { call: Call::App, .. }) => {
                required_version::<A>(&payload[COMMAND_BYTES..])
            }
            _ => Ok(1),
        },
        previous: None,
        display,
        version: A::version(),
    }
}

/// Formats an encoded command, or a reply or the error in its place.
fn display(bytes: &[u8]) -> String {
    if let Some(error) = command_error_in(bytes) {
        return format!("error: {error}");
    }
    match Value::decode(bytes) {
        Ok(value) => value.to_string(),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}

/// Makes `run` a client of the node that hosts `app`.
pub(crate) fn client_fn<A: Application, M: ?Sized + 'static>(
    app: &StandaloneApp<A, M>,
    run: Arc<AppClientFn<A>>,
) -> ClientFn {
    let handle = app.handle_factory();
    Arc::new(move |member, rng| run(handle(member), rng))
}

struct AppAdapter<A: App> {
    app: StandaloneApp<A>,
    invariants: Arc<Vec<Invariant<A>>>,
    client_fn: Option<Arc<AppClientFn<A>>>,
    /// Whether an earlier call of `has_hash_sets` found a hash set in the state.
    found_hash_set: bool,
}

/// Encodes the state of `app`.
fn encode<A: App>(app: &StandaloneApp<A>) -> Result<Vec<u8>, String> {
    let encode = |app: &A| {
        rmp_serde::to_vec_named(app)
            .map_err(|error| format!("the state must be serializable ({error})"))
    };
    app.read(encode).map_err(|error| error.to_string())?
}

impl<A: App> AppUnderTest for AppAdapter<A> {
    fn machine(&mut self) -> Option<&mut dyn ForwardingStateMachine> {
        Some(self.app.machine())
    }

    /// Returns the time at which the application next asks to be woken, on the clock that the group
    /// replicates through its log.
    fn wake_at(&self) -> Option<GroupTime> {
        self.app.wake_at()
    }

    /// Returns the function that each simulated client runs, or `None` if the clients only propose
    /// generated commands.
    fn client_fn(&self) -> Option<ClientFn> {
        Some(client_fn(&self.app, self.client_fn.clone()?))
    }

    fn check_state(&mut self) -> Result<AppHash, String> {
        self.app
            .read(|app| check_invariants(&self.invariants, app))
            .map_err(|error| error.to_string())??;
        let value = Value::decode(&encode(&self.app)?)?;
        Ok(AppHash { exact: value.digest(), without_order: value.with_sorted_lists().digest() })
    }

    fn state_value(&mut self) -> Option<Value> {
        Value::decode(&encode(&self.app).ok()?).ok()
    }

    /// Returns whether the state contains a hash set. To find out, decodes and re-encodes the state
    /// many times: each decoded copy of a hash set has its own iteration order, so the encodings
    /// differ.
    fn has_hash_sets(&mut self) -> bool {
        const COPIES: usize = 200;
        if self.found_hash_set {
            return true;
        }
        let Ok(bytes) = encode(&self.app) else { return false };
        let round_trip = |_| {
            let copy: A = rmp_serde::from_slice(&bytes).ok()?;
            Value::decode(&rmp_serde::to_vec_named(&copy).ok()?).ok()
        };
        let mut copies = (0..COPIES).map(round_trip);
        let first = copies.next();
        self.found_hash_set = copies.any(|copy| Some(copy) != first);
        self.found_hash_set
    }
}

/// Builds the simulator's description of the version `Old`, which is being upgraded to `New`.
pub(crate) fn previous_app_spec<Old: App, New: App>(
    init: impl Fn() -> Old + Send + Sync + 'static,
    generate: GenerateCmd<Old>,
) -> AppSpec {
    let init = Arc::new(init);
    let init_old = Arc::clone(&init);
    AppSpec {
        init: Box::new(move |_| {
            let app = StandaloneApp::new(init());
            Box::new(PreviousAppAdapter::<Old, New> { app, new: PhantomData })
        }),
        ..app_spec(move || init_old(), Clients::Generate(generate), Vec::new())
    }
}

/// Runs the version `Old`, and presents its state as `New` would load it from a snapshot.
struct PreviousAppAdapter<Old: App, New> {
    app: StandaloneApp<Old>,
    new: PhantomData<New>,
}

impl<Old: App, New: App> PreviousAppAdapter<Old, New> {
    fn upgraded(&self) -> Result<AppAdapter<New>, String> {
        let app = rmp_serde::from_slice(&encode(&self.app)?)
            .map_err(|error| format!("the new version must decode the old state ({error})"))?;
        let app = StandaloneApp::new(app);
        Ok(AppAdapter { app, invariants: Arc::default(), client_fn: None, found_hash_set: false })
    }
}

impl<Old: App, New: App> AppUnderTest for PreviousAppAdapter<Old, New> {
    fn machine(&mut self) -> Option<&mut dyn ForwardingStateMachine> {
        Some(self.app.machine())
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.app.wake_at()
    }

    fn check_state(&mut self) -> Result<AppHash, String> {
        self.upgraded()?.check_state()
    }

    fn state_value(&mut self) -> Option<Value> {
        self.upgraded().ok()?.state_value()
    }

    fn has_hash_sets(&mut self) -> bool {
        self.upgraded().is_ok_and(|mut app| app.has_hash_sets())
    }

    fn convert_reply(&self, reply: &Bytes) -> Result<Bytes, String> {
        let error = |error: &dyn std::error::Error| {
            format!("reply divergence: the old version cannot decode the new reply ({error})")
        };
        let reply: Old::Reply = rmp_serde::from_slice(reply).map_err(|cause| error(&cause))?;
        Ok(rmp_serde::to_vec_named(&reply).map_err(|cause| error(&cause))?.into())
    }
}

/// Builds the simulator's description of a `StateMachine`.
pub(crate) fn machine_spec<M: StateMachine>(
    init: impl Fn() -> M + Send + Sync + 'static,
    generate_command: impl Fn(&mut SimRng) -> Vec<u8> + Send + Sync + 'static,
    invariants: Vec<Invariant<M>>,
) -> AppSpec {
    let invariants = Arc::new(invariants);
    AppSpec {
        kind: AppKind::InMemory,
        init: Box::new(move |_| {
            Box::new(MachineAdapter {
                machine: Box::new(init()),
                invariants: Arc::clone(&invariants),
            })
        }),
        command_generator: Some(Box::new(move |rng| generate_command(rng).into())),
        display: |bytes| format!("\"{}\"", bytes.escape_ascii()),
        version: 1,
        required_version: |_| Ok(1),
        previous: None,
    }
}

struct MachineAdapter<M> {
    machine: Box<M>,
    invariants: Arc<Vec<Invariant<M>>>,
}

impl<M: StateMachine> AppUnderTest for MachineAdapter<M> {
    fn machine(&mut self) -> Option<&mut dyn ForwardingStateMachine> {
        Some(&mut self.machine)
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.machine.wake_at()
    }

    fn check_state(&mut self) -> Result<AppHash, String> {
        check_invariants(&self.invariants, &*self.machine)?;
        // `state_hash` returns `None` if the state machine does not support snapshots. All of its
        // states then get the hash 0.
        let hash = match state_hash(&mut self.machine) {
            Some(StateHash::Computed { hash, .. }) => hash_bytes(hash.as_bytes()),
            Some(StateHash::Unavailable(error)) => {
                return Err(format!("the state must be saveable as a snapshot ({error})"));
            }
            Some(StateHash::Pending) | None => 0,
        };
        Ok(AppHash { exact: hash, without_order: hash })
    }
}
