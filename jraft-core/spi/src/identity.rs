//! Peer identities from TLS certificates, and the access levels that requests require.

use std::fmt;

/// The access level that a request requires. Access levels are enforced only if TLS is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Any certificate that the listener accepts. For requests that neither show nor change data.
    Authenticated,
    /// Any certificate that the listener accepts, unless it is only that of a monitor or a backup
    /// job. For the requests of the application's clients.
    Anyone,
    /// A monitor, backup job, member or admin certificate. For the status and the metrics.
    Monitor,
    /// A backup job or admin certificate. For requests that copy all data.
    Backup,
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
    /// Whether the peer may read the status and the metrics.
    pub is_monitor: bool,
    /// Whether the peer may take backups, and read the status and the metrics.
    pub is_backup_job: bool,
}

impl Identity {
    /// Returns whether this identity may send a request that requires `access`.
    pub const fn has_access(&self, access: Access) -> bool {
        let is_member_or_admin = self.is_member || self.is_admin;
        let is_observer = self.is_monitor || self.is_backup_job;
        match access {
            Access::Authenticated => true,
            Access::Anyone => is_member_or_admin || !is_observer,
            Access::Monitor => is_member_or_admin || is_observer,
            Access::Backup => self.is_admin || self.is_backup_job,
            Access::MemberOrAdmin => is_member_or_admin,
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
            Self::Authenticated => "anyone",
            Self::Anyone => "clients, members and admins",
            Self::Monitor => "monitors, backup jobs, members and admins",
            Self::Backup => "backup jobs and admins",
            Self::MemberOrAdmin => "members and admins",
            Self::Member => "members",
            Self::Admin => "admins",
        })
    }
}
