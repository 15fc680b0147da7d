//! Joins a base and the entries after it to an ordinary backup.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::TryStreamExt;
use jraft_cluster::admin::{Admin, shard_dir};
use jraft_core::LogIndex;
use jraft_core::backup::{self, Description, Target};
use jraft_core::internal::archive::Extension;
use jraft_core::internal::health::list;
use jraft_core::internal::{RuntimeExt, TargetExt};
use jraft_core::snapshot::SnapshotTable;

use crate::archive::Archive;
use crate::catalog::{Catalog, Chain, Period};
use crate::error::{Error, Result};
use crate::goal::{Goal, Point};
use crate::names::{BaseName, History, SegmentName};
use crate::segment::SegmentReader;
use crate::store::OnProgress;
use crate::time::Time;

/// A backup that was extracted from an archive.
#[derive(Debug)]
pub struct Extracted {
    /// The history that it belongs to.
    pub history: History,
    /// The last index of each of its shards. A group has one.
    pub last: Vec<LogIndex>,
    /// It has every write that was acknowledged before this time, if that is known.
    pub has_until: Option<Time>,
    /// It has no write that began at or after this time.
    pub lacks_from: Time,
    /// The size of its files.
    pub bytes: u64,
    /// The damaged objects whose contents were also in others.
    pub damage: Vec<Error>,
}

/// The objects from which a point is made.
struct Route {
    base: BaseName,
    segments: Vec<SegmentName>,
}

/// One attempt to write a backup.
struct Extraction<'a> {
    archive: &'a Archive,
    target: &'a Target,
    point: &'a Point,
    /// The one shard of a cluster that is wanted, if it is not all.
    only_shard: Option<usize>,
}

impl Archive {
    /// Writes the state `goal` to the new directory `dir`, as an ordinary backup. For an entry of a
    /// cluster, that is the backup of its shard alone.
    ///
    /// # Errors
    /// Fails if the archive lacks that state, or has it in several histories and `history` is
    /// `None`. Also fails if an object is damaged, and no other has its contents. `dir` is then no
    /// backup, and the call can be repeated.
    pub async fn extract(
        &self,
        mut catalog: Catalog,
        goal: Goal,
        history: Option<History>,
        dir: &Path,
        on_progress: OnProgress<'_>,
    ) -> Result<Extracted> {
        let mut damage = Vec::new();
        let point = loop {
            match self.find(&catalog, goal, history).await {
                Ok(point) => break point,
                // Without its last segment, the archive would silently end earlier.
                Err(error) if self.exclude(&mut catalog, &error) && !matches!(goal, Goal::End) => {
                    damage.push(error)
                }
                Err(error) => {
                    return Err(with_periods(damage.into_iter().next().unwrap_or(error), &catalog));
                }
            }
        };
        let only_shard = match goal {
            Goal::Before(shard, _) if self.group().is_none() => Some(shard),
            _ => None,
        };
        let target = Target::create(&self.runtime, dir).await?;
        let extraction = Extraction { archive: self, target: &target, point: &point, only_shard };
        let extracted = extraction.run(&mut catalog, damage, on_progress).await?;
        target.complete().await?;
        Ok(extracted)
    }
}

/// Adds to the `error` of a damaged object what `catalog` can restore without that.
fn with_periods(mut error: Error, catalog: &Catalog) -> Error {
    let describe = |period: &Period| format!("{} to {}", period.from, period.until);
    let periods = list(catalog.periods().iter().map(describe));
    if let Error::Damaged { problem, .. } = &mut error
        && !periods.is_empty()
    {
        *problem += &format!(". Without it, `--until` can be {periods}");
    }
    error
}

impl Route {
    /// Returns the route from the newest base, if `catalog` has any.
    fn to(point: &Point, catalog: &Catalog) -> Option<Self> {
        let reaches = |chain: &Chain| chain.history() == point.history && chain.last >= point.end;
        let chain = catalog.chains().into_iter().find(reaches)?;
        let base = *chain.bases.iter().rfind(|base| base.position <= point.base_limit)?;
        let mut reached = base.position;
        let is_needed = |name: &SegmentName| std::mem::replace(&mut reached, name.last) < point.end;
        let segments = chain.segments_after(base.position).take_while(is_needed).collect();
        Some(Self { base, segments })
    }
}

