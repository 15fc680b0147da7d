//! Clients that send random commands to random machines.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::sleep;
use std::time::Duration;

use jraft_test_support::linearizability::{CounterCall, RegisterCall};
use parking_lot::Mutex;
use redis::{Connection, RedisResult, Value};

use super::history::{Call, History};
use super::styles::{self, STYLES};
use crate::support::{connect, wait_for};

/// The number of keys in use at a time. Few keys cause contention.
const ACTIVE_KEYS: usize = 12;
/// After this many commands, a new key replaces the oldest. This keeps each history short, reaches
/// all shards, and lets `NX` succeed.
const COMMANDS_PER_KEY: usize = 100;
/// Longer than the timeout of the servers, so that clients receive their errors.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_millis(1500);

/// What the clients share.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) history: Mutex<History>,
    /// The addresses of the machines, including those that are down.
    pub(super) addresses: Mutex<Vec<String>>,
    pub(super) stop: AtomicBool,
    commands: AtomicUsize,
    /// The value of each register that was last acknowledged, which `IFEQ` expects.
    latest: Mutex<BTreeMap<usize, u64>>,
}

impl Clients {
    /// Runs one client until `stop` is set. On average, it waits for `pause` before each command.
    pub(super) fn run(&self, client: u32, pause: Duration) {
        // Connections stay open, so that a paused process has new commands when it resumes.
        let (mut connections, mut address) = (BTreeMap::new(), self.random_address());
        while !self.stop.load(SeqCst) {
            sleep(pause.mul_f64(2.0 * fastrand::f64()));
            let succeeded = self.send_random_command(client, &mut connections, &address).is_ok();
            if !succeeded || fastrand::u8(..10) == 0 {
                address = self.random_address();
            }
        }
    }

    /// Reads every key that was used, so that the history shows each lost write.
    pub(super) fn read_all_keys(&self, connection: &mut Connection) {
        for key in 0..self.commands.load(SeqCst) / COMMANDS_PER_KEY + ACTIVE_KEYS {
            wait_for("a final read", || self.send(0, connection, key, read(key)));
        }
    }

    fn random_address(&self) -> String {
        fastrand::choice(&*self.addresses.lock()).unwrap().clone()
    }

    fn send_random_command(
        &self,
        client: u32,
        connections: &mut BTreeMap<String, Connection>,
        address: &str,
    ) -> RedisResult<()> {
        let connection = match connections.entry(address.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(connect(address, CLIENT_TIMEOUT)?),
        };
        let (key, call) = self.random_call();
        let result = self.send(client, connection, key, call);
        // The reply may still arrive, or a key may still be watched.
        if result.is_err() {
            connections.remove(address);
        }
        result
    }

    fn random_call(&self) -> (usize, Call) {
        let number = self.commands.fetch_add(1, SeqCst);
        let (oldest, new) = (number / COMMANDS_PER_KEY, number as u64);
        let key = oldest + fastrand::usize(..ACTIVE_KEYS);
        let set_if = |expected| Call::Register(RegisterCall::CompareAndSet { expected, new });
        let call = match fastrand::u8(..20) {
            0 => {
                let old_key = fastrand::usize(..=oldest);
                return (old_key, read(old_key));
            }
            1..8 => read(key),
            _ if is_counter(key) => Call::INCR,
            8..12 => Call::Register(RegisterCall::Write(new)),
            12..14 => set_if(None),
            _ => set_if(self.latest.lock().get(&key).copied()),
        };
        (key, call)
    }

    fn send(
        &self,
        client: u32,
        connection: &mut Connection,
        key: usize,
        call: Call,
    ) -> RedisResult<()> {
        let invocation = self.history.lock().invoke(client, key, call);
        let style = fastrand::choice(STYLES).unwrap();
        // A transaction that `WATCH` has prevented must have no effect, so the history omits it.
        let Some(result) = styles::send(connection, style, key, call).transpose() else {
            return Ok(());
        };
        if result.is_ok() {
            *self.history.lock().outcomes.entry(style).or_default() += 1;
        }
        self.history.lock().complete(invocation, &result);
        if let Call::Register(RegisterCall::Write(new) | RegisterCall::CompareAndSet { new, .. }) =
            call
            && matches!(result, Ok(Value::Okay))
        {
            self.latest.lock().insert(key, new);
        }
        result.map(drop)
    }
}

const fn is_counter(key: usize) -> bool {
    key.is_multiple_of(3)
}

const fn read(key: usize) -> Call {
    if is_counter(key) {
        Call::Counter(CounterCall::Read)
    } else {
        Call::Register(RegisterCall::Read)
    }
}
