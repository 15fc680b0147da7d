//! I-22 for a guest: what ended before something else began stands before it. The log says in which order commands were carried out, so nobody
//! has to search for one.

/// An operation on a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    /// Its number.
    pub(crate) number: u64,
    /// When its client began it.
    pub(crate) begun: u64,
    /// When its client had an answer.
    pub(crate) ended: Option<u64>,
    /// The entry of a command, or the last one that a read has seen.
    pub(crate) at: u64,
    /// Whether it only reads.
    pub(crate) reads: bool,
}

/// Compares the order in the log with the time.
///
/// # Errors
/// Two operations that stand in the wrong order.
pub(crate) fn check_order(mut all: Vec<LogPosition>) -> Result<(), String> {
    let mut ended: Vec<LogPosition> = all.iter().filter(|op| op.ended.is_some()).copied().collect();
    ended.sort_by_key(|op| op.ended);
    all.sort_by_key(|op| op.begun);
    let mut before = ended.into_iter().peekable();
    // The one that stands last in the log of all that have ended.
    let mut last: Option<LogPosition> = None;
    for op in all {
        while let Some(next) = before.next_if(|other| other.ended < Some(op.begun)) {
            last = last.filter(|last| last.at > next.at).or(Some(next));
        }
        if let Some(last) = last.filter(|last| op.at < last.at) {
            let verb = if op.reads { "reads the state at" } else { "is applied at" };
            return Err(format!(
                "I-22: operation {} {verb} entry {}, though operation {} had ended before, at entry {}",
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
