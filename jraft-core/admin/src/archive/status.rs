//! The command `archive status`.

use std::time::Duration;

use indicatif::ProgressBar;
use jraft_archive::{Gap, Period, Time};
use jraft_core::internal::health::{format_bytes, format_duration};
use serde_json::{Value, json};

use crate::admin::{Admin, GroupChoice};
use crate::output::{Failure, Output, align_used_columns, count_of};
use crate::place::{Place, place};
use crate::typed::parse_duration;

pub(super) const HELP: &str = "\
Show which times can be restored. Exits with 1 if the newest is too old. Needs no PEERS

  jraft-admin archive status s3://bucket/notes --max-age 10m

It lists the archive, and asks neither the archiver nor the members. The archive of an idle group
advances every five minutes. Earlier gaps are shown, but do not change the exit status. It reads no
checksums: `archive extract` does.";

const STALE_HINT: &str = "Check that `archive run` is running, and read its log.";

#[derive(clap::Args, Debug)]
pub(crate) struct StatusArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(value_parser = place())]
    archive: Place,
    /// How old the newest state that can be restored may be
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    max_age: Duration,
}

impl Admin {
    pub(super) async fn archive_status(
        &self,
        args: &StatusArgs,
        group: Option<&GroupChoice>,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let (archive, catalog, _) = self.open_archive(&args.archive, group, bar).await?;
        let now = Time::now(&self.runtime.env());
        let until = catalog.restorable_until();
        let age = until.map(|until| until.distance(now));
        let is_stale = age.is_none_or(|age| age > args.max_age);
        let verdict = describe_end(until, now, is_stale);

        let periods = catalog.periods();
        let gaps = catalog.gaps();
        let bases = catalog.base_count();
        let segments = catalog.segment_count();
        let contents = format!(
            "The archive of {} has {} and {} ({}).",
            archive.subject(),
            count_of(bases, "base"),
            count_of(segments, "segment"),
            format_bytes(catalog.bytes())
        );
        let mut lines = vec![verdict, contents];
        if !periods.is_empty() {
            lines.push(String::new());
            lines.extend(table(&periods, /* has_indexes */ archive.group().is_some()));
        }
        lines.extend(gaps.iter().map(describe_gap));
        let json = json!({
            "group": archive.group(),
            "stale": is_stale,
            "age_ms": age.map(|age| age.as_millis() as u64),
            "bases": bases,
            "segments": segments,
            "bytes": catalog.bytes(),
            "periods": Vec::from_iter(periods.iter().map(period_to_json)),
            "gaps": Vec::from_iter(gaps.iter().map(gap_to_json)),
        });
        let hint = is_stale.then(|| STALE_HINT.to_owned());
        Ok(Output { hint, ..Output::new(lines.join("\n"), json) }.fail_if(is_stale))
    }
}

fn describe_end(until: Option<Time>, now: Time, is_stale: bool) -> String {
    let Some(until) = until else { return "Empty: nothing can be restored yet.".to_owned() };
    let verdict = if is_stale { "Stale" } else { "Up to date" };
    let direction = if until <= now { "ago" } else { "ahead of this machine's clock" };
    let distance = format_duration(until.distance(now));
    format!(
        "{verdict}: the newest state that can be restored is of {until}, {distance} {direction}."
    )
}

fn table(periods: &[Period], has_indexes: bool) -> Vec<String> {
    let mut rows = vec![["FROM", "UNTIL", "HISTORY", "ENTRIES"].map(str::to_owned)];
    for Period { history, from, until, first, last } in periods {
        let entries = if has_indexes { format!("{first} to {last}") } else { String::new() };
        rows.push([from.to_string(), until.to_string(), history.to_string(), entries]);
    }
    align_used_columns(rows, |_| false)
}

fn describe_gap(Gap { after, before, cause }: &Gap) -> String {
    match before {
        Some(before) => format!("gap from {after} until {before}: {cause}"),
        None => format!("gap since {after}: {cause}, and no base follows yet"),
    }
}

fn period_to_json(Period { history, from, until, first, last }: &Period) -> Value {
    json!({
        "history": history.to_string(),
        "from": from.to_string(),
        "until": until.to_string(),
        "first": first,
        "last": last,
    })
}

fn gap_to_json(Gap { after, before, cause }: &Gap) -> Value {
    json!({ "from": after.to_string(), "until": before.map(|time| time.to_string()), "cause": cause })
}
