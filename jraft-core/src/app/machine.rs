//! Adapts an `App` to the `StateMachine` trait.

use std::sync::Arc;

use bytes::BytesMut;
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use serde::de::DeserializeOwned;

use super::App;
use super::codec::{
    CapturedState, CodecError, decode_committed, decode_state, decode_state_as, encode_reply,
    encode_state,
};
use super::state::State;
use super::state_digest::StateDigest;
use crate::node::{AppPart, AppStatus};
use crate::state_machine::{
    ApplyContext, ApplyError, CheckDepth, DATABASE_FILE, Entries, ForwardingStateMachine,
    GroupTime, SaveSnapshot, Shapes, SnapshotReader, StateMachine,
};

pub(super) struct AppMachine<A: App> {
    state: State<A>,
    /// Replies are encoded into this buffer, so that many of them share one allocation.
    reply_buffer: BytesMut,
    reply_shapes: Shapes,
    /// Has the protocol version that the applied log records.
    status: Arc<AppStatus>,
    /// Whether no command or snapshot has changed the state yet.
    is_initial: bool,
}

impl<A: App> AppMachine<A> {
    /// Returns the state machine and a reference to its state for readers.
    pub(super) fn new(app: A, status: Arc<AppStatus>) -> (Self, State<A>) {
        let state = State::new(app);
        let reply_shapes = Shapes::default();
        (
            Self {
                state: state.clone(),
                reply_buffer: BytesMut::new(),
                reply_shapes,
                status,
                is_initial: true,
            },
            state,
        )
    }

    /// Returns the background work that encodes the state of `capture`, for the current protocol
    /// version. The status shows a refusal, because no caller waits for most snapshots.
    fn encoder(
        &self,
        capture: impl FnOnce() -> Result<CapturedState<A>, ApplyError> + Send + 'static,
    ) -> Box<dyn FnOnce() -> Result<Vec<u8>, ApplyError> + Send> {
        let status = Arc::clone(&self.status);
        // The initial state is stored before any version is known, and only for this member.
        let protocol_version =
            if self.is_initial { PROTOCOL_VERSION } else { status.protocol_version() };
        Box::new(move || {
            let encoded = capture().and_then(|state| state.into_bytes(protocol_version));
            let describe = |error| format!("snapshots fail, so the log is not compacted: {error}");
            status.set_failure(AppPart::Snapshot, encoded.as_ref().err().map(describe));
            encoded
        })
    }
}

impl<A: App> StateMachine for AppMachine<A> {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let mut app = self.state.lock();
        self.is_initial = false;
        let protocol_version = self.status.protocol_version();
        for mut entry in entries {
            let command = decode_committed(entry.data(), protocol_version)?;
            let reply = app.apply(&entry.apply_context(), command);
            // A reply without a digest cannot be encoded either, so nobody gets it.
            entry.set_reply_digest(self.reply_shapes.digest(&reply).unwrap_or_default());
            if entry.needs_reply() {
                let reply = encode_reply(&mut self.reply_buffer, &reply, protocol_version);
                entry.set_encoded_reply(reply);
            }
        }
        Ok(())
    }

    /// Encodes the state. No commands are applied during the encoding, unless the app implements
    /// [`fork`](App::fork), which returns a copy that is encoded in the background. The encoded
    /// state is always verified in the background.
    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let app = self.state.lock();
        // `read` fails if `apply` has panicked, because the state may then be inconsistent.
        if let Ok(Some(fork)) = app.read(A::fork) {
            return Some(save_verified::<A>(self.encoder(move || CapturedState::new(&fork))));
        }
        let captured = app.read(CapturedState::new);
        Some(save_verified::<A>(self.encoder(move || captured?)))
    }

    /// Replaces the state. Readers see either the old state or the new one.
    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let state = snapshot.decode_app(decode_state)?;
        self.is_initial = false;
        self.state.lock().restore(state);
        Ok(())
    }
}

impl<A: App> ForwardingStateMachine for AppMachine<A> {
    fn on_time(&mut self, context: &ApplyContext) {
        self.is_initial = false;
        self.state.lock().on_time(context);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.state.lock().wake_at()
    }

