//! Sends AppendEntries responses in request order, separately for each pair of leader and follower
//! (SOFAJRaft's `AppendEntriesRequestProcessor`). The test `sends_responses_in_request_order`
//! checks the order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// The response queues of one connection. In Bolt, SOFAJRaft's RPC protocol, the header of an
/// AppendEntries frame identifies the leader and the follower. That header is the key of this map.
#[derive(Debug)]
pub(super) struct ResponseOrder<T> {
    pairs: BTreeMap<Bytes, PairQueue<T>>,
    /// At this many pairs, the empty queues are removed before another is added.
    cleanup_len: usize,
}

#[derive(Debug)]
struct PairQueue<T> {
    /// The sequence number of the first element of `responses`.
    first_sequence: u64,
    responses: VecDeque<Option<T>>,
}

/// The position of one response in the queue of its pair.
#[derive(Clone, Debug)]
pub(super) struct Position {
    pair: Bytes,
    sequence: u64,
}

impl<T> ResponseOrder<T> {
    pub(super) const fn new() -> Self {
        Self { pairs: BTreeMap::new(), cleanup_len: MAX_IDLE_PAIRS }
    }

    /// Reserves the position for the response to a new request.
    pub(super) fn reserve(&mut self, header: &Bytes) -> Position {
        if let Some(pair) = self.pairs.get_mut(header) {
            pair.responses.push_back(None);
            let sequence = pair.first_sequence + pair.responses.len() as u64 - 1;
            return Position { pair: header.clone(), sequence };
        }
        if self.pairs.len() >= self.cleanup_len {
            self.pairs.retain(|_, pair| !pair.responses.is_empty());
            // Doubling keeps the cost per request constant when many groups are busy.
            self.cleanup_len = MAX_IDLE_PAIRS.max(2 * self.pairs.len());
        }
        // Copy the key, so that it does not keep the entire frame in memory.
        let key = Bytes::copy_from_slice(header);
        self.pairs.insert(
            key.clone(),
            PairQueue { first_sequence: 0, responses: VecDeque::from([None]) },
        );
        Position { pair: key, sequence: 0 }
    }

    /// Stores a response, and calls `send` for each response that no longer waits for an earlier
    /// one.
    pub(super) fn fill(&mut self, position: &Position, response: T, mut send: impl FnMut(T)) {
        let Some(pair) = self.pairs.get_mut(&position.pair) else { return };
        let cell = position
            .sequence
            .checked_sub(pair.first_sequence)
            .and_then(|offset| usize::try_from(offset).ok());
        let Some(cell) = cell.and_then(|offset| pair.responses.get_mut(offset)) else { return };
        *cell = Some(response);
        while let Some(Some(_)) = pair.responses.front() {
            pair.first_sequence += 1;
            if let Some(response) = pair.responses.pop_front().flatten() {
                send(response);
            }
        }
    }

    /// Removes the queue of `position` if it is empty.
    pub(super) fn remove_if_idle(&mut self, position: &Position) {
        if self.pairs.get(&position.pair).is_some_and(|pair| pair.responses.is_empty()) {
            self.pairs.remove(&position.pair);
        }
    }
}

/// Up to this many pairs always keep their queues.
const MAX_IDLE_PAIRS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    // SOFAJRaft: AppendEntriesRequestProcessorTest.testSendSequenceResponse
    #[test]
    fn sends_responses_in_request_order() {
        let mut order = ResponseOrder::new();
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        let positions = [order.reserve(&a), order.reserve(&a), order.reserve(&b)];
        let last_position = order.reserve(&a);
        let mut sent = Vec::new();
        order.fill(&positions[1], 1, |response| sent.push(response));
        assert!(sent.is_empty());
        order.fill(&positions[2], 2, |response| sent.push(response));
        assert_eq!(sent, [2]);
        order.fill(&positions[0], 0, |response| sent.push(response));
        assert_eq!(sent, [2, 0, 1]);
        order.fill(&last_position, 3, |response| sent.push(response));
        assert_eq!(sent, [2, 0, 1, 3]);
    }

    // SOFAJRaft:
    // AppendEntriesRequestProcessorTest.testGetPeerRequestContextRemovePeerRequestContext
    #[test]
    fn drops_ordering_state_of_idle_peer_pairs() {
        let mut order = ResponseOrder::new();
        let pending_position = order.reserve(&Bytes::from_static(b"open"));
        for i in 0..10_000_u32 {
            let position = order.reserve(&Bytes::copy_from_slice(&i.to_be_bytes()));
            order.fill(&position, 0, drop);
        }
        assert!(order.pairs.len() <= MAX_IDLE_PAIRS + 1, "{}", order.pairs.len());
        let mut sent = 0;
        order.fill(&pending_position, 7, |response| sent = response);
        assert_eq!(sent, 7);
    }
}
