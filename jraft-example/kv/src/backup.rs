//! Saves all keys to a directory, and loads them into a new cluster.
//!
//! A backup has a file of MessagePack [`Record`]s for each shard, and a manifest that is written
//! last. It is loaded with ordinary writes, so the new cluster may have another number of shards.

use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use jraft_core::Runtime;
use jraft_core::client::GroupClient;
use jraft_core::members::Endpoint;
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;

use crate::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::memory::Budget;
use crate::placement::{self, Group, Placement};
use crate::resp::Reply;
use crate::router::Router;
use crate::shard::api::{
    Answer, Condition, Query, Record, SetReply, ShardApi, Ttl, TtlChange, Write,
};
use crate::{Result, unix_ms};

const MANIFEST: &str = "manifest.json";
const FORMAT: u32 = 1;
/// The number of shards that are saved at a time.
const CONCURRENT_SHARDS: usize = 4;
/// The bytes of keys and values that a restore writes at a time.
const RESTORE_BATCH_BYTES: usize = 4 << 20;

/// A complete backup.
pub struct Backup {
    dir: PathBuf,
    manifest: Manifest,
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    format: u32,
    id: u64,
    shards: Vec<ShardFile>,
}

#[derive(Serialize, Deserialize, Default)]
struct ShardFile {
    keys: u64,
    bytes: u64,
    /// The checksum of the file, followed by `keys` in big-endian order.
    crc32: u32,
}

impl ShardFile {
    /// Completes the checksum. It covers `keys`, because a restore reads only that many records.
    fn checksum(&self, mut content: crc32fast::Hasher) -> u32 {
        content.update(&self.keys.to_be_bytes());
        content.finalize()
    }
}

fn shard_path(dir: &Path, shard: usize) -> PathBuf {
    dir.join(format!("shard{shard:02}.msgpack"))
}

impl Backup {
    /// Saves each shard to `dir`, as of some moment during the call. `progress` counts shards.
    ///
    /// # Errors
    /// Fails if `dir` is not empty or not writable, or if a shard has no quorum.
    pub async fn save(
        runtime: &Runtime,
        placement: &Placement,
        dir: &Path,
        progress: &ProgressBar,
    ) -> Result<Self> {
        fs_err::create_dir_all(dir)?;
        if fs_err::read_dir(dir)?.next().is_some() {
            return Err(format!("{} is not empty", dir.display()).into());
        }
        let save = |shard: u16| async move {
            let file = save_shard(runtime, placement, shard, &shard_path(dir, shard.into())).await;
            progress.inc(1);
            file
        };
        let shards = stream::iter((0..).take(placement.shards.len())).map(save);
        let shards = shards.buffered(CONCURRENT_SHARDS).try_collect().await?;
        let manifest = Manifest { format: FORMAT, id: fastrand::u64(..1 << 53), shards };
        let mut file = fs_err::File::create(dir.join(MANIFEST))?;
        file.write_all(&serde_json::to_vec_pretty(&manifest)?)?;
        file.sync_all()?;
        fs_err::File::open(dir)?.sync_all()?;
        Ok(Self { dir: dir.to_owned(), manifest })
    }

    /// Reads the manifest of the backup in `dir`.
    ///
    /// # Errors
    /// Fails if the backup was interrupted, or has an unknown format.
    pub fn open(dir: &Path) -> Result<Self> {
        let incomplete = |error: &dyn std::fmt::Display| {
            format!("{} is not a complete backup: {error}", dir.display())
        };
        let bytes = fs_err::read(dir.join(MANIFEST)).map_err(|error| incomplete(&error))?;
        let manifest: Manifest =
            serde_json::from_slice(&bytes).map_err(|error| incomplete(&error))?;
        if manifest.format != FORMAT {
            return Err(
                format!("{} has the unknown format {}", dir.display(), manifest.format).into()
            );
        }
        Ok(Self { dir: dir.to_owned(), manifest })
    }

    /// Returns a random number that identifies this backup.
    pub const fn id(&self) -> u64 {
        self.manifest.id
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        self.manifest.shards.iter().map(|file| file.keys).sum()
    }

    /// Returns the size of the files.
    pub fn bytes(&self) -> u64 {
        self.manifest.shards.iter().map(|file| file.bytes).sum()
    }

    /// Reads all files and compares their checksums. This blocks. `progress` counts bytes.
    ///
    /// # Errors
    /// Fails if a file is missing or corrupt.
    pub fn verify(&self, progress: &ProgressBar) -> Result<()> {
        for (shard, expected) in self.manifest.shards.iter().enumerate() {
            let path = shard_path(&self.dir, shard);
            let mut file = BufReader::with_capacity(1 << 20, fs_err::File::open(&path)?);
            let mut hasher = crc32fast::Hasher::new();
            while let bytes @ [_, ..] = file.fill_buf()? {
                hasher.update(bytes);
                let len = bytes.len();
                file.consume(len);
                progress.inc(len as u64);
            }
            if expected.checksum(hasher) != expected.crc32 {
                return Err(format!("{} is corrupt: wrong checksum", path.display()).into());
            }
        }
        Ok(())
    }

