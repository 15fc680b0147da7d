//! Serves the requests of `protocol`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::client::Request;
use jraft_core::rpc::Identity;
use jraft_core::snapshot::{SnapshotFile, SnapshotFiles, SnapshotTable, encode_table};
use jraft_core::{LogIndex, Node};

use super::host::Host;
use super::membership::confirm_removal;
use crate::app::Sharded;
use crate::error::{Error, ErrorDetails, Result, ensure};
use crate::files::read_chunk;
use crate::placement::{Assignment, Placement, Version};
use crate::protocol::{
    FileInfo, Install, Probe, ProbeResponse, ReadSnapshot, ReleaseSnapshot, Rpc,
};
use crate::protocol::{SaveSnapshot, SavedSnapshot, Upload, encode, is_trusted};
use crate::sync::timeout;

/// How long a snapshot is kept after its last use, in case its backup was interrupted.
const SNAPSHOT_IDLE_TIME: Duration = Duration::from_secs(120);

type Sender = Option<Arc<Identity>>;

pub(super) fn register<S: Sharded>(host: &Arc<Host>) -> Result<()> {
    let allows_client = |sender: Option<&Identity>| S::allow(sender, Request::Connect);
    register_handlers(host, allows_client)
}

/// Returns whether the application lets a sender connect.
type AllowsClient = fn(Option<&Identity>) -> bool;

#[inline(never)]
fn register_handlers(host: &Arc<Host>, allows_client: AllowsClient) -> Result<()> {
    serve(host, move |host, request, sender| probe(host, request, sender, allows_client))?;
    serve(host, |host, request, _| async move { confirm_removal(&host, request).await })?;
    serve(host, install)?;
    serve(host, save_snapshot)?;
    serve(host, read_snapshot)?;
    serve(host, release_snapshot)?;
    serve(host, upload)
}

fn serve<R: Rpc, F>(
    host: &Arc<Host>,
    handler: impl Fn(Arc<Host>, R, Sender) -> F + Copy + Send + Sync + 'static,
) -> Result<()>
where
    F: Future<Output = Result<R::Response>> + Send + 'static,
{
    let weak = Arc::downgrade(host);
    Ok(host.runtime.on_request(R::NAME, R::ACCESS, move |_, request| {
        let host = weak.upgrade().filter(|host| host.directory.closed.get().is_none());
        let respond = async move {
            let host = host.ok_or_else(|| Error::Unavailable("it is shutting down".into()))?;
            let body = rmp_serde::from_slice(&request.body)
                .map_err(|error| Error::InvalidInput(ErrorDetails::from_source(error)))?;
            encode::<R>(&handler(host, body, request.identity).await?)
        };
        async { respond.await.map_err(|error| error.to_status()) }
    })?)
}

async fn probe(
    host: Arc<Host>,
    request: Probe,
    sender: Sender,
    allows_client: AllowsClient,
) -> Result<ProbeResponse> {
    let is_trusted = is_trusted(sender.as_deref());
    ensure!(is_trusted || allows_client(sender.as_deref()), AccessDenied, "access is denied");

    let own = host.directory.version();
    let may_know_more = own.is_none() || request.known.is_some_and(|known| known.supersedes(own));
    if is_trusted && let Some(address) = request.sender {
        *host.unprobed_for.lock() = Duration::ZERO;
        if may_know_more {
            host.directory.add_hint(address);
        }
    }

    let placement = host.directory.placement.get();
    let placement = placement.filter(|placement| placement.version.supersedes(request.known));
    Ok(ProbeResponse { report: host.report(), placement })
}

async fn install(host: Arc<Host>, Install(placement): Install, _: Sender) -> Result<()> {
    let Version { cluster_id, generation, .. } = placement.version;
    let is_installed = |current: &Placement| {
        current.version.cluster_id == cluster_id && current.version.generation == generation
    };
    host.directory.update(placement)?;
    ensure!(
        is_installed(&*host.directory.current()?),
        OtherCluster,
        "it has another cluster, or a later recovery"
    );

    let adopted = timeout(&host.env, Install::TIMEOUT / 2, host.wait_until(is_installed)).await;
    ensure!(adopted.is_some(), Unavailable, "it has not adopted the placement");
    Ok(())
}

async fn save_snapshot(
    host: Arc<Host>,
    SaveSnapshot(group): SaveSnapshot,
    _: Sender,
) -> Result<SavedSnapshot> {
    let node = host.node(&group)?;
    // After a linearizable read, all acknowledged writes are applied.
    node.read(|| ()).await?;
    let index = node.snapshot().await?.index;

    // The shard has another name in the cluster that restores it.
    let table = SnapshotTable { group: None, ..saved(&node, index).await?.table().clone() };
    let files = table.files.iter().map(file_info).collect::<Result<_>>()?;
    let table = encode_table(&table).map_err(|reason| Error::Failed(reason.into()))?;
    Ok(SavedSnapshot { index, table: table.into(), files })
}

fn file_info(file: &SnapshotFile) -> Result<FileInfo> {
    let (bytes, crc32) =
        file.size_and_crc.ok_or_else(|| Error::Failed("a file has no checksum".into()))?;
    Ok(FileInfo { name: file.name.clone(), bytes, crc32 })
}

/// Returns the snapshot that was saved at `index`, and keeps it for [`SNAPSHOT_IDLE_TIME`].
async fn saved(node: &Node, index: LogIndex) -> Result<Arc<dyn SnapshotFiles>> {
    let files = node.backup().await.filter(|files| files.table().last.id.index == index);
    let files = files.ok_or_else(|| {
        Error::Unavailable("a restart or another backup has replaced the snapshot".into())
    })?;
    node.keep_backup_for(SNAPSHOT_IDLE_TIME);
    Ok(files)
}

async fn read_snapshot(host: Arc<Host>, request: ReadSnapshot, _: Sender) -> Result<Bytes> {
    let ReadSnapshot { group, index, file, offset } = request;
    let files = saved(&host.node(&group)?, index).await?;
    host.runtime
        .with_disk(move |_| read_chunk(|buffer| files.read_at(&file, offset, buffer)))
        .await?
}

async fn release_snapshot(
    host: Arc<Host>,
    ReleaseSnapshot(group, index): ReleaseSnapshot,
    _: Sender,
) -> Result<()> {
    let node = host.node(&group)?;
    saved(&node, index).await?;
    node.keep_backup_for(Duration::ZERO);
    Ok(())
}

async fn upload(host: Arc<Host>, request: Upload, _: Sender) -> Result<()> {
    let Upload { directory_id, backup_id, shard, file, offset, data } = request;
    ensure!(directory_id == host.data.id, Storage, "it has lost its data directory meanwhile");
    let is_missing = host.placement()?.shards.get(shard).is_some_and(Assignment::is_missing);
    ensure!(is_missing, InvalidInput, "shard {shard} has replicas");
    host.data.upload(backup_id, shard).join_checked(&file)?.write_chunk(offset, data).await
}
