//! Data structures for the linearizability search: a time-ordered list of calls and returns from
//! which operations can be removed and restored, and a bit set of the removed operations.

/// The position of the sentinel, which is both the start and the end of the list.
const END: usize = 0;

/// A list element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A call, with the position of its operation in the input of [`Events::new`].
    Call(usize),
    /// A return, with its time.
    Return(u64),
}

struct Node {
    event: Event,
    previous: usize,
    next: usize,
}

/// The positions of one operation's events in the list.
#[derive(Clone, Copy)]
struct Positions {
    call_position: usize,
    return_position: usize,
}

/// A doubly linked list in a vector. Positions are stable across removals.
pub(super) struct Events {
    nodes: Vec<Node>,
    /// The positions of each operation.
    positions: Vec<Positions>,
}

impl Events {
    /// Builds the list from each operation's invocation and return times.
    pub(super) fn new(spans: &[(u64, u64)]) -> Self {
        let mut order = Vec::with_capacity(2 * spans.len());
        for (operation, &(invoked, returned)) in spans.iter().enumerate() {
            assert!(
                invoked <= returned,
                "operation returned at {returned}, before its invocation at {invoked}"
            );
            // The tuples are `(time, is_return, operation)`. At equal times calls sort before
            // returns, so that the operations count as concurrent.
            order.push((invoked, false, operation));
            order.push((returned, true, operation));
        }
        order.sort_unstable();

        let length = order.len();
        let mut positions =
            vec![Positions { call_position: END, return_position: END }; spans.len()];
        let mut nodes = vec![Node { event: Event::Return(u64::MAX), previous: length, next: 1 }];
        for (index, (time, is_return, operation)) in order.into_iter().enumerate() {
            let position = index + 1;
            let event = if is_return {
                positions[operation].return_position = position;
                Event::Return(time)
            } else {
                positions[operation].call_position = position;
                Event::Call(operation)
            };
            nodes.push(Node { event, previous: index, next: (position + 1) % (length + 1) });
        }
        // In an empty list, the sentinel is its own successor.
        nodes[END].next %= length + 1;
        Self { nodes, positions }
    }

    /// Returns the position of the first remaining event.
    pub(super) fn first(&self) -> usize {
        self.next(END)
    }

    /// Returns the position after `position`.
    pub(super) fn next(&self, position: usize) -> usize {
        self.nodes[position].next
    }

    /// Returns the event at `position`. The sentinel is a return at time `u64::MAX`.
    pub(super) fn at(&self, position: usize) -> Event {
        self.nodes[position].event
    }

    /// Returns the position of the call of `operation`.
    pub(super) fn call_position(&self, operation: usize) -> usize {
        self.positions[operation].call_position
    }

    /// Removes the call and return of `operation`.
    pub(super) fn remove(&mut self, operation: usize) {
        let Positions { call_position, return_position } = self.positions[operation];
        self.unlink(call_position);
        self.unlink(return_position);
    }

    /// Restores `operation`. Operations must be restored in reverse order of removal.
    pub(super) fn restore(&mut self, operation: usize) {
        let Positions { call_position, return_position } = self.positions[operation];
        self.link(return_position);
        self.link(call_position);
    }

    fn unlink(&mut self, position: usize) {
        let Node { previous, next, .. } = self.nodes[position];
        self.nodes[previous].next = next;
        self.nodes[next].previous = previous;
    }

    fn link(&mut self, position: usize) {
        let Node { previous, next, .. } = self.nodes[position];
        self.nodes[previous].next = position;
        self.nodes[next].previous = position;
    }
}

/// A set of small numbers.
#[derive(Clone)]
pub(super) struct Bits(Vec<u64>);

/// A lossless compact form of a [`Bits`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Packed {
    /// The number of leading words whose bits are all set.
    full_words: usize,
    /// The words that follow them, without trailing zero words.
    rest: Box<[u64]>,
}

impl Bits {
    /// Creates an empty set for numbers below `length`.
    pub(super) fn new(length: usize) -> Self {
        Self(vec![0; length.div_ceil(64)])
    }

    /// Toggles `number`.
    pub(super) fn flip(&mut self, number: usize) {
        self.0[number / 64] ^= 1 << (number % 64);
    }

    /// Returns whether this is a subset of `superset`, which must have the same capacity.
    pub(super) fn is_subset(&self, superset: &Self) -> bool {
        self.0.iter().zip(&superset.0).all(|(word, superset_word)| word & !superset_word == 0)
    }

    /// Returns the set in a compact form, for use as a map key. The search removes operations
    /// nearly in order, so the set is mostly a run of ones followed by a run of zeros.
    pub(super) fn packed(&self) -> Packed {
        let full_words = self.0.iter().take_while(|word| **word == u64::MAX).count();
        let end = self.0.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        Packed { full_words, rest: self.0[full_words.min(end)..end].into() }
    }
}
