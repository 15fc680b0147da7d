//! The queue of a lane, under many schedules.

use std::sync::Arc;

use shuttle::future::block_on;

use super::support::{Call, at_once, explore};
use crate::sync::{WorkQueue, thread};

/// What is pushed comes out once and in order, or comes back; and the lane ends.
#[test]
fn a_lane_takes_all_that_it_accepted_and_ends() {
    explore(3_000, || {
        let queue = Arc::new(WorkQueue::default());
        let lane = Arc::clone(&queue);
        let lane = thread::spawn(move || {
            let (mut all, mut some) = (Vec::new(), Vec::new());
            while block_on(lane.take(&mut some)) {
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
        let taken = lane.join().unwrap();
        for accepted in &accepted[..2] {
            let mine: Vec<u32> =
                taken.iter().copied().filter(|work| accepted.contains(work)).collect();
            assert_eq!(mine, *accepted);
        }
        assert_eq!(taken.len(), accepted.iter().map(Vec::len).sum::<usize>());
    });
}

/// Without a push after it, too, an end is noticed: by a lane that waits, and by one that comes late.
#[test]
fn an_idle_lane_ends() {
    explore(1_000, || {
        let queue = Arc::new(WorkQueue::<()>::default());
        let lane = Arc::clone(&queue);
        let lane = thread::spawn(move || block_on(lane.take(&mut Vec::new())));
        queue.close();
        assert!(!lane.join().unwrap());
        assert_eq!(queue.push(()), Err(()));
    });
}
