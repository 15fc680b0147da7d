//! Tests of `WorkQueue` under `shuttle`, which explores thread interleavings.

use std::sync::Arc;

use shuttle::future::block_on;

use super::support::{Call, explore, run_concurrently};
use crate::sync::{WorkQueue, thread};

/// Each item is either rejected by `push` or taken by the worker exactly once. The items of each
/// producer are taken in order.
#[test]
fn worker_drains_accepted_work_and_stops() {
    explore(3_000, || {
        let queue = Arc::new(WorkQueue::default());
        let worker_queue = Arc::clone(&queue);
        let worker = thread::spawn(move || {
            let (mut taken_items, mut batch) = (Vec::new(), Vec::new());
            // `take` waits for items, and returns `false` once the queue is closed and empty.
            while block_on(worker_queue.take(&mut batch)) {
                taken_items.append(&mut batch);
            }
            taken_items
        });
        let push = |first: u32| -> Call<Vec<u32>> {
            let queue = Arc::clone(&queue);
            Box::new(move || (first..first + 3).filter(|work| queue.push(*work).is_ok()).collect())
        };
        let close = {
            let queue = Arc::clone(&queue);
            Box::new(move || {
                queue.close();
                Vec::new()
            })
        };
        let accepted = run_concurrently([push(0), push(10), close]);
        let taken = worker.join().unwrap();
        for accepted in &accepted[..2] {
            let taken_from_producer: Vec<u32> =
                taken.iter().copied().filter(|work| accepted.contains(work)).collect();
            assert_eq!(taken_from_producer, *accepted);
        }
        assert_eq!(taken.len(), accepted.iter().map(Vec::len).sum::<usize>());
    });
}

/// `close` alone stops the worker, whether or not it is already waiting.
#[test]
fn idle_worker_stops_on_close() {
    explore(1_000, || {
        let queue = Arc::new(WorkQueue::<()>::default());
        let worker_queue = Arc::clone(&queue);
        let worker = thread::spawn(move || block_on(worker_queue.take(&mut Vec::new())));
        queue.close();
        assert!(!worker.join().unwrap());
        assert_eq!(queue.push(()), Err(()));
    });
}
