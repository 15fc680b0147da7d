//! A full disk: what makes room there, and what need not wait for it any more.

use jraft_spi::LogIndex;

use super::*;

fn reset(ticket: u64, next: u64) -> Command {
    let write = Write::Log(LogChange::Reset(LogIndex(next)));
    Command::Write { slot: 0, writes: vec![(write, WriteId(ticket))] }
}

#[test]
fn old_entries_go_although_new_ones_wait_for_room() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().room = Some(0);
    carry_out(&mut worker, write_of(0, 7, 1));
    carry_out(&mut worker, Command::Compact { slot: 0, first_kept: LogIndex(5) });
    assert_eq!((worker.waiting.len(), &*engine.0.lock().forgotten), (1, &[LogIndex(5)][..]));
}

#[test]
fn a_log_that_begins_anew_needs_no_room_for_what_it_forgets() {
    let engine = SlowEngine::default();
    let (mut worker, [ear, _]) = worker(&engine);
    engine.0.lock().room = Some(0);
    carry_out(&mut worker, write_of(0, 1, 1));
    carry_out(&mut worker, write_of(0, 2, 1));
    carry_out(&mut worker, reset(3, 100));
    worker.sync();
    assert_eq!((worker.waiting.len(), &*engine.0.lock().forgotten), (0, &[LogIndex(100)][..]));
    // Term and vote are kept, and what came later waits for them.
    carry_out(&mut worker, write_of(0, 4, 1));
    carry_out(&mut worker, save_of(0, 5));
    carry_out(&mut worker, reset(6, 200));
    assert_eq!(worker.waiting.len(), 2);
    assert_eq!(heard(&ear).2, [WriteId(1), WriteId(4)]);
}
