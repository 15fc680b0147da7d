//! Generates reads and writes through a remote client until shutdown. Any error fails the run.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use jraft_cluster::BoxError;
use jraft_core::Runtime;

use super::client::{Part, Service, apply_acknowledged};
use super::model::{Command, Contents, Item};

/// The callers of each group or shard. One writes steadily, and the others in bursts.
const CALLERS: u16 = 8;
const STEADY_PAUSE: Duration = Duration::from_millis(2);
const BURST_PAUSE: Duration = Duration::from_millis(300);
/// The number of commands after which a caller reads its data back, and a burst ends.
const BURST: u16 = 8;
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Progress {
    writes: Cell<u64>,
    slowest: Cell<Duration>,
    must_stop: Cell<bool>,
}

/// Prints the number of acknowledged writes and the slowest one, until `stop` completes.
pub(crate) async fn run(
    runtime: &Runtime,
    service: &Service,
    stop: impl Future<Output = ()>,
) -> Result<(), BoxError> {
    let progress = &Progress::default();
    let callers_of = |part| (0..CALLERS).map(move |caller| call(runtime, part, caller, progress));
    let report = async {
        let mut stop = std::pin::pin!(stop);
        while !progress.must_stop.get() {
            tokio::select! {
                biased;
                () = &mut stop => progress.must_stop.set(true),
                () = runtime.env().sleep(REPORT_INTERVAL) => {}
            }
            println!("{} {}", progress.writes.get(), progress.slowest.get().as_millis());
        }
        Ok(())
    };
    tokio::try_join!(try_join_all(service.parts.iter().flat_map(callers_of)), report)?;
    Ok(())
}

async fn call(
    runtime: &Runtime,
    part: &Part,
    caller: u16,
    progress: &Progress,
) -> Result<(), BoxError> {
    let name = format!("-{}-{caller}", std::process::id());
    let mut copy = Contents::default();
    let mut numbers = (0..1000).cycle();
    while !progress.must_stop.get() {
        for number in numbers.by_ref().take(BURST.into()) {
            let command = match number % 2 {
                0 => Command::Increment(name.clone()),
                _ => Command::Put { key: name.clone(), item: Item::numbered(number) },
            };
            let started = Instant::now();
            let reply = part.propose(command.clone()).await?;
            progress.slowest.set(progress.slowest.get().max(started.elapsed()));
            progress.writes.set(progress.writes.get() + 1);
            apply_acknowledged(&mut copy, command, reply);
        }

        let contents = part.contents().await?;
        assert_eq!(contents.items.get(&name), copy.items.get(&name));
        assert_eq!(contents.counters.get(&name), copy.counters.get(&name));
        runtime.env().sleep(if caller == 0 { STEADY_PAUSE } else { BURST_PAUSE }).await;
    }
    Ok(())
}
