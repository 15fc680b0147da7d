//! Checks linearizability (invariant `linearizability`) for the application under test.
//!
//! A general checker must search for a valid order of the operations. Here the log already gives
//! that order, so it suffices to compare it with real time: if operation A completed before
//! operation B was invoked, A must not come after B in the log.

/// An operation with its real-time interval and its position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoggedOperation {
    /// The number that identifies the operation in error messages.
    pub(crate) number: u64,
    /// The invocation time.
    pub(crate) invoked_at: u64,
    /// The time of the reply, if there was one.
    pub(crate) completed_at: Option<u64>,
    /// For a command, its log index. For a read, the index of the last command that it observed.
    pub(crate) index: u64,
    /// Whether the operation is a read.
    pub(crate) is_read: bool,
}

/// Checks that the log order is consistent with the real-time order.
///
/// # Errors
/// Returns a message that describes two operations that are in the wrong order.
pub(crate) fn check_order(mut ops: Vec<LoggedOperation>) -> Result<(), String> {
    let mut completed: Vec<LoggedOperation> =
        ops.iter().filter(|op| op.completed_at.is_some()).copied().collect();
    completed.sort_by_key(|op| op.completed_at);
    ops.sort_by_key(|op| op.invoked_at);
    let mut completed_before = completed.into_iter().peekable();
    // Of the operations that completed before `op` was invoked, the one with the highest log index.
    let mut latest: Option<LoggedOperation> = None;
    for op in ops {
        while let Some(next) =
            completed_before.next_if(|other| other.completed_at < Some(op.invoked_at))
        {
            if latest.is_none_or(|latest| latest.index <= next.index) {
                latest = Some(next);
            }
        }
        if let Some(latest) = latest.filter(|latest| op.index < latest.index) {
            let verb = if op.is_read { "reads the state at" } else { "is applied at" };
            return Err(format!(
                "linearizability: operation {} {verb} entry {}, but began after operation {} had \
                 completed at entry {}",
                op.number, op.index, latest.number, latest.index
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `times` holds the invocation time and the completion time.
    fn command(number: u64, times: (u64, Option<u64>), index: u64) -> LoggedOperation {
        let (invoked_at, completed_at) = times;
        LoggedOperation { number, invoked_at, completed_at, index, is_read: false }
    }

    fn read(number: u64, times: (u64, Option<u64>), index: u64) -> LoggedOperation {
        LoggedOperation { is_read: true, ..command(number, times, index) }
    }

    #[test]
    fn accepts_any_order_of_concurrent_operations() {
        let ops = vec![command(0, (1, Some(9)), 7), command(1, (2, Some(8)), 6)];
        check_order(ops).unwrap();
        check_order(vec![command(0, (1, None), 7), read(1, (5, Some(9)), 6)]).unwrap();
    }

    #[test]
    fn rejects_order_that_contradicts_real_time() {
        let write = command(0, (1, Some(3)), 7);
        for (is_read, expected) in
            [(true, "reads the state at entry 6"), (false, "is applied at entry 6")]
        {
            let later = LoggedOperation { is_read, ..command(1, (4, None), 6) };
            let error = check_order(vec![later, write]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        check_order(vec![write, read(1, (4, Some(5)), 7)]).unwrap();
    }
}
