//! Lists of machines.

use jraft_core::Runtime;
use jraft_core::client::Client;
use jraft_core::members::Endpoint;

/// Returns a client that starts at `addresses`, which must not be empty.
///
/// # Errors
/// Fails if an address has an invalid port.
pub fn client<'a>(
    runtime: &Runtime,
    addresses: impl IntoIterator<Item = &'a Endpoint>,
) -> crate::Result<Client> {
    Ok(Client::new(runtime, &join(addresses))?)
}

/// Formats a list of addresses.
pub fn join<'a>(addresses: impl IntoIterator<Item = &'a Endpoint>) -> String {
    addresses.into_iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
}
