//! I-22 for a guest: what ended before something else began stands before it. The log says in which order commands were carried out, so nobody
//! has to search for one.

/// An operation on a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placed {
    /// Its number.
    pub(super) number: u64,
    /// When its client began it.
    pub(super) begun: u64,
    /// When its client had an answer.
    pub(super) ended: Option<u64>,
    /// The entry of a command, or the last one that a read has seen.
    pub(super) at: u64,
    /// Whether it only reads.
    pub(super) reads: bool,
}

/// Compares the order in the log with the time.
///
/// # Errors
/// Two operations that stand in the wrong order.
pub(super) fn check_order(mut all: Vec<Placed>) -> Result<(), String> {
    let mut ended: Vec<Placed> = all.iter().filter(|op| op.ended.is_some()).copied().collect();
    ended.sort_by_key(|op| op.ended);
    all.sort_by_key(|op| op.begun);
    let mut before = ended.into_iter().peekable();
    // The one that stands last in the log of all that have ended.
    let mut last: Option<Placed> = None;
    for op in all {
        while let Some(next) = before.next_if(|other| other.ended < Some(op.begun)) {
            last = last.filter(|last| last.at > next.at).or(Some(next));
        }
        if let Some(last) = last.filter(|last| op.at < last.at) {
            let what = if op.reads { "reads the state at" } else { "is applied at" };
            return Err(format!(
                "I-22: operation {} {what} entry {}, though operation {} had ended before, at entry {}",
                op.number, op.at, last.number, last.at
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(number: u64, begun: u64, ended: Option<u64>, at: u64, reads: bool) -> Placed {
        Placed { number, begun, ended, at, reads }
    }

    #[test]
    fn what_happens_at_the_same_time_has_any_order() {
        let all = vec![op(0, 1, Some(9), 7, false), op(1, 2, Some(8), 6, false)];
        check_order(all).unwrap();
        check_order(vec![op(0, 1, None, 7, false), op(1, 5, Some(9), 6, true)]).unwrap();
    }

    #[test]
    fn what_comes_later_stands_later() {
        let write = op(0, 1, Some(3), 7, false);
        for (reads, said) in
            [(true, "reads the state at entry 6"), (false, "is applied at entry 6")]
        {
            let wrong = check_order(vec![op(1, 4, None, 6, reads), write]).unwrap_err();
            assert!(wrong.contains(said), "{wrong}");
        }
        check_order(vec![write, op(1, 4, Some(5), 7, true)]).unwrap();
    }
}
