//! The table of medians, and the CSV that `chart.py` reads.

use std::io::{self, Write};

use super::case::Case;
use super::footprint::{Footprint, MemberFootprint};

/// The result of one case in one round.
pub(super) struct Row {
    pub(super) library: String,
    pub(super) case: Case,
    pub(super) ops_per_s: f64,
    /// The quantiles 0.5, 0.99 and 0.999.
    pub(super) latency_us: [u64; 3],
    /// The CPU time of all processes per acknowledged call.
    pub(super) cpu_us: f64,
    /// The number of calls that were rejected or had an unknown outcome.
    pub(super) failed: u64,
}

pub(super) fn write_csv(out: &mut impl Write, rows: &[Row]) -> io::Result<()> {
    writeln!(out, "library,case,ops_per_s,p50_us,p99_us,p999_us,cpu_us,failed")?;
    for Row { library, case, ops_per_s, latency_us: [p50, p99, p999], cpu_us, failed } in rows {
        writeln!(out, "{library},{case},{ops_per_s:.0},{p50},{p99},{p999},{cpu_us:.2},{failed}")?;
    }
    Ok(())
}

/// Writes one line for each case and library. `failed` is the sum over the rounds.
pub(super) fn write_medians(out: &mut impl Write, rows: &[Row]) -> io::Result<()> {
    writeln!(
        out,
        "{:27} {:16} {:>9} {:>17} {:>7} {:>7} {:>8} {:>7} {:>6}",
        "case", "library", "calls/s", "range", "p50 us", "p99 us", "p99.9 us", "cpu us", "failed"
    )?;
    let mut rows: Vec<_> = rows.iter().collect();
    let order = rows.clone();
    rows.sort_by_key(|row| {
        let case = order.iter().position(|other| other.case == row.case);
        (case, order.iter().position(|other| other.library == row.library))
    });
    for rounds in rows.chunk_by(|a, b| a.case == b.case && a.library == b.library) {
        let Row { case, library, .. } = rounds[0];
        let [min, ops, max] = min_median_max(rounds.iter().map(|row| row.ops_per_s));
        let [p50, p99, p999] =
            [0, 1, 2].map(|i| min_median_max(rounds.iter().map(|row| row.latency_us[i] as f64))[1]);
        let [_, cpu, _] = min_median_max(rounds.iter().map(|row| row.cpu_us));
        let failed: u64 = rounds.iter().map(|row| row.failed).sum();
        let range = format!("{min:.0}-{max:.0}");
        writeln!(
            out,
            "{case:27} {library:16} {ops:9.0} {range:>17} {p50:7.0} {p99:7.0} {p999:8.0} \
             {cpu:7.2} {failed:6}"
        )?;
    }
    Ok(())
}

/// A value of a member: its heading in the table, its column in the CSV, and its decimal places.
type Column = (&'static str, &'static str, usize, fn(&MemberFootprint) -> f64);

const MEMBER_COLUMNS: [Column; 5] = [
    ("leaders", "leaders", 0, |member| member.leaders.into()),
    ("idle cpu %", "idle_cpu_percent", 1, |member| member.idle_cpu),
    ("idle MiB", "rss_mib", 0, |member| member.rss_mib),
    ("threads", "threads", 0, |member| member.threads as f64),
    ("peak MiB", "peak_rss_mib", 0, |member| member.peak_rss_mib),
];

/// Writes one line for each round and library.
pub(super) fn write_footprints(out: &mut impl Write, footprints: &[Footprint]) -> io::Result<()> {
    write!(out, "\n{:16} {:>8} {:>11}", "library", "start ms", "failover ms")?;
    for (heading, ..) in MEMBER_COLUMNS {
        write!(out, " {heading:>14}")?;
    }
    for Footprint { library, start, failover, members } in footprints {
        let failover = failover.map_or_else(|| "-".to_owned(), |time| time.as_millis().to_string());
        write!(out, "\n{library:16} {:8} {failover:>11}", start.as_millis())?;
        for (_, _, places, value) in MEMBER_COLUMNS {
            let values = members.iter().map(|member| format!("{:.places$}", value(member)));
            write!(out, " {:>14}", values.collect::<Vec<_>>().join("/"))?;
        }
    }
    writeln!(out)
}

pub(super) fn write_footprint_csv(
    out: &mut impl Write,
    footprints: &[Footprint],
) -> io::Result<()> {
    let columns = MEMBER_COLUMNS.map(|(_, column, ..)| column).join(",");
    writeln!(out, "library,start_ms,failover_ms,{columns}")?;
    for Footprint { library, start, failover, members } in footprints {
        let failover = failover.map(|time| time.as_millis().to_string()).unwrap_or_default();
        let maximums = MEMBER_COLUMNS.map(|(_, _, places, value)| {
            format!("{:.places$}", members.iter().map(value).fold(0.0, f64::max))
        });
        writeln!(out, "{library},{},{failover},{}", start.as_millis(), maximums.join(","))?;
    }
    Ok(())
}

/// `values` must not be empty.
fn min_median_max(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    [values[0], values[last / 2].midpoint(values[last.div_ceil(2)]), values[last]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_even_count_is_the_midpoint() {
        assert_eq!(min_median_max([9.0, 1.0, 2.0].into_iter()), [1.0, 2.0, 9.0]);
        assert_eq!(min_median_max([9.0, 1.0, 4.0, 2.0].into_iter()), [1.0, 3.0, 9.0]);
    }
}
