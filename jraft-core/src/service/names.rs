//! Reaches every process behind a DNS name, such as that of a headless service.

use std::net::SocketAddr;

use futures_util::future::join_all;
use jraft_spi::Endpoint;

use super::UserClient;

/// Advice for an operator whose name has led to too few processes.
pub const HEADLESS_ADVICE: &str = "Check that number. A load balancer is no seed, because it \
    hides the processes: use a headless name, which resolves to the address of each one";

/// Looks up `name`, and calls `ask` for each of its addresses. Returns at least one result.
///
/// A name often has addresses of both IP versions, while its processes listen on one. The errors of
/// a version in which nothing responds are therefore omitted, unless there is no other result.
pub async fn ask_each<T, E, F: Future<Output = Result<T, E>>>(
    client: &UserClient,
    name: &Endpoint,
    ask: impl Fn(Endpoint) -> F,
) -> Vec<Result<T, E>> {
    let addresses = client.transport().addresses(name).await;
    if addresses.len() < 2 {
        return vec![ask(name.clone()).await];
    }
    let results = join_all(addresses.iter().map(|address| ask(name.pinned_to(*address)))).await;
    let responding = addresses.iter().zip(&results).filter(|(_, result)| result.is_ok());
    let used_versions: Vec<bool> = responding.map(|(address, _)| address.is_ipv4()).collect();
    let counts = |address: &SocketAddr| {
        used_versions.is_empty() || used_versions.contains(&address.is_ipv4())
    };
    let results = addresses.iter().zip(results).filter(|(address, _)| counts(address));
    results.map(|(_, result)| result).collect()
}

/// Returns whether `name`, at which the process `responder` was reached, may have further processes
/// that DNS does not list yet.
pub fn may_hide_processes(name: &Endpoint, responder: &Endpoint) -> bool {
    !name.is_same_address(responder) && !name.host().eq_ignore_ascii_case("localhost")
}
