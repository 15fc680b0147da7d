//! The command `archive log`.

mod writes;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use indicatif::ProgressBar;
use jraft_archive::{ArchivedEntry, Catalog, History, Time};
use jraft_core::LogIndex;
use jraft_db::describe::Write;
use serde_json::{Value, json};

use super::when::When;
use crate::admin::{Admin, GroupChoice};
use crate::output::{Failure, Output, align_used_columns, count_of};
use crate::place::{Place, place};
use crate::progress;
use crate::sql::value_to_json;
use crate::typed::parse_duration;

/// The most writes that are shown of one entry.
const MAX_WRITES: usize = 10;
/// The most characters of a write in the table.
const MAX_CHARACTERS: usize = 160;

const NOTHING_FOUND: &str = "A command reaches the archive within 15 s. For an earlier one, use \
    `--around` or `--within`.";

pub(super) const HELP: &str = "\
List the commands around a time, with their indexes. Needs no PEERS

Use it to find a wrong command, and pass its index to `archive extract --before`:

  jraft-admin archive log s3://bucket/notes --contains delete
  jraft-admin archive log s3://bucket/notes --around '2027-01-05 10:14 +01:00' --within 30s

It shows the statements of SQLite with their parameters, the changes of the rows store, or the
commands of an `App`. ROWS omits the changes of triggers and foreign keys. TIME is in UTC, and is that
of the first mark after the command: up to a second later, or 10 s in a cluster. A command reaches the
archive within 15 s. In a cluster, --group selects a shard. If a segment is damaged, it lists the rest,
and exits with 1.";

#[derive(clap::Args, Debug)]
pub(crate) struct LogArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    archive: Place,
    /// The time: 2027-01-05T09:14:00Z, '2027-01-05 10:14 +01:00' or '10m ago' [default: the end of
    /// the archive]
    #[arg(long, value_name = "TIME")]
    around: Option<When>,
    /// How far to search before and after that time
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    within: Duration,
    /// Show only the writes that contain this text, in upper or lower case
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Show at most this many entries: those nearest to the time
    #[arg(long, value_name = "N", default_value = "50")]
    limit: NonZeroUsize,
}

impl LogArgs {
    /// Returns the start, the center and the end of the search.
    fn times(&self, catalog: &Catalog, now: Time) -> Result<[Time; 3], Failure> {
        let (start, end) =
            catalog.span().ok_or_else(|| Failure::invalid("the archive has no log yet"))?;
        let around = self.around.map_or(end, |time| time.resolve(now));
        let from = around.minus(self.within);
        let until = around.plus(self.within).min(end);
        if from > end {
            return Err(Failure::invalid(format!("the archive ends at {end}, before {from}")));
        }
        if until < start {
            return Err(Failure::invalid(format!("the archive begins at {start}, after {until}")));
        }
        Ok([from, around, until])
    }
}

/// An entry with writes that match.
struct Found {
    time: Time,
    history: History,
    shard: usize,
    index: LogIndex,
    writes: Vec<Write>,
    /// The number of further ones.
    omitted: usize,
}

/// Keeps the matching entries that are nearest to a time.
struct Search {
    around: Time,
    needle: Option<String>,
    limit: usize,
    /// By distance, and then by how far they are from the first entry after that time.
    nearest: BTreeMap<(Duration, i64), Found>,
    count: usize,
}

impl Search {
    fn visit(&mut self, entry: &ArchivedEntry<'_>) {
        let mut writes = writes::of_entry(entry);
        if let Some(needle) = &self.needle {
            writes
                .retain(|write| writes::texts(write).any(|text| normalize(&text).contains(needle)));
        }
        if writes.is_empty() {
            return;
        }
        self.count += 1;
        let omitted = writes.drain(MAX_WRITES.min(writes.len())..).count();
        let ArchivedEntry { history, shard, index, .. } = *entry;
        let start = *entry.between.start();
        let time = *entry.between.end();
        let distance = self.around.clamp(start, time).distance(self.around);
        let order = if time <= self.around { -(self.count as i64) } else { self.count as i64 };
        self.nearest
            .insert((distance, order), Found { time, history, shard, index, writes, omitted });
        if self.nearest.len() > self.limit {
            self.nearest.pop_last();
        }
    }
}

