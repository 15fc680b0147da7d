//! `why`: why the leader changed, from what the members remember.

use std::fs;
use std::path::PathBuf;

use jraft_core::admin::{
    Cause, Diagnosis, MemberRecords, Record, explain, explain_no_leader, timeline,
};
use jraft_core::report::in_millis;
use jraft_core::{RaftError, Status};
use serde_json::json;

use super::args::WhyArgs;
use super::commands::Tool;
use super::output::{Failure, Report};

impl Tool {
    pub(crate) async fn why(&self, args: &WhyArgs) -> Result<Report, Failure> {
        let told = match &args.file[..] {
            [] => Told::new(self.cli.get_records(&self.group, &self.peers).await),
            files => Told::read(files)?,
        };
        if told.records.is_empty() {
            let text = format!("no member of {} returned any records{}", self.group, told.gaps());
            return Err(Failure::question(Status::new(RaftError::EAGAIN, text)));
        }
        let newest = told.records.iter().map(|record| record.at).max().unwrap_or_default();
        let from = args.since.map_or(0, |span| newest.saturating_sub(in_millis(span)));
        if args.timeline {
            let records = timeline(&told.records);
            let lines = records.iter().filter(|record| record.at >= from).map(Record::to_string);
            let text = lines.collect::<Vec<_>>().join("\n");
            return Ok(Report::new(text + &told.gaps(), json!({ "records": records })));
        }
        let mut stories = explain(&told.records);
        stories.retain(|story| story.at >= from);
        if args.since.is_none() {
            stories.drain(..stories.len().saturating_sub(args.last));
        }
        Ok(told.report(explain_no_leader(&told.records).as_ref(), &stories))
    }
}

/// What is known, and who says nothing.
struct Told {
    records: Vec<Record>,
    missing: Vec<String>,
    /// A member that could remember something does not answer.
    is_silent: bool,
}

impl Told {
    fn new(members: Vec<MemberRecords>) -> Self {
        let mut told = Self { records: Vec::new(), missing: Vec::new(), is_silent: false };
        for MemberRecords { peer, records, .. } in members {
            match records {
                Ok(records) => told.records.extend(records),
                Err(why) if why.is(RaftError::ENOENT) => {
                    told.missing.push(format!("{peer} remembers nothing: {}", why.message()));
                }
                Err(why) if why.is(RaftError::EINVAL) => {
                    told.is_silent = true;
                    told.missing.push(format!("{peer} is left out: {}", why.message()));
                }
                Err(why) => {
                    told.is_silent = true;
                    told.missing.push(format!("{peer} does not tell: {}", why.message()));
                }
            }
        }
        told
    }

    /// Lines that make no record are skipped: the last one may be torn.
    fn read(files: &[PathBuf]) -> Result<Self, Failure> {
        let mut told = Self::new(Vec::new());
        for path in files {
            let text = fs::read(path).map_err(|error| {
                let text = format!("{}: {error}", path.display());
                Failure::question(Status::new(RaftError::ENOENT, text))
            })?;
            let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            let before = told.records.len();
            let mut count = 0;
            for line in lines {
                count += 1;
                told.records.extend(serde_json::from_slice::<Record>(line));
            }
            let skipped = count - (told.records.len() - before);
            if skipped > 0 {
                told.missing.push(format!("{}: {skipped} lines skipped", path.display()));
            }
        }
        Ok(told)
    }

    fn gaps(&self) -> String {
        self.missing.iter().map(|line| format!("\n{line}")).collect()
    }

    /// What is wrong now comes first.
    fn report(&self, no_leader: Option<&Diagnosis>, stories: &[Diagnosis]) -> Report {
        let texts: Vec<String> = no_leader.into_iter().chain(stories).map(tell).collect();
        let text = match &texts[..] {
            [] => "no change of leaders is remembered. `status` says who leads".to_owned(),
            texts => texts.join("\n\n"),
        };
        let json = json!({ "no_leader": no_leader, "stories": stories, "missing": self.missing });
        let mut told = no_leader.into_iter().chain(stories);
        let is_unknown = told.any(|story| story.code == Cause::Unknown);
        let exit = match () {
            () if is_unknown => Failure::UNKNOWN,
            () if self.is_silent => Failure::REFUSED,
            () => 0,
        };
        Report { exit, ..Report::new(text + &self.gaps(), json) }
    }
}

fn tell(story: &Diagnosis) -> String {
    let facts: String = story.facts.iter().map(|fact| format!("\n  {fact}")).collect();
    let advice = match story.code {
        Cause::Unknown => String::new(),
        code => format!("\nWhat to do: see `{code}` in docs/operations.md"),
    };
    format!("{}{facts}{advice}", story.text)
}
