//! Peer identities from TLS certificates, and the access levels that requests require.

use std::fmt;

/// The access level that a request requires. Access levels are enforced only if TLS is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Any certificate that the listener accepts.
    Anyone,
    /// A member or admin certificate. For read-only requests.
    MemberOrAdmin,
    /// A member certificate. For Raft protocol requests.
    Member,
    /// An admin certificate. For requests that modify a group.
    Admin,
}

/// The identity of a connection's remote end, derived from its certificate.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The certificate's URI and DNS names. May be empty.
    pub names: Vec<String>,
    /// Whether the peer may act as a member. This applies to all groups on the listener that
    /// accepted the connection.
    pub is_member: bool,
    /// Whether the peer may send admin requests. This applies to all groups on the listener that
    /// accepted the connection.
    pub is_admin: bool,
}

impl Identity {
    /// Returns whether this identity may send a request that requires `access`.
    pub const fn has_access(&self, access: Access) -> bool {
        match access {
            Access::Anyone => true,
            Access::MemberOrAdmin => self.is_member || self.is_admin,
            Access::Member => self.is_member,
            Access::Admin => self.is_admin,
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.names[..] {
            [] => f.write_str("a peer whose certificate has no names"),
            names => f.write_str(&names.join(", ")),
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Anyone => "anyone",
            Self::MemberOrAdmin => "members and admins",
            Self::Member => "members",
            Self::Admin => "admins",
        })
    }
}
