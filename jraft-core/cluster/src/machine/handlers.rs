//! Serves the requests of `protocol`.

use std::sync::Arc;

use jraft_core::client::Request;
use jraft_core::rpc::{Access, Identity};

use super::host::Host;
use super::import;
use super::membership::confirm_removal;
use crate::app::Sharded;
use crate::error::{Error, ErrorDetails, Result, ensure};
use crate::placement::{Assignment, Placement, Version};
use crate::protocol::{
    Install, Probe, ProbeResponse, Process, RecentEvents, Report, Rpc, Upload, call, encode,
    is_trusted,
};
use crate::sync::timeout;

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
    serve(host, |host, RecentEvents, _| async move { Ok(host.events.lock().clone().into()) })?;
    serve(host, install)?;
    serve(host, |host, chunk, _| async move { import::receive(&host, chunk).await })?;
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
    let may_monitor = sender.as_ref().is_none_or(|sender| sender.has_access(Access::Monitor));
    ensure!(may_monitor || allows_client(sender.as_deref()), AccessDenied, "access is denied");

    let own = host.directory.version();
    let may_know_more = own.is_none() || request.known.is_some_and(|known| known.supersedes(own));
    let mut is_sender_duplicate = false;
    if is_trusted && let Some(process) = request.sender {
        is_sender_duplicate = is_duplicate(&host, &process).await;
        if may_know_more {
            host.directory.add_hint(process.address);
        }
    }

    // The placement of an earlier generation may prove that a recovery was outdated.
    let is_news = |own: Version| {
        own.supersedes(request.known)
            || request.known.is_some_and(|known| {
                known.cluster_id == own.cluster_id && known.generation != own.generation
            })
    };
    let placement = host.directory.placement.get().filter(|placement| is_news(placement.version));
    Ok(ProbeResponse { report: host.report(), placement, is_sender_duplicate })
}

/// Returns whether this machine reaches another process at the address of `sender`.
async fn is_duplicate(host: &Host, sender: &Process) -> bool {
    let is_other =
        |report: &Report| report.address == sender.address && report.process_id != sender.id;
    if sender.address == host.me {
        return is_other(&host.report());
    }
    if !host.directory.report(&sender.address).is_ok_and(|report| is_other(&report)) {
        return false;
    }
    // The last report may be from before a restart.
    let request = Probe { sender: None, known: host.directory.version() };
    let response =
        timeout(&host.env, Probe::TIMEOUT / 2, call(&host.runtime, &sender.address, &request))
            .await;
    matches!(response, Some(Ok(response)) if is_other(&response.report))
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

async fn upload(host: Arc<Host>, request: Upload, _: Sender) -> Result<()> {
    let Upload { directory_id, backup_id, shard, file, offset, data } = request;
    ensure!(directory_id == host.data.id, Storage, "it has lost its data directory meanwhile");
    let is_missing = host.placement()?.shards.get(shard).is_some_and(Assignment::is_missing);
    ensure!(is_missing, InvalidInput, "shard {shard} has replicas");
    host.data.upload(backup_id, shard).join_checked(&file)?.write_chunk(offset, data).await
}
