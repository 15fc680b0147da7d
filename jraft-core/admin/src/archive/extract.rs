//! The command `archive extract`.

use std::path::Path;

use indicatif::ProgressBar;
use jraft_archive::{Archive, Extracted, Goal, History, Time};
use jraft_core::LogIndex;
use jraft_core::internal::health::format_bytes;
use serde_json::json;

use super::when::When;
use crate::admin::{Admin, GroupChoice};
use crate::output::{Failure, Output, count_of};
use crate::place::{Place, place};
use crate::progress;

pub(super) const HELP: &str = "\
Write a backup of the state at some time, or just before a command. Needs no PEERS

  jraft-admin archive extract s3://bucket/notes ./newest
  jraft-admin archive extract s3://bucket/notes ./before --until '2027-01-05 10:14 +01:00'
  jraft-admin archive extract s3://bucket/notes ./before --before 4711
  jraft-admin archive extract s3://bucket/shop ./shard --before 4711 --group 3

The result is an ordinary backup. Restore it with `recover_from` or `cluster restore`, or convert it
with `backup-to-sqlite`. A time selects the last mark before it. A group has one each second, and a
cluster every 10 s. A time that the archive lacks is an error, which names the nearest that it has.";

#[derive(clap::Args, Debug)]
pub(crate) struct ExtractArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    archive: Place,
    /// The backup to write: a new directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    dir: Place,
    /// Omit every write that began at or after this time: 2027-01-05T09:14:00Z, '2027-01-05 10:14
    /// +01:00' or '10m ago' [default: the end of the archive]
    #[arg(long, value_name = "TIME")]
    until: Option<When>,
    /// Omit the entry with this index, as `archive log` shows it, and all later ones. In a cluster,
    /// this needs --group, and writes the backup of only that shard
    #[arg(long, value_name = "INDEX", conflicts_with = "until", value_parser = parse_index)]
    before: Option<u64>,
    /// The history, if several fit, as after a restore. `archive status` shows them
    #[arg(long, value_name = "ID")]
    history: Option<History>,
}

fn parse_index(text: &str) -> Result<u64, &'static str> {
    text.trim().parse().ok().ok_or("expected an index from `archive log`; a time needs `--until`")
}

impl Admin {
    pub(super) async fn extract(
        &self,
        args: &ExtractArgs,
        group: Option<&GroupChoice>,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let now = Time::now(&self.runtime.env());
        let (archive, catalog, shard) = self.open_archive(&args.archive, group, bar).await?;
        let goal = match (args.before, shard, archive.group()) {
            (Some(_), None, None) => {
                return Err(Failure::invalid(
                    "each shard has its own indexes: add `--group SHARD`",
                ));
            }
            (None, Some(_), _) => {
                return Err(Failure::invalid("a time selects all shards: omit `--group`"));
            }
            (Some(index), ..) => Goal::Before(shard.unwrap_or_default(), LogIndex(index)),
            (None, ..) => args.until.map_or(Goal::End, |until| Goal::Until(until.resolve(now))),
        };
        let extract = async |dir: &Path| {
            let on_progress = progress::of_copy(bar, "extracted");
            let extracted = archive.extract(catalog, goal, args.history, dir, &on_progress).await?;
            Ok(output(&archive, shard, &extracted))
        };
        self.write_backup(&args.dir, bar, extract).await
    }
}

fn output(archive: &Archive, shard: Option<usize>, extracted: &Extracted) -> Output {
    let Extracted { history, last, has_until, lacks_from, bytes, damage } = extracted;
    let subject = match (archive.group(), shard) {
        (Some(name), _) => format!("group {name} up to entry {}", last[0]),
        (None, Some(shard)) => format!("shard {shard} up to entry {}", last[0]),
        (None, None) => count_of(last.len(), "shard"),
    };
    let lacks = format!("no write that began after {lacks_from}");
    let instant = match *has_until {
        Some(until) if until >= *lacks_from => format!("as of {until}"),
        Some(until) => {
            format!("with every write that was acknowledged before {until}, and {lacks}")
        }
        None => format!("with {lacks}"),
    };
    let damage: Vec<_> = damage.iter().map(ToString::to_string).collect();
    let json = json!({
        "group": archive.group(),
        "history": history.to_string(),
        "indexes": last,
        "has_writes_before": has_until.map(|time| time.to_string()),
        "lacks_writes_after": lacks_from.to_string(),
        "bytes": bytes,
        "damage": damage,
    });
    let text = format!("extracted {subject} ({})\n{instant}", format_bytes(*bytes));
    let hint = (!damage.is_empty())
        .then(|| format!("The backup is intact, but the archive is not:\n{}", damage.join("\n")));
    Output { hint, ..Output::new(text, json) }
}
