//! Shuttle tests of `WorkQueue`.

use std::sync::Arc;

use shuttle::future::block_on;

use super::support::{Call, at_once, explore};
use crate::sync::{WorkQueue, thread};

/// Each item is either taken once, in order, or rejected.
#[test]
fn worker_drains_accepted_work_and_stops() {
    explore(3_000, || {
        let queue = Arc::new(WorkQueue::default());
        let worker = Arc::clone(&queue);
        let worker = thread::spawn(move || {
            let (mut all, mut some) = (Vec::new(), Vec::new());
            while block_on(worker.take(&mut some)) {
                all.append(&mut some);
            }
            all
        });
        let push = |from: u32| -> Call<Vec<u32>> {
            let queue = Arc::clone(&queue);
            Box::new(move || (from..from + 3).filter(|work| queue.push(*work).is_ok()).collect())
        };
        let close = {
            let queue = Arc::clone(&queue);
            Box::new(move || {
                queue.close();
                Vec::new()
            })
        };
        let accepted = at_once([push(0), push(10), close]);
        let taken = worker.join().unwrap();
        for accepted in &accepted[..2] {
            let mine: Vec<u32> =
                taken.iter().copied().filter(|work| accepted.contains(work)).collect();
            assert_eq!(mine, *accepted);
        }
        assert_eq!(taken.len(), accepted.iter().map(Vec::len).sum::<usize>());
    });
}

/// `close` alone stops the worker, whether or not it is already waiting.
#[test]
fn idle_worker_stops_on_close() {
    explore(1_000, || {
        let queue = Arc::new(WorkQueue::<()>::default());
        let worker = Arc::clone(&queue);
        let worker = thread::spawn(move || block_on(worker.take(&mut Vec::new())));
        queue.close();
        assert!(!worker.join().unwrap());
        assert_eq!(queue.push(()), Err(()));
    });
}
