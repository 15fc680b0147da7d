//! Decodes a log entry of an `App` or a `StoredApp` without its application, for tools.

use bytes::Bytes;
use jraft_spi::message::SupportedVersions;

use super::envelope::{Content, ENCODING_VERSION, Envelope};
use super::stored::entry::{EvaluatedEntry, Verdict};
use super::wire::get_bytes;

/// What an entry does to the application's state.
#[derive(Debug)]
pub enum Payload {
    /// A command of an `App`, in MessagePack.
    Command(Bytes),
    /// The writes of a command or a timer of a `StoredApp`, each from one `Store::record`.
    Recordings(Vec<Bytes>),
    /// Raises the group's versions.
    Versions {
        /// The new versions.
        versions: SupportedVersions,
        /// The writes of the migrations of a `StoredApp`.
        recordings: Vec<Bytes>,
    },
    /// Advances the time of an `App`, which may run its timers.
    Tick,
    /// Changes only the library's state, if anything.
    Internal,
}

impl Payload {
    /// Returns the writes for the store of a `StoredApp`.
    pub fn recordings(&self) -> &[Bytes] {
        match self {
            Self::Recordings(recordings) | Self::Versions { recordings, .. } => recordings,
            Self::Command(_) | Self::Tick | Self::Internal => &[],
        }
    }
}

/// Decodes the data of an entry.
///
/// # Errors
/// Fails if it is malformed, as that of a `StateMachine` may be, or is from a newer build.
pub fn decode_payload(data: &Bytes) -> Result<Payload, String> {
    if data.first() != Some(&ENCODING_VERSION) {
        return decode_evaluated(data);
    }
    Ok(match Envelope::decode(data).map_err(|error| error.to_string())?.content {
        Content::Command(start) => Payload::Command(data.slice(start..)),
        Content::RaiseVersion(versions) => Payload::Versions { versions, recordings: Vec::new() },
        Content::Tick => Payload::Tick,
        _ => Payload::Internal,
    })
}

fn decode_evaluated(data: &Bytes) -> Result<Payload, String> {
    let entry = EvaluatedEntry::decode(data).map_err(|error| error.to_string())?;
    let Verdict::Applied { writes, .. } = &entry.verdict else { return Ok(Payload::Internal) };
    let mut recordings = Vec::new();
    let mut rest = &writes[..];
    while !rest.is_empty() {
        recordings.push(writes.slice_ref(get_bytes(&mut rest).map_err(|error| error.to_string())?));
    }
    recordings.retain(|recording| !recording.is_empty());
    Ok(match entry.envelope.content {
        Content::RaiseVersion(versions) => Payload::Versions { versions, recordings },
        _ if recordings.is_empty() => Payload::Internal,
        _ => Payload::Recordings(recordings),
    })
}
