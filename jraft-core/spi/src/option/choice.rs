//! Options whose value is one of several named modes.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::value::OptionValue;

/// Defines an enum option. Each variant lists one or more spellings: all of them are parsed, and
/// the first is displayed.
macro_rules! choice {
    (
        $(#[$attribute:meta])*
        pub enum $choice:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $name:literal $(| $other:literal)*,)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub enum $choice {
            $($(#[$variant_attribute])* $variant,)+
        }

        impl OptionValue for $choice {
            fn parse(text: &str) -> Option<Self> {
                match text {
                    $($name $(| $other)* => Some(Self::$variant),)+
                    _ => None,
                }
            }

            fn expected() -> String {
                [$(concat!("`", $name, "`")),+].join(" or ")
            }
        }

        impl fmt::Display for $choice {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => $name,)+
                })
            }
        }

        impl Serialize for $choice {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $choice {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                Self::parse(&text).ok_or_else(|| {
                    serde::de::Error::custom(format!("`{text}`: expected {}", Self::expected()))
                })
            }
        }
    };
}

choice! {
    /// How the leader confirms its leadership before it serves a linearizable read.
    pub enum ReadOnlyOption {
        /// Exchange heartbeats with a quorum. Correct regardless of clock behaviour.
        #[default]
        Safe = "safe" | "Safe" | "ReadOnlySafe" | "READ_ONLY_SAFE",
        /// Rely on the leader lease. Saves a round trip, but reads can be stale if the members'
        /// clocks run at different rates.
        LeaseBased = "lease_based" | "LeaseBased" | "ReadOnlyLeaseBased" | "READ_ONLY_LEASE_BASED",
    }
}

choice! {
    /// How a node applies backpressure when its proposal queue is full.
    pub enum ApplyTaskMode {
        /// Reject the task immediately as busy.
        #[default]
        NonBlocking = "non_blocking" | "NonBlocking",
        /// Make the caller wait until the queue has capacity.
        Blocking = "blocking" | "Blocking",
    }
}

choice! {
    /// The protocol of the connections between processes.
    pub enum RpcProtocol {
        /// SOFAJRaft's default protocol. It is the faster one, and supports TLS.
        #[default]
        Bolt = "bolt" | "Bolt",
        /// gRPC over plaintext HTTP/2, which SOFAJRaft uses if `rpc-grpc-impl` is on its class
        /// path. Needs the Cargo feature `grpc`.
        Grpc = "grpc" | "Grpc" | "gRPC",
    }
}
