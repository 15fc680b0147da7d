//! Who sent a request, where certificates tell it, and what that allows.

use std::fmt;

/// What a request needs of its sender. Without certificates everybody may do everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Any certificate that the port accepts.
    Anyone,
    /// That of a member or of an admin: for requests that show and do not change.
    MemberOrAdmin,
    /// That of a member: for requests of the protocol.
    Member,
    /// That of an admin: for requests that change a group.
    Admin,
}

/// Who is at the other end of a connection, as its certificate says.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The URIs and DNS names of the certificate. There may be none.
    pub names: Vec<String>,
    /// Whether it may speak as a member of the groups of this port.
    pub is_member: bool,
    /// Whether it may change these groups.
    pub is_admin: bool,
}

impl Identity {
    /// Whether it may send a request that needs this.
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
            [] => f.write_str("somebody whose certificate has no names"),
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
