//! The Java class names of SOFAJRaft's messages. Any other name denotes an application message.

/// The Java package of all SOFAJRaft message classes.
const PACKAGE: &str = "com.alipay.sofa.jraft.rpc.";

macro_rules! classes {
    ($($name:ident $short:literal,)+) => {
        /// A SOFAJRaft message class. Its Java name identifies the message type on the wire.
        #[allow(missing_docs, reason = "the variants are named after the messages")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Class { $($name,)+ }

        impl Class {
            /// All classes, both requests and responses.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// Returns the fully qualified Java class name, as sent on the wire.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => concat!("com.alipay.sofa.jraft.rpc.", $short),)+ }
            }

            /// Returns the class with this fully qualified name, or `None` if the name is unknown.
            pub fn find(name: &[u8]) -> Option<Self> {
                let name = name.strip_prefix(PACKAGE.as_bytes())?;
                $(if name == $short.as_bytes() { return Some(Self::$name); })+
                None
            }
        }
    };
}

classes! {
    AppendEntriesRequest "RpcRequests$AppendEntriesRequest",
    AppendEntriesResponse "RpcRequests$AppendEntriesResponse",
    PingRequest "RpcRequests$PingRequest",
    ErrorResponse "RpcRequests$ErrorResponse",
    RequestVoteRequest "RpcRequests$RequestVoteRequest",
    RequestVoteResponse "RpcRequests$RequestVoteResponse",
    TimeoutNowRequest "RpcRequests$TimeoutNowRequest",
    TimeoutNowResponse "RpcRequests$TimeoutNowResponse",
    InstallSnapshotRequest "RpcRequests$InstallSnapshotRequest",
    InstallSnapshotResponse "RpcRequests$InstallSnapshotResponse",
    ReadIndexRequest "RpcRequests$ReadIndexRequest",
    ReadIndexResponse "RpcRequests$ReadIndexResponse",
    GetFileRequest "RpcRequests$GetFileRequest",
    GetFileResponse "RpcRequests$GetFileResponse",
    GetLeaderRequest "CliRequests$GetLeaderRequest",
    GetLeaderResponse "CliRequests$GetLeaderResponse",
    GetPeersRequest "CliRequests$GetPeersRequest",
    GetPeersResponse "CliRequests$GetPeersResponse",
    AddPeerRequest "CliRequests$AddPeerRequest",
    AddPeerResponse "CliRequests$AddPeerResponse",
    RemovePeerRequest "CliRequests$RemovePeerRequest",
    RemovePeerResponse "CliRequests$RemovePeerResponse",
    ChangePeersRequest "CliRequests$ChangePeersRequest",
    ChangePeersResponse "CliRequests$ChangePeersResponse",
    ResetPeerRequest "CliRequests$ResetPeerRequest",
    SnapshotRequest "CliRequests$SnapshotRequest",
    TransferLeaderRequest "CliRequests$TransferLeaderRequest",
    AddLearnersRequest "CliRequests$AddLearnersRequest",
    RemoveLearnersRequest "CliRequests$RemoveLearnersRequest",
    ResetLearnersRequest "CliRequests$ResetLearnersRequest",
    LearnersOpResponse "CliRequests$LearnersOpResponse",
}

impl Class {
    /// Returns the name without its package and outer class, such as `PingRequest`.
    pub fn short_name(self) -> &'static str {
        self.name().rsplit('$').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_sofajraft() {
        for class in Class::ALL {
            assert_eq!(Class::find(class.name().as_bytes()), Some(*class));
        }
        // The expected lengths are taken from frames that SOFAJRaft sent.
        assert_eq!(Class::PingRequest.name().len(), 49);
        assert_eq!(Class::AppendEntriesResponse.name().len(), 59);
        assert_eq!(Class::GetLeaderRequest.name().len(), 54);
        assert_eq!(Class::LearnersOpResponse.name().len(), 56);
        assert_eq!(Class::PingRequest.short_name(), "PingRequest");
    }

    #[test]
    fn unknown_names_are_not_found() {
        let ping = Class::PingRequest.name();
        for name in ["", PACKAGE, &ping.to_lowercase(), &format!("{ping}\0"), &ping[1..], "x"] {
            assert_eq!(Class::find(name.as_bytes()), None, "{name}");
        }
        let mut invalid_utf8 = ping.as_bytes().to_vec();
        invalid_utf8.push(0xff);
        assert_eq!(Class::find(&invalid_utf8), None);
    }
}
