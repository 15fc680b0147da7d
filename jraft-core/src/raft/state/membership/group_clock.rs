//! `GroupClock`: the median of the voters' wall clocks, as their leader knows them. A clock that is wrong by years moves it by what the others differ.

use jraft_spi::env::MonoTime;

/// The leader keeps how far each wall clock is ahead of its own monotonic clock, in milliseconds. So nothing moves when its own wall clock is set.
///
/// The median of all voters is the own wall clock if that is between the two clocks in the middle of the others, and else the nearer one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupClock {
    low: i64,
    high: i64,
}

impl GroupClock {
    /// From what the other voters' clocks are ahead. With an even number of voters, the lower one of the two clocks in the middle counts.
    pub(crate) fn new(mut others: Vec<i64>) -> Self {
        others.sort_unstable();
        let middle = others.len() / 2;
        Self {
            low: middle.checked_sub(1).map_or(i64::MIN, |below| others[below]),
            high: others.get(middle).copied().unwrap_or(i64::MAX),
        }
    }

    /// Milliseconds since 1970, when the own clocks show this.
    pub(crate) fn at(self, now: MonoTime, wall_ms: u64) -> u64 {
        let offset = offset(wall_ms, now).clamp(self.low, self.high);
        offset.saturating_add(millis(now)).max(0).cast_unsigned()
    }
}

/// How far a wall clock is ahead of the monotonic one.
pub(crate) fn offset(wall_ms: u64, now: MonoTime) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX).saturating_sub(millis(now))
}

const fn millis(now: MonoTime) -> i64 {
    (now.as_nanos() / 1_000_000).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_with_the_own_clock_is_that_of_all() {
        let now = MonoTime::from_nanos(5_000_000_000);
        let clocks = [7_000, 9_000, 1, 8_000, u64::MAX, 8_500, 0];
        for count in 1..=clocks.len() {
            for own in 0..count {
                let mut all = clocks[..count].to_vec();
                let wall = all.remove(own);
                let clock = GroupClock::new(all.iter().map(|wall| offset(*wall, now)).collect());
                all.push(wall);
                all.sort_unstable();
                let median = all[(count - 1) / 2].min(i64::MAX as u64);
                assert_eq!(clock.at(now, wall), median, "{wall} of {all:?}");
            }
        }
    }
}