impl Extraction<'_> {
    /// Tries each route, because an older base or another writer may have what is damaged.
    async fn run(
        &self,
        catalog: &mut Catalog,
        mut damage: Vec<Error>,
        on_progress: OnProgress<'_>,
    ) -> Result<Extracted> {
        while let Some(route) = Route::to(self.point, catalog) {
            let error = match self.follow(&route, catalog, on_progress).await {
                Ok(bytes) => {
                    let Point { history, has_until, lacks_from, .. } = *self.point;
                    let last = self.point.shards.values().map(|(_, last)| *last).collect();
                    return Ok(Extracted { history, last, has_until, lacks_from, bytes, damage });
                }
                Err(error) => error,
            };
            self.target.clear().await?;
            if !self.archive.exclude(catalog, &error) {
                return Err(error);
            }
            damage.push(error);
        }
        let no_base = || Error::Invalid("the archive has no base before that instant".to_owned());
        Err(with_periods(damage.into_iter().next().unwrap_or_else(no_base), catalog))
    }

    /// Writes the backup, and returns its size.
    async fn follow(
        &self,
        route: &Route,
        catalog: &Catalog,
        on_progress: OnProgress<'_>,
    ) -> Result<u64> {
        let prefix = self.only_shard.map(|shard| shard_dir(shard) + "/").unwrap_or_default();
        let files = catalog.bases[&route.base].iter().filter(|(name, _)| name.starts_with(&prefix));
        let mut done: u64 = files.map(|(_, size)| size).sum();
        let total = done + route.segments.iter().map(|name| catalog.segments[name]).sum::<u64>();

        let mut shards = self.load_base(route.base, &|bytes, _| on_progress(bytes, total)).await?;
        let description =
            backup::describe(&self.archive.runtime, self.target.staging_dir()).await?;
        let mut segments =
            SegmentReader::open_all(&self.archive.root, route.segments.iter().copied());
        while let Some(segment) = segments.try_next().await? {
            let size = catalog.segments[&segment.name];
            self.append(segment, &mut shards, |bytes| on_progress(done + bytes, total)).await?;
            done += size;
        }
        self.finish(shards, description).await
    }

    fn dir_of(&self, shard: usize) -> PathBuf {
        let is_whole_cluster = self.archive.group().is_none() && self.only_shard.is_none();
        let dir = self.target.staging_dir();
        if is_whole_cluster { dir.join(shard_dir(shard)) } else { dir.to_owned() }
    }

    /// Downloads and verifies the wanted shards of `base`.
    async fn load_base(
        &self,
        base: BaseName,
        on_progress: OnProgress<'_>,
    ) -> Result<BTreeMap<usize, Extension>> {
        let runtime = &self.archive.runtime;
        let dir = self.target.staging_dir();
        let folder = self.archive.root.join(base);
        let folder =
            self.only_shard.map_or_else(|| folder.clone(), |shard| folder.join(shard_dir(shard)));
        folder.download_backup(runtime, dir, on_progress).await?;

        let mut shards = BTreeMap::new();
        for (&shard, &(history, last)) in &self.point.shards {
            let table = backup::verify(runtime, self.dir_of(shard), Arc::new(|_| {})).await;
            let table = table.map_err(|error| {
                folder.damage(format!(
                    "is damaged: {}",
                    folder.name_original(&error.to_string(), dir)
                ))
            })?;
            if table.last.history_id.current != history || table.last.id.index > last {
                return Err(folder.damage("is damaged: it does not match its name"));
            }
            shards.insert(shard, Extension::new(self.dir_of(shard), table)?);
        }
        Ok(shards)
    }

    async fn append(
        &self,
        mut segment: SegmentReader,
        shards: &mut BTreeMap<usize, Extension>,
        on_progress: impl Fn(u64),
    ) -> Result<()> {
        let mut bytes = 0;
        while let Some((shard, batch)) = segment.next().await? {
            bytes += batch.bytes().len() as u64;
            on_progress(bytes);
            let Some(mut extension) = shards.remove(&shard) else { continue };
            let (_, last) = self.point.shards[&shard];
            let append = self
                .archive
                .runtime
                .with_disk(move |disk| extension.append(disk, &batch, last).map(|()| extension));
            let extension = append.await?.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => self
                    .archive
                    .root
                    .join(segment.name)
                    .damage(format!("is of another log: {error}")),
                _ => io::Error::other(format!("{}: {error}", self.dir_of(shard).display())).into(),
            })?;
            shards.insert(shard, extension);
        }
        Ok(())
    }

    /// Writes the tables and the description. `description` is that of a group's base.
    async fn finish(
        &self,
        shards: BTreeMap<usize, Extension>,
        description: Option<Description>,
    ) -> Result<u64> {
        let runtime = &self.archive.runtime;
        let raised: Vec<_> = shards.values().filter_map(Extension::raised_versions).collect();
        let amend = |description: &mut Description| {
            let time = self.point.has_until.unwrap_or(self.point.lacks_from).to_system_time();
            description.taken_at = humantime::format_rfc3339_seconds(time).to_string();
            for versions in &raised {
                let Description { app_version, protocol_version, .. } = description;
                *app_version = Some(versions.app_version).max(*app_version);
                *protocol_version = Some(versions.protocol_version).max(*protocol_version);
            }
        };

        let mut tables = Vec::new();
        for (shard, extension) in shards {
            let (_, last) = self.point.shards[&shard];
            assert_eq!(extension.last().index, last, "a route must lead to its point");
            tables.push(runtime.with_disk(|disk| extension.finish(disk)).await??);
        }
        if let Some(mut description) = description {
            amend(&mut description);
            self.target.store_description(description).await?;
        } else if self.archive.group().is_none() && self.only_shard.is_none() {
            let dir = self.target.staging_dir().to_owned();
            Admin::new(runtime, /* seeds */ "")?.amend_manifest(dir, &tables, amend).await?;
        }
        Ok(tables.iter().map(SnapshotTable::bytes).sum())
    }
}
