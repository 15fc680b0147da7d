//! The samples of `docs/develop/reading.md`.

use super::*;

#[tokio::test]
async fn each_kind_of_read_sees_the_write() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Counter>(&runtime).await;
    let writer = members[0].handle();
    let reader = members[1].handle();

    let (total, index) = writer.propose(5).with_index().await?;
    assert_eq!(total, 5);
    assert_eq!(reader.read(|counter| counter.0).await?, 5);
    assert_eq!(reader.read_after(index, |counter| counter.0).await?, 5); // read your writes
    let local_total = reader.read_local(|counter| counter.0).await?;
    assert_eq!(local_total, 5);

    let total_reached = reader.wait_for(|counter| (counter.0 >= 10).then_some(counter.0));
    writer.propose(7).await?;
    assert_eq!(total_reached.await?, 12);
    Ok(runtime.shutdown().await?)
}

use jraft_core::{App, AppHandle, Error};
use std::collections::{BTreeMap, VecDeque};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Jobs {
    waiting: VecDeque<u64>,
    idle_workers: VecDeque<u32>,
    assigned: BTreeMap<u32, u64>,
}

#[derive(serde::Serialize, serde::Deserialize)]
enum JobCommand {
    Add(u64),
    Ready { worker: u32, finished: Option<u64> },
}

impl App for Jobs {
    type Command = JobCommand;
    type Reply = ();

    fn apply(&mut self, command: JobCommand) {
        match command {
            JobCommand::Add(job) => self.waiting.push_back(job),
            JobCommand::Ready { worker, finished } => {
                // A repeated command changes nothing, and a restarted worker keeps its job.
                let is_current = self.assigned.get(&worker) == finished.as_ref();
                if is_current && !self.idle_workers.contains(&worker) {
                    self.assigned.remove(&worker);
                    self.idle_workers.push_back(worker);
                }
            }
        }
        if !self.idle_workers.is_empty() && !self.waiting.is_empty() {
            self.assigned.extend(self.idle_workers.pop_front().zip(self.waiting.pop_front()));
        }
    }
}

/// Reports the job that `worker` has finished, and waits for its next one.
async fn next_job(app: &AppHandle<Jobs>, worker: u32, finished: Option<u64>) -> Result<u64, Error> {
    app.propose(JobCommand::Ready { worker, finished }).await?;
    Ok(app.wait_for(move |jobs| jobs.assigned.get(&worker).copied()).await?)
}

#[tokio::test]
async fn each_job_takes_two_entries() -> TestResult {
    const WORKERS: u32 = 200;
    const JOBS: u64 = 50;
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Jobs>(&runtime).await;
    let (on_job, mut started_jobs) = tokio::sync::mpsc::channel(1);
    for (worker, member) in (0..WORKERS).zip(members.iter().cycle()) {
        let (app, on_job) = (member.handle().clone(), on_job.clone());
        tokio::spawn(async move {
            let mut finished = None;
            while let Ok(job) = next_job(&app, worker, finished).await {
                on_job.send(job).await.unwrap();
                finished = Some(job);
            }
        });
    }

    let app = members[0].handle();
    let are_all_idle = |jobs: &Jobs| (jobs.idle_workers.len() == WORKERS as usize).then_some(());
    app.wait_for(are_all_idle).await?;
    let first_index = app.node().status().committed;
    for job in 0..JOBS {
        app.propose(JobCommand::Add(job)).await?;
        assert_eq!(started_jobs.recv().await, Some(job));
    }
    app.wait_for(are_all_idle).await?;
    let entries = app.node().status().committed.0 - first_index.0;
    assert!(entries < JOBS * 5 / 2, "{entries} entries");
    Ok(runtime.shutdown().await?)
}
