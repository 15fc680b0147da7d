//! The samples of `docs/develop/time.md`.

use super::*;

use jraft_core::{App, ApplyContext, GroupTime};
use std::{collections::BTreeMap, time::Duration};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Locks {
    now: GroupTime,
    held: BTreeMap<String, GroupTime>,
}

impl App for Locks {
    type Command = (String, Duration);
    type Reply = bool;

    fn apply(&mut self, (name, ttl): (String, Duration)) -> bool {
        let is_free = !self.held.contains_key(&name);
        self.held.entry(name).or_insert(self.now + ttl);
        is_free
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        self.held.retain(|_, expiry| *expiry > context.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.held.values().min().copied()
    }
}

#[tokio::test]
async fn lock_expires_without_a_command() -> TestResult {
    let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
    let members = start_three::<Locks>(&runtime).await;
    let locks = members[0].handle();
    assert!(locks.propose(("printer".into(), Duration::from_secs(3600))).await?);
    assert!(!locks.propose(("printer".into(), Duration::from_secs(3600))).await?);
    assert!(locks.propose(("scanner".into(), Duration::from_millis(50))).await?);
    locks.wait_for(|locks| (!locks.held.contains_key("scanner")).then_some(())).await?; // expired

    Ok(runtime.shutdown().await?)
}
