//! Finds the sources of scripts by their SHA-1.
//!
//! Each machine caches the scripts that it has seen. `SCRIPT LOAD` also stores a script in the
//! first shard, because a client's next connection may reach another machine.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::shards::{OPERATION_BYTES, cross_slot};
use crate::api::{Program, Read, Script, Slots, Step, Write};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_SCRIPT_CACHE_BYTES};
use crate::memory::{Account, Charge};
use crate::resp::Reply;
use crate::router::Router;
use crate::script;

type Result = std::result::Result<Reply, Reply>;

#[derive(Default)]
pub(super) struct ScriptCache(Mutex<Sources>);

#[derive(Default)]
struct Sources {
    by_sha: HashMap<String, Bytes>,
    /// The total size of `by_sha`.
    bytes: usize,
}

impl ScriptCache {
    pub(super) fn len(&self) -> usize {
        self.0.lock().by_sha.len()
    }

    /// Caches the source of a script, or looks it up if it is absent.
    fn share(&self, script: &mut Script) {
        let mut sources = self.0.lock();
        let Some(source) = &script.source else {
            script.source = sources.by_sha.get(&script.sha).cloned();
            return;
        };
        if sources.by_sha.contains_key(&script.sha) {
            return;
        }
        if sources.bytes > MAX_SCRIPT_CACHE_BYTES {
            *sources = Sources::default();
        }
        sources.bytes += OPERATION_BYTES + source.len();
        sources.by_sha.insert(script.sha.clone(), source.clone());
    }

    /// Prepares a program for its queue. Returns `false` if it needs [`run`](Self::run) instead.
    pub(super) fn prepare(
        &self,
        router: &Router,
        program: &mut Program,
        charge: &mut Charge,
    ) -> bool {
        if router.shards.len() == 1 {
            program.slots = Slots::Several;
        }
        let mut is_complete = program.slots != Slots::None;
        for script in scripts(program) {
            let charged = source_len(script);
            self.share(script);
            is_complete &= script.source.is_some();
            charge.set(charge.bytes() + source_len(script) - charged);
        }
        is_complete && charge.bytes() <= MAX_MESSAGE_BYTES
    }

    /// Runs a program whose sources or slot are not known yet.
    pub(super) async fn run(
        &self,
        router: &Router,
        mut program: Program,
        mut charge: Charge,
    ) -> Result {
        for script in scripts(&mut program).filter(|script| script.source.is_none()) {
            self.find(router, &charge.account, script).await;
            charge.set(charge.bytes() + source_len(script));
        }
        if charge.bytes() > MAX_MESSAGE_BYTES {
            return Err(Reply::too_large("the command with its scripts", MAX_MESSAGE_BYTES));
        }

        // A program that names no keys fails with the slot that it accesses, and then runs again.
        loop {
            let queue = &router.route(program.slots).ok_or_else(cross_slot)?.programs;
            let result = queue.call(program.clone(), charge.account.charge(charge.bytes())).await;
            let (Slots::None, Err(Reply::Error(error))) = (program.slots, &result) else {
                return result;
            };
            let Some(Ok(slot)) = error.strip_prefix("MOVED ").map(str::parse) else {
                return result;
            };
            program.slots = Slots::One(slot);
        }
    }

    /// Looks up the source of a script. If the first shard is down, the client must load it again.
    async fn find(&self, router: &Router, account: &Arc<Account>, script: &mut Script) {
        self.share(script);
        let read = Read::Script(script.sha.clone());
        let charge = account.charge(OPERATION_BYTES);
        if script.source.is_none()
            && let Ok(Reply::Bulk(source)) = router.shards[0].reads.call(read, charge).await
        {
            script.source = Some(source);
            self.share(script);
        }
    }

    pub(super) async fn exists(
        &self,
        router: &Router,
        account: &Arc<Account>,
        shas: Vec<String>,
    ) -> Reply {
        let mut replies = Vec::new();
        for sha in shas {
            let mut script = Script { sha, ..Script::default() };
            self.find(router, account, &mut script).await;
            replies.push(script.source.is_some().into());
        }
        Reply::Array(replies)
    }

    pub(super) async fn load(&self, router: &Router, mut script: Script, charge: Charge) -> Result {
        script::compile(script.clone()).await.into_result()?;
        self.share(&mut script);
        let store = Write::StoreScript(script.sha.clone(), script.source.unwrap_or_default());
        // Releasing a lock must also work while the first shard is down, or its disks are full.
        drop(router.shards[0].writes.call(store, charge).await);
        Ok(Reply::string(script.sha))
    }

    pub(super) async fn flush(&self, router: &Router, charge: Charge) -> Result {
        let reply = router.shards[0].writes.call(Write::FlushScripts, charge).await?;
        *self.0.lock() = Sources::default();
        Ok(reply)
    }
}

fn source_len(script: &Script) -> usize {
    script.source.as_ref().map_or(0, Bytes::len)
}

fn scripts(program: &mut Program) -> impl Iterator<Item = &mut Script> {
    program.steps.iter_mut().filter_map(|step| match step {
        Step::Script(script) => Some(script),
        Step::Operation(_) => None,
    })
}
