//! Linearizability (I-22) for the application under test. The log already gives the order of
//! commands, so no search is needed: an operation that completed before another began must not come
//! after it in the log.

/// An operation with its real-time interval and its position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    /// The number of the operation.
    pub(crate) number: u64,
    /// The invocation time.
    pub(crate) begun: u64,
    /// The time of the reply, if there was one.
    pub(crate) ended: Option<u64>,
    /// The log index of a command, or of the last command that a read observed.
    pub(crate) at: u64,
    /// Whether the operation is a read.
    pub(crate) reads: bool,
}

/// Checks that the log order is consistent with the real-time order.
///
/// # Errors
/// Describes two operations that are in the wrong order.
pub(crate) fn check_order(mut all: Vec<LogPosition>) -> Result<(), String> {
    let mut ended: Vec<LogPosition> = all.iter().filter(|op| op.ended.is_some()).copied().collect();
    ended.sort_by_key(|op| op.ended);
    all.sort_by_key(|op| op.begun);
    let mut before = ended.into_iter().peekable();
    // The completed operation with the highest log index.
    let mut last: Option<LogPosition> = None;
    for op in all {
        while let Some(next) = before.next_if(|other| other.ended < Some(op.begun)) {
            last = last.filter(|last| last.at > next.at).or(Some(next));
        }
        if let Some(last) = last.filter(|last| op.at < last.at) {
            let verb = if op.reads { "reads the state at" } else { "is applied at" };
            return Err(format!(
                "I-22: operation {} {verb} entry {}, but began after operation {} had \
                 completed at entry {}",
                op.number, op.at, last.number, last.at
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(number: u64, begun: u64, ended: Option<u64>, at: u64, reads: bool) -> LogPosition {
        LogPosition { number, begun, ended, at, reads }
    }

    #[test]
    fn accepts_any_order_of_concurrent_operations() {
        let all = vec![op(0, 1, Some(9), 7, false), op(1, 2, Some(8), 6, false)];
        check_order(all).unwrap();
        check_order(vec![op(0, 1, None, 7, false), op(1, 5, Some(9), 6, true)]).unwrap();
    }

    #[test]
    fn rejects_order_that_contradicts_real_time() {
        let write = op(0, 1, Some(3), 7, false);
        for (reads, expected) in
            [(true, "reads the state at entry 6"), (false, "is applied at entry 6")]
        {
            let error = check_order(vec![op(1, 4, None, 6, reads), write]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        check_order(vec![write, op(1, 4, Some(5), 7, true)]).unwrap();
    }
}
