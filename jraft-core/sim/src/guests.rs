//! The state machines of applications as guests of the simulator: an `App`, or a `StateMachine`.

use std::sync::Arc;

use jraft_core::admin::StateHash;
use jraft_core::env::BoxFuture;
use jraft_core::sim::{StandaloneApp, encode_command, state_hash};
use jraft_core::{App, AppHandle, ForwardingStateMachine, GroupTime};

use crate::sim::app::checker::{AppHash, AppSpec, AppUnderTest, CommandGenerator, hash_of};
use crate::sim::app::sessions::Session;
use crate::sim::rng::SimRng;
use crate::value::Value;

/// Something that must hold in each state, and its name.
pub(crate) type Rule<S> = (&'static str, Box<dyn Fn(&S) -> bool + Send + Sync>);

fn broken<S>(rules: &[Rule<S>], state: &S) -> Result<(), String> {
    let broken = rules.iter().find(|(_, holds)| !holds(state));
    broken.map_or(Ok(()), |(name, _)| Err((*name).to_owned()))
}

/// What a client of an `App` does.
type Run<A> = dyn Fn(AppHandle<A>, SimRng) -> BoxFuture<'static, ()> + Send + Sync;

/// Draws a command of an `App`.
type DrawCmd<A> = Box<dyn Fn(&mut SimRng) -> <A as App>::Cmd + Send + Sync>;

/// The clients of an `App`.
pub(crate) enum Clients<A: App> {
    /// They send what this draws.
    Draw(DrawCmd<A>),
    /// They do this.
    Run(Arc<Run<A>>),
}

/// What a simulation needs of an `App`.
pub(crate) fn program_of_app<A: App>(
    fresh: impl Fn() -> A + Send + Sync + 'static,
    clients: Clients<A>,
    rules: Vec<Rule<A>>,
) -> AppSpec {
    let rules = Arc::new(rules);
    let (draw, run) = match clients {
        Clients::Draw(draw) => (Some(draw), None),
        Clients::Run(run) => (None, Some(run)),
    };
    AppSpec {
        fresh: Box::new(move || {
            let (app, rules) = (StandaloneApp::new(fresh()), Arc::clone(&rules));
            Box::new(AppGuest { app, rules, run: run.clone(), has_sets: false })
        }),
        command: draw.map(|draw| -> CommandGenerator {
            Box::new(move |rng| match encode_command::<A>(&draw(rng)) {
                Ok(bytes) => bytes.into(),
                Err(why) => panic!("a command of the test has no encoding: {why}"),
            })
        }),
        display: |bytes| match Value::read(bytes) {
            Ok(value) => value.to_string(),
            Err(_) => format!("\"{}\"", bytes.escape_ascii()),
        },
        version: A::VERSION,
    }
}

struct AppGuest<A: App> {
    app: StandaloneApp<A>,
    rules: Arc<Vec<Rule<A>>>,
    run: Option<Arc<Run<A>>>,
    has_sets: bool,
}

impl<A: App> AppGuest<A> {
    /// The state as bytes, whether or not the rules hold.
    fn encode(&self) -> Result<Vec<u8>, String> {
        let encode = |app: &A| {
            rmp_serde::to_vec_named(app).map_err(|why| format!("the state has an encoding ({why})"))
        };
        self.app.read(encode).map_err(|why| why.to_string())?
    }
}

impl<A: App> AppUnderTest for AppGuest<A> {
    fn machine(&mut self) -> &mut dyn ForwardingStateMachine {
        self.app.machine()
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.app.wake_at()
    }

    fn session(&self) -> Option<Session> {
        let (run, handle) = (self.run.clone()?, self.app.handles());
        Some(Arc::new(move |member, rng| run(handle(member), rng)))
    }

    fn check_state(&mut self) -> Result<AppHash, String> {
        self.app.read(|app| broken(&self.rules, app)).map_err(|why| why.to_string())??;
        let value = Value::read(&self.encode()?)?;
        Ok(AppHash { exact: value.digest(), without_order: value.without_order().digest() })
    }

    fn value(&mut self) -> Option<Value> {
        Value::read(&self.encode().ok()?).ok()
    }

    /// The same state is read back some times: each copy of a set has an order of its own.
    fn has_sets(&mut self) -> bool {
        const COPIES: usize = 200;
        if self.has_sets {
            return true;
        }
        let Ok(bytes) = self.encode() else { return false };
        let copy = |_| {
            let copy: A = rmp_serde::from_slice(&bytes).ok()?;
            Value::read(&rmp_serde::to_vec_named(&copy).ok()?).ok()
        };
        let mut copies = (0..COPIES).map(copy);
        let first = copies.next();
        self.has_sets = copies.any(|copy| Some(copy) != first);
        self.has_sets
    }
}

/// What a simulation needs of a `StateMachine`.
pub(crate) fn program_of_machine<M: ForwardingStateMachine>(
    fresh: impl Fn() -> M + Send + Sync + 'static,
    command: impl Fn(&mut SimRng) -> Vec<u8> + Send + Sync + 'static,
    rules: Vec<Rule<M>>,
) -> AppSpec {
    let rules = Arc::new(rules);
    AppSpec {
        fresh: Box::new(move || {
            Box::new(MachineGuest { machine: fresh(), rules: Arc::clone(&rules) })
        }),
        command: Some(Box::new(move |rng| command(rng).into())),
        display: |bytes| format!("\"{}\"", bytes.escape_ascii()),
        version: 1,
    }
}

struct MachineGuest<M> {
    machine: M,
    rules: Arc<Vec<Rule<M>>>,
}

impl<M: ForwardingStateMachine> AppUnderTest for MachineGuest<M> {
    fn machine(&mut self) -> &mut dyn ForwardingStateMachine {
        &mut self.machine
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.machine.wake_at()
    }

    fn check_state(&mut self) -> Result<AppHash, String> {
        broken(&self.rules, &self.machine)?;
        let hash = match state_hash(&mut self.machine) {
            Some(StateHash::Computed { hash, .. }) => hash_of(hash.as_bytes()),
            Some(StateHash::Unavailable(why)) => {
                return Err(format!("the state can be saved ({why})"));
            }
            Some(StateHash::Pending) | None => 0,
        };
        Ok(AppHash { exact: hash, without_order: hash })
    }
}
