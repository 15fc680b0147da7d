//! Clients that write continually, and later check that each write took effect exactly once.
//!
//! The writes of a client are numbered. Even ones increment one of its counters, and odd ones
//! create a key. A client never retries, and stops at its first error.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use redis::Value;

use super::{Machine, wait_until};

const COUNTERS: usize = 8;
/// The length of a pipeline, which increments each counter twice.
const PIPELINE_LEN: usize = 4 * COUNTERS;
/// The pause after a pipeline. Without it, a debug build has no CPU left for the other clients.
const PIPELINE_PAUSE: Duration = Duration::from_millis(50);
/// Enough writes of a client to reach most of 8 shards.
const PROGRESS: usize = 40;

/// Running clients. Dropping this stops them.
#[derive(Default)]
pub(crate) struct Load {
    clients: Vec<Client>,
    stop: Arc<AtomicBool>,
}

struct Client {
    address: String,
    pipeline_len: usize,
    acknowledged: Arc<AtomicUsize>,
    thread: Option<JoinHandle<redis::RedisResult<()>>>,
    /// Whether the client's machine was stopped, which is the only valid reason for an error.
    may_fail: bool,
}

impl Load {
    /// The start of every value, by which a test can search files for the data.
    pub(crate) const VALUE_PREFIX: &str = "test-value";

    /// Connects two clients to `machine`. One of them pipelines its commands.
    pub(crate) fn add_clients(&mut self, machine: &Machine) {
        for pipeline_len in [1, PIPELINE_LEN] {
            let (id, mut connection) = (self.clients.len(), machine.connect());
            let acknowledged = Arc::new(AtomicUsize::new(0));
            let (stop, count) = (Arc::clone(&self.stop), Arc::clone(&acknowledged));
            let thread = Some(thread::spawn(move || {
                while !stop.load(SeqCst) {
                    let first = count.load(SeqCst);
                    write(&mut connection, id, first..first + pipeline_len)?;
                    count.store(first + pipeline_len, SeqCst);
                    if pipeline_len > 1 {
                        thread::sleep(PIPELINE_PAUSE);
                    }
                }
                Ok(())
            }));
            let address = machine.address.clone();
            self.clients.push(Client {
                address,
                pipeline_len,
                acknowledged,
                thread,
                may_fail: false,
            });
        }
    }

    /// Allows the current clients of a machine to fail, because it is about to stop.
    pub(crate) fn allow_errors(&mut self, machine: &Machine) {
        let clients = self.clients.iter_mut().filter(|client| client.address == machine.address);
        clients.for_each(|client| client.may_fail = true);
    }

    /// Waits until each client that must not fail has completed many more writes.
    pub(crate) fn wait_for_progress(&mut self) {
        let targets = self.clients.iter().map(|client| client.acknowledged.load(SeqCst) + PROGRESS);
        let targets: Vec<_> = targets.collect();
        for (client, target) in self.clients.iter_mut().zip(targets).filter(|(it, _)| !it.may_fail)
        {
            wait_until("a client to make progress", || {
                if client.thread.as_ref().is_some_and(JoinHandle::is_finished) {
                    client.join();
                }
                client.acknowledged.load(SeqCst) >= target
            });
        }
    }

    /// Stops the clients. Panics if one had an error that was not allowed, or a wrong reply.
    pub(crate) fn stop(&mut self) {
        self.stop.store(true, SeqCst);
        self.clients.iter_mut().for_each(Client::join);
    }

    /// Stops the clients, and reads back all acknowledged writes through `machine`.
    pub(crate) fn verify(&mut self, machine: &Machine) {
        self.stop();
        let mut connection = machine.connect();
        for (id, client) in self.clients.iter().enumerate() {
            let acknowledged = client.acknowledged.load(SeqCst);
            let sent = acknowledged + if client.may_fail { client.pipeline_len } else { 0 };
            for counter in 0..COUNTERS {
                let key = counter_key(id, 2 * counter);
                let total = |writes| (2 * counter..writes).step_by(2 * COUNTERS).count();
                let actual: Option<usize> =
                    redis::cmd("GET").arg(&key).query(&mut connection).unwrap();
                let expected = total(acknowledged)..=total(sent);
                assert!(expected.contains(&actual.unwrap_or(0)), "{key}: {actual:?} {expected:?}");
            }
            for numbers in Vec::from_iter((1..acknowledged).step_by(2)).chunks(500) {
                let mut pipeline = redis::pipe();
                for number in numbers {
                    pipeline.get(key(id, *number));
                }
                let values: Vec<Option<String>> = pipeline.query(&mut connection).unwrap();
                let expected = numbers.iter().map(|number| Some(value(id, *number)));
                assert_eq!(values.len(), numbers.len());
                values.into_iter().zip(expected).for_each(|(a, b)| assert_eq!(a, b, "a lost key"));
            }
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, SeqCst);
    }
}

impl Client {
    fn join(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        if let Err(error) = thread.join().expect("a client got a wrong reply") {
            assert!(self.may_fail, "a client of {} got an error: {error}", self.address);
        }
    }
}

fn write(
    connection: &mut redis::Connection,
    client: usize,
    numbers: Range<usize>,
) -> redis::RedisResult<()> {
    let (mut pipeline, mut expected) = (redis::pipe(), Vec::new());
    for number in numbers {
        if number % 2 == 0 {
            pipeline.cmd("INCR").arg(counter_key(client, number));
            expected.push(Value::Int((number / 2 / COUNTERS + 1) as i64));
        } else {
            // With `NX`, a second execution would change the reply.
            pipeline.cmd("SET").arg(key(client, number)).arg(value(client, number)).arg("NX");
            expected.push(Value::Okay);
        }
    }
    assert_eq!(pipeline.query::<Vec<Value>>(connection)?, expected);
    Ok(())
}

fn counter_key(client: usize, number: usize) -> String {
    format!("counter:{client}:{}", number / 2 % COUNTERS)
}

fn key(client: usize, number: usize) -> String {
    format!("key:{client}:{number}")
}

fn value(client: usize, number: usize) -> String {
    format!("{}:{client}:{number}", Load::VALUE_PREFIX)
}
