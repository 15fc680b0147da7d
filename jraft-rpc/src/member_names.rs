//! Verifies that a connection to a member has reached that member.
//!
//! Containers can swap their IP addresses when they restart, and DNS returns the old ones for some
//! time. A client that has resolved the host name of a member therefore starts with a ping, whose
//! bolt header has that name. A server with another name rejects it, and the client closes the
//! connection before it has sent any call. SOFAJRaft ignores the header.
//!
//! Any other name is not verified, because it may be an alias, such as that of a load balancer.

use std::collections::BTreeSet;
use std::sync::Arc;

use jraft_spi::{Endpoint, RaftError, Status};
use parking_lot::Mutex;

/// The code with which a server rejects a connection that was meant for another member.
pub(crate) const WRONG_MEMBER: RaftError = RaftError::EBADNODE;

/// The addresses that identify members.
///
/// Clones share their state. Use one instance for all ports and clients of a process.
#[derive(Clone, Debug, Default)]
pub struct MemberNames(Arc<Mutex<Names>>);

#[derive(Debug, Default)]
struct Names {
    local: BTreeSet<Endpoint>,
    remote: BTreeSet<Endpoint>,
}

impl MemberNames {
    /// Declares that this process is the member `name`.
    pub fn add_local(&self, name: &Endpoint) {
        self.0.lock().local.insert(name.clone());
    }

    /// Sets the members whose connections all clients verify. The clients of nodes verify every
    /// connection.
    pub fn set_remote(&self, names: BTreeSet<Endpoint>) {
        self.0.lock().remote = names;
    }

    pub(crate) fn is_remote(&self, name: &Endpoint) -> bool {
        self.0.lock().remote.contains(name)
    }

    /// Fails if this process has only other names for the port of the `expected` one.
    pub(crate) fn check_local(&self, expected: &Endpoint) -> Result<(), Status> {
        let names = &self.0.lock().local;
        match names.iter().find(|name| name.port() == expected.port()) {
            Some(own) if !names.contains(expected) => {
                Err(Status::new(WRONG_MEMBER, format!("the process at that address is {own}")))
            }
            _ => Ok(()),
        }
    }
}