/// A statement may have other line breaks and capitals than the operator types.
fn normalize(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

impl Admin {
    pub(super) async fn archive_log(
        &self,
        args: &LogArgs,
        group: Option<&GroupChoice>,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let now = Time::now(&self.runtime.env());
        let (archive, catalog, shard) = self.open_archive(&args.archive, group, bar).await?;
        let [from, around, until] = args.times(&catalog, now)?;

        let needle = args.contains.as_deref().map(normalize);
        let limit = args.limit.get();
        let mut search = Search { around, needle, limit, nearest: BTreeMap::new(), count: 0 };
        let visit = |entry: ArchivedEntry<'_>| {
            if shard.is_none_or(|shard| shard == entry.shard) {
                search.visit(&entry);
            }
        };
        let gaps = catalog.gaps().into_iter();
        let on_progress = progress::of_copy(bar, "read");
        let damage = archive.scan(catalog, from..=until, &on_progress, visit).await?;
        let damage: Vec<_> = damage.iter().map(ToString::to_string).collect();

        let mut found: Vec<_> = search.nearest.into_values().collect();
        found.sort_by_key(|entry| (entry.time, entry.history, entry.shard, entry.index));
        let is_cluster = archive.group().is_none();
        let mut lines = if found.is_empty() { Vec::new() } else { table(&found, is_cluster) };
        let total = count_of(search.count, "command");
        let shown = if found.len() < search.count { format!("{limit} of {total}") } else { total };
        lines.push(format!("({shown} from {from} until {until})"));
        let gaps = gaps.filter(|gap| gap.after < until && gap.before.is_none_or(|end| end > from));
        let gaps = gaps.map(|gap| format!("After {}, {}.", gap.after, gap.cause));
        let missing =
            damage.iter().map(|error| format!("Commands may be missing, because {error}."));
        let advice = found.is_empty().then(|| NOTHING_FOUND.to_owned());
        let warnings: Vec<_> = gaps.chain(missing).chain(advice).collect();

        let entries: Vec<_> = found.iter().map(|entry| to_json(entry, is_cluster)).collect();
        let json = json!({
            "entries": entries,
            "total": search.count,
            "from": from.to_string(),
            "until": until.to_string(),
            "damage": damage,
        });
        let hint = (!warnings.is_empty()).then(|| warnings.join("\n"));
        Ok(Output { hint, ..Output::new(lines.join("\n"), json) }.fail_if(!damage.is_empty()))
    }
}

fn table(found: &[Found], is_cluster: bool) -> Vec<String> {
    let has_histories = found.iter().any(|entry| entry.history != found[0].history);
    let cell = |value: Option<&dyn ToString>| value.map(ToString::to_string).unwrap_or_default();
    let mut rows = vec![["TIME", "HISTORY", "SHARD", "INDEX", "ROWS", "WRITE"].map(str::to_owned)];
    for entry in found {
        let writes = entry.writes.iter().map(|write| (write.rows, writes::format(write)));
        let more = (entry.omitted > 0).then(|| (None, format!("and {} more", entry.omitted)));
        for (count, text) in writes.chain(more) {
            let ellipsis = if text.chars().count() > MAX_CHARACTERS { "..." } else { "" };
            rows.push([
                entry.time.to_string(),
                cell(has_histories.then_some(&entry.history)),
                cell(is_cluster.then_some(&entry.shard)),
                entry.index.to_string(),
                cell(count.as_ref().map(|count| count as _)),
                format!("{text:.MAX_CHARACTERS$}{ellipsis}"),
            ]);
        }
    }
    align_used_columns(rows, |column| (2..=4).contains(&column))
}

fn to_json(entry: &Found, is_cluster: bool) -> Value {
    let write_to_json = |write: &Write| {
        let values: Vec<_> = write.values.iter().map(value_to_json).collect();
        json!({ "text": write.text, "values": values, "rows": write.rows })
    };
    json!({
        "time": entry.time.to_string(),
        "history": entry.history.to_string(),
        "shard": is_cluster.then_some(entry.shard),
        "index": entry.index,
        "writes": Vec::from_iter(entry.writes.iter().map(write_to_json)),
        "omitted_writes": entry.omitted,
    })
}
