//! Encodes and decodes the state of an `App`.

use std::marker::PhantomData;

use jraft_spi::format::Format;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::MAX_STATE_DEPTH;
use super::error::{CodecError, EncodeError};
use super::ignored_fields::decode_all_fields;
use super::marks::{self, Encoded};
use super::outline::Outline;
use super::profile::Profile;
use super::round_trip::{Form, choose_form};
use super::strict::{UnknownFields, read};
use super::writer::{ByteLists, Depth, Written, write};
use crate::state_machine::ApplyError;

/// Its version is the first byte of an encoded state.
const STATE_FORMAT: Format = Format::new("state of an `App`", 1..=2);
const PLAIN_VERSION: u8 = 1;
/// Only a state that needs marks has this version, so older builds read all others.
const MARKED_VERSION: u8 = 2;

/// A state that is encoded, but not checked yet. The check does not need the state, so it need not
/// delay any commands.
pub(crate) struct CapturedState<A> {
    /// The state in the plain form, with its version.
    bytes: Vec<u8>,
    written: Written,
    /// `None` if the state cannot change in its encoding.
    outline: Option<Outline>,
    app: PhantomData<fn() -> A>,
}

impl<A: Serialize + DeserializeOwned + 'static> CapturedState<A> {
    /// Encodes `state`. Fails if it is nested too deeply, or if its `Serialize` fails.
    pub(crate) fn new(state: &A) -> Result<Self, ApplyError> {
        let mut bytes = vec![PLAIN_VERSION];
        let written = write(&mut bytes, state, ByteLists::AsLists, Depth::exactly(MAX_STATE_DEPTH))
            .map_err(|error| refusal(&error.into()))?;
        let can_change = !written.marks.is_empty() || Profile::of::<A>().may_buffer;
        let outline = if can_change { Outline::of(state) } else { None };
        Ok(Self { bytes, written, outline, app: PhantomData })
    }

    /// Returns the bytes for a snapshot that all builds with `protocol_version` can load. Fails if
    /// the state would change.
    pub(crate) fn into_bytes(self, protocol_version: u32) -> Result<Vec<u8>, ApplyError> {
        let Self { mut bytes, written, outline, .. } = self;
        if outline.is_none() {
            return Ok(bytes);
        }
        let decode = |encoded: Encoded<'_>| decode_all_fields::<A>(encoded, MAX_STATE_DEPTH);
        let form = choose_form(&bytes[1..], &written, || outline, decode);
        let form = form.map_err(|error| refusal(&error))?;
        form.check_allowed(protocol_version).map_err(|error| refusal(&error))?;
        if form == Form::Marked {
            bytes.splice(..1, [MARKED_VERSION].into_iter().chain(marks::prefix(&written.marks)));
        }
        Ok(bytes)
    }
}

fn refusal(error: &EncodeError) -> ApplyError {
    ApplyError::new(error.describe("state"))
}

/// Encodes and checks a state in one step. See [`CapturedState`].
pub(crate) fn encode_state<A: Serialize + DeserializeOwned + 'static>(
    state: &A,
    protocol_version: u32,
) -> Result<Vec<u8>, ApplyError> {
    CapturedState::new(state)?.into_bytes(protocol_version)
}

/// Decodes the state from a snapshot. Fails if it has an unknown field.
pub(crate) fn decode_state<A: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<A, CodecError> {
    Ok(decode_all_fields(parse(bytes)?, MAX_STATE_DEPTH)?.value)
}

/// Like [`decode_state`], for a type without `Serialize`. Does not detect the unknown fields that
/// serde buffers.
pub(crate) fn decode_state_as<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Ok(read(parse(bytes)?, MAX_STATE_DEPTH, UnknownFields::Refuse)?.value)
}

fn parse(bytes: &[u8]) -> Result<Encoded<'_>, CodecError> {
    let (&version, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    STATE_FORMAT.check(version)?;
    if version == PLAIN_VERSION {
        return Ok(Encoded::unmarked(rest));
    }
    let encoded = Encoded::parse(rest);
    if encoded.has_marks() { Ok(encoded) } else { Err(CodecError::Marks) }
}