    /// Like a snapshot, this delays the commands unless the app implements `fork`.
    fn capture_for_hash(&mut self, depth: CheckDepth) -> Option<SaveSnapshot> {
        let app = self.state.lock();
        if let Ok(Some(fork)) = app.read(A::fork) {
            return Some(SaveSnapshot::new(move |writer| {
                StateDigest::of(&fork, depth)?.write(writer)
            }));
        }
        let digest = app.read(|app| StateDigest::of(app, depth));
        Some(SaveSnapshot::new(move |writer| digest??.write(writer)))
    }

    fn reply_shapes(&self) -> Option<&Shapes> {
        Some(&self.reply_shapes)
    }
}

impl SnapshotReader {
    /// Decodes the state of the [`App`] that saved this snapshot. `T` can be any type with the same
    /// fields.
    ///
    /// # Errors
    /// Fails if no `App` saved the snapshot, or if its fields differ from those of `T`. Within
    /// tagged or untagged enums and flattened fields, it skips those that `T` lacks.
    pub fn app<T: DeserializeOwned>(&self) -> Result<T, ApplyError> {
        self.decode_app(decode_state_as)
    }

    fn decode_app<T>(&self, decode: fn(&[u8]) -> Result<T, CodecError>) -> Result<T, ApplyError> {
        if !self.has_file(STATE_FILE) && self.has_file(DATABASE_FILE) {
            return Err(ApplyError::new("it holds a database, so it needs `start_stored`"));
        }
        decode(&self.read(STATE_FILE)?).map_err(|error| {
            ApplyError::new(format!(
                "{error}. If a newer version wrote the snapshot, run that version. If an older one \
                 did, the fields added since then need `#[serde(default)]`"
            ))
        })
    }
}

/// Returns the background work of a snapshot: it calls `encode`, verifies the result and writes it.
fn save_verified<A: App>(
    encode: Box<dyn FnOnce() -> Result<Vec<u8>, ApplyError> + Send>,
) -> SaveSnapshot {
    SaveSnapshot::new(move |writer| {
        let bytes = encode()?;
        verify_round_trip::<A>(&bytes)?;
        // Before protocol version 3, a hash check compares this encoding, and not a digest.
        if writer.is_hash_check() && !has_stable_encoding::<A>(&bytes)? {
            return Err(ApplyError::new(UNSTABLE_ENCODING));
        }
        Ok(writer.write(STATE_FILE, &bytes)?)
    })
}

/// Checks that loading the encoded state would restore it. Every snapshot is checked, because the
/// result can depend on the values in the state. A failure must be found now, while the log still
/// has the commands.
fn verify_round_trip<A: App>(bytes: &[u8]) -> Result<(), ApplyError> {
    // Only the lengths are comparable, because a decoded `HashMap` has a different order.
    let saved_len = bytes.len();
    let restored_len = round_trip::<A>(bytes)?.len();
    if saved_len == restored_len {
        return Ok(());
    }
    Err(ApplyError::new(format!(
        "the state changes when it is encoded and decoded ({saved_len} bytes become \
         {restored_len}); check its untagged enums and custom serde code"
    )))
}

/// Decodes a state and encodes it again.
fn round_trip<A: App>(bytes: &[u8]) -> Result<Vec<u8>, ApplyError> {
    let state = decode_state::<A>(bytes)
        .map_err(|error| ApplyError::new(format!("cannot decode the encoded state: {error}")))?;
    encode_state(&state, PROTOCOL_VERSION)
}

/// The error message for a state that cannot be hashed because its encoding varies.
const UNSTABLE_ENCODING: &str = "the encoding of the state is not deterministic, probably because it contains a `HashMap` \
 or `HashSet`. If `apply` depends on their iteration order, the members diverge silently: \
 use `BTreeMap` and `BTreeSet`";

/// Returns whether decoding and re-encoding reproduces `bytes`. A small state is checked several
/// times, because a small `HashMap` may have the same iteration order by chance.
fn has_stable_encoding<A: App>(bytes: &[u8]) -> Result<bool, ApplyError> {
    // Up to 8 attempts, but only as many as fit into 16 MiB of decoded data, and at least one.
    let attempts = ((16 << 20) / bytes.len().max(1)).clamp(1, 8);
    for _ in 0..attempts {
        if round_trip::<A>(bytes)? != bytes {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The snapshot file that holds the state.
const STATE_FILE: &str = "state";
