//! Limits how many gRPC clients of a port read in one iteration of the event loop.
//!
//! A few bytes of HTTP/2 can take much CPU time. If each of a thousand connections read once per
//! iteration, the heartbeats of the members would wait long enough to cause an election.

use tokio::sync::Semaphore;

/// How many of the clients that send little continue in one iteration.
const CLIENTS_PER_ITERATION: usize = 8;
/// After this many bytes, a client waits behind all others that send much. Fewer bytes suffice
/// for a member to be recognized by its first request.
const BULK_BYTES: usize = 1 << 10;

/// The queues in which the clients of a port wait between their reads.
#[derive(Debug)]
pub(super) struct ReadTurns {
    light: Semaphore,
    bulk: Semaphore,
}

impl ReadTurns {
    pub(super) const fn new() -> Self {
        Self { light: Semaphore::const_new(CLIENTS_PER_ITERATION), bulk: Semaphore::const_new(1) }
    }

    /// Waits until a client may read again. `read_bytes` counts what it has read since it last
    /// waited behind the clients that send much.
    pub(super) async fn wait(&self, read_bytes: &mut usize) {
        let mut queue = &self.light;
        if *read_bytes >= BULK_BYTES {
            *read_bytes = 0;
            queue = &self.bulk;
        }
        let _turn = queue.acquire().await;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn client_that_sends_little_overtakes_bulk_senders() {
        let turns = ReadTurns::new();
        let mut counts = [BULK_BYTES, BULK_BYTES, 10];
        let mut waits = counts.each_mut().map(|count| Box::pin(turns.wait(count)));
        for wait in &mut waits {
            assert_eq!(wait.now_or_never(), None, "every client yields");
        }
        let [first_bulk, second_bulk, light] = &mut waits;
        assert_eq!(second_bulk.now_or_never(), None);
        assert_eq!(light.now_or_never(), Some(()));
        assert_eq!(first_bulk.now_or_never(), Some(()));
    }
}