    /// Writes all keys to a cluster that serves no clients. It is safe to repeat after a failure.
    /// `progress` counts keys. `on_retry` receives each error that is retried.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub async fn restore(
        &self,
        router: &Router,
        progress: &ProgressBar,
        on_retry: impl Fn(&str),
    ) -> Result<()> {
        for (shard, ShardFile { keys, .. }) in self.manifest.shards.iter().enumerate() {
            let mut file = BufReader::new(fs_err::File::open(shard_path(&self.dir, shard))?);
            let mut remaining = *keys;
            while remaining > 0 {
                let records = block_in_place(|| read_records(&mut file, remaining))?;
                while let Err(error) = write_records(router, &records).await {
                    on_retry(&error);
                    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                }
                remaining -= records.len() as u64;
                progress.inc(records.len() as u64);
            }
        }
        Ok(())
    }
}

/// Saves a shard from the first replica that completes it.
async fn save_shard(
    runtime: &Runtime,
    placement: &Placement,
    shard: u16,
    path: &Path,
) -> Result<ShardFile> {
    let (name, mut errors) = (placement.name(Group::Shard(shard)), Vec::new());
    let assignment = &placement.shards[usize::from(shard)];
    let mut replicas: Vec<&Endpoint> = assignment.hosts().collect();
    fastrand::shuffle(&mut replicas);
    // The shard may have moved since `placement` was read, so finally try the other machines.
    let others = placement.machines.keys().filter(|id| !assignment.is_hosted_on(id));
    let mut candidates: Vec<&Endpoint> = replicas.into_iter().chain(others).collect();
    let survey = placement::Survey::take(runtime, placement).await;
    candidates.sort_by_key(|id| !survey.is_up(id));
    for machine in candidates {
        // All pages must come from the same replica.
        let client =
            placement::client(runtime, [machine])?.discovery(false).group(name.as_str())?;
        match export(&client, path).await? {
            Ok(file) => return Ok(file),
            Err(error) => errors.push(format!("{machine}: {error}")),
        }
    }
    Err(format!("cannot back up {name}:\n  {}", errors.join("\n  ")).into())
}

/// Writes the pages of one replica to `path`. The inner error is the replica's.
async fn export(
    client: &GroupClient<ShardApi>,
    path: &Path,
) -> Result<std::result::Result<ShardFile, String>> {
    let (mut file, mut hasher) = (fs_err::File::create(path)?, crc32fast::Hasher::new());
    let (id, mut number, mut summary) = (fastrand::u64(..), 0, ShardFile::default());
    loop {
        let page = match client.query(Query::Export { id, page: number }).await {
            Ok(Answer::Page(page)) => page,
            Ok(_) => return Ok(Err("it has restarted".into())),
            Err(error) => return Ok(Err(error.to_string())),
        };
        if page.is_empty() {
            block_in_place(|| file.sync_all())?;
            return Ok(Ok(ShardFile { crc32: summary.checksum(hasher), ..summary }));
        }
        number += 1;
        let mut bytes = Vec::new();
        page.iter().try_for_each(|record| rmp_serde::encode::write(&mut bytes, record))?;
        block_in_place(|| file.write_all(&bytes))?;
        hasher.update(&bytes);
        summary.keys += page.len() as u64;
        summary.bytes += bytes.len() as u64;
    }
}

fn read_records(file: &mut impl std::io::Read, max_count: u64) -> Result<Vec<Record>> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    while (records.len() as u64) < max_count && bytes < RESTORE_BATCH_BYTES {
        let record: Record = rmp_serde::from_read(&mut *file)?;
        if record.0.len() > MAX_KEY_BYTES || record.1.len() > MAX_VALUE_BYTES {
            return Err("the backup has a key or value that exceeds the limit".into());
        }
        bytes += size_of::<Record>() + record.0.len() + record.1.len();
        records.push(record);
    }
    Ok(records)
}

async fn write_records(router: &Router, records: &[Record]) -> std::result::Result<(), String> {
    let (budget, now) = (Budget::new(usize::MAX), unix_ms());
    let write = |Record(key, value, expiry): Record| {
        let shard = router.shard_of(resp_rs::cluster::hash_slot(&key));
        let charge = budget.charge(key.len() + value.len());
        let write = match expiry {
            None => Write::Put(key, value),
            // The new groups have their own time, so only the date is meaningful.
            Some(expiry) => {
                let ttl = TtlChange::Set(Ttl::until(expiry.unix_ms, now));
                Write::Set {
                    key,
                    value,
                    condition: Condition::Always,
                    ttl,
                    reply: SetReply::Status,
                }
            }
        };
        router.write(shard, write, charge)
    };
    let mut result = Ok(());
    for response in records.iter().cloned().map(write).collect::<Vec<_>>() {
        match response.await {
            Ok((Reply::Error(error), _)) => result = Err(error),
            Ok(_) => {}
            Err(error) => result = Err(error.to_string()),
        }
    }
    result
}
