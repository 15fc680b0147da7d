//! Serialization of responses.
//!
//! A frame of SOFAJRaft's Bolt protocol identifies its message type by the name of a Java class,
//! the frame's *class*. A *processor* is the server's handler for one class of requests.
//!
//! Vote and append responses have fields that SOFAJRaft lacks. Among them are `incarnation`, the ID
//! of the responder's data directory, and a [`MemberReport`] of its versions and health.

use bytes::{BufMut, Bytes};
use jraft_spi::message::{
    AppendEntriesResponse, AppliedHash, ApplyProgress, Fitness, GetFileResponse,
    InstallSnapshotResponse, MemberReport, RaftRequest, RaftResponse, ReadIndexResponse,
    RequestVoteResponse, SupportedVersions, TimeEstimate, TimeoutNowResponse, VoteRejection,
};
use jraft_spi::rpc::UserMessage;
use jraft_spi::{LogIndex, RaftError, Status, Term, pb};
use prost::Message;

use super::fields::{parse_index, parse_message, parse_peer, parse_term, required};
use super::{DecodeError, cli, read_index, snapshot};
use crate::bolt::{Class, FixedHeader, ResponseFrame, ResponseStatus};

/// Appends a response frame to `out`. `id` and `codec` (the serializer's ID) are copied from the
/// request's frame.
pub fn encode_response(out: &mut impl BufMut, id: i32, codec: u8, response: &RaftResponse) {
    match response {
        RaftResponse::Ping => {
            let pong = pb::ErrorResponse { error_code: Some(0), error_msg: Some("OK".to_owned()) };
            put_response(out, id, codec, Class::ErrorResponse, &pong);
        }
        RaftResponse::RequestVote(vote) => {
            put_response(out, id, codec, Class::RequestVoteResponse, &to_pb_vote_response(vote));
        }
        RaftResponse::AppendEntries(append) => {
            let report = ReportFields::from_report(append.report);
            let (applied_index, halt_reason) = encode_apply_progress(&append.state_machine);
            let fitness = append.report.fitness;
            let append = pb::AppendEntriesResponse {
                term: Some(append.term.0.cast_signed()),
                success: Some(append.success),
                last_log_index: append.last_log_index.map(|index| index.0.cast_signed()),
                error_response: None,
                incarnation: Some(append.incarnation).filter(|incarnation| *incarnation != 0),
                lease_number: Some(append.lease).filter(|lease| *lease != 0),
                protocol_version: report.protocol_version,
                app_version: report.app_version,
                wall_ms: report.wall_ms,
                halted_at: report.halted_at,
                group_time_us: report.group_time_us,
                group_time_term: report.group_time_term,
                applied: append.report.applied.map_or_else(Vec::new, encode_applied_hash),
                low_on_space: append.report.is_low_on_space.then_some(true),
                unready: append.report.is_unready.then_some(true),
                lost_checkpoint: append.report.lost_checkpoint.map(|index| index.0),
                unreachable_voters: fitness.map(|fitness| fitness.unreachable_voters),
                quorum_round_trip_ms: fitness.map(|fitness| fitness.quorum_round_trip_ms),
                write_ms: fitness.map(|fitness| fitness.write_ms),
                quarantined: append.report.is_quarantined.then_some(true),
                corrupt: append.report.needs_repair.then_some(true),
                applied_index,
                halt_reason,
            };
            put_response(out, id, codec, Class::AppendEntriesResponse, &append);
        }
        RaftResponse::TimeoutNow(timeout_now) => {
            let term = Some(timeout_now.term.0.cast_signed());
            let success = Some(timeout_now.success);
            let timeout_now = pb::TimeoutNowResponse { term, success, error_response: None };
            put_response(out, id, codec, Class::TimeoutNowResponse, &timeout_now);
        }
        RaftResponse::GetLeader(leader) => {
            let leader_id = Some(leader.to_string());
            let leader = pb::GetLeaderResponse { leader_id, error_response: None };
            put_response(out, id, codec, Class::GetLeaderResponse, &leader);
        }
        RaftResponse::ReadIndex(read) => {
            let message = read_index::to_pb_response(*read);
            put_response(out, id, codec, Class::ReadIndexResponse, &message);
        }
        RaftResponse::InstallSnapshot(install) => {
            let install = snapshot::to_pb_install_response(*install);
            put_response(out, id, codec, Class::InstallSnapshotResponse, &install);
        }
        RaftResponse::GetFile(chunk) => {
            let message = snapshot::to_pb_file_response(chunk);
            put_response(out, id, codec, Class::GetFileResponse, &message);
        }
        RaftResponse::Cli(response) => {
            let (class, content) = cli::encode_response(response);
            FixedHeader::put_success(out, id, codec, class.name(), content.len());
            out.put_slice(&content);
        }
    }
}

fn to_pb_vote_response(vote: &RequestVoteResponse) -> pb::RequestVoteResponse {
    let term = Some(vote.term.0.cast_signed());
    let granted = Some(vote.granted);
    let incarnation = Some(vote.incarnation).filter(|incarnation| *incarnation != 0);
    let rejection = vote.rejection.map(|rejection| rejection as u32);
    let report = ReportFields::from_report(vote.report);
    pb::RequestVoteResponse {
        term,
        granted,
        error_response: None,
        incarnation,
        rejection,
        protocol_version: report.protocol_version,
        app_version: report.app_version,
        wall_ms: report.wall_ms,
        halted_at: report.halted_at,
        group_time_us: report.group_time_us,
        group_time_term: report.group_time_term,
    }
}

/// Appends an `ErrorResponse` frame to `out`.
///
/// Code 0 would be read as success, so it is sent as `EINTERNAL`.
pub fn encode_error(out: &mut impl BufMut, id: i32, codec: u8, status: &Status) {
    let mut error_code = status.code();
    if error_code == 0 {
        error_code = RaftError::EINTERNAL.number();
    }
    let error_msg = Some(status.message()).filter(|message| !message.is_empty()).map(str::to_owned);
    let error = pb::ErrorResponse { error_code: Some(error_code), error_msg };
    put_response(out, id, codec, Class::ErrorResponse, &error);
}

fn put_response(out: &mut impl BufMut, id: i32, codec: u8, class: Class, message: &impl Message) {
    let len = message.encoded_len();
    debug_assert!(len > 0, "a Java client never completes a call whose response is empty");
    FixedHeader::put_success(out, id, codec, class.name(), len);
    message.encode_raw(out);
}

/// The type of response that a call expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// An `ErrorResponse` with code 0.
    Ping,
    /// A RequestVoteResponse.
    RequestVote,
    /// An AppendEntriesResponse.
    AppendEntries,
    /// A TimeoutNowResponse.
    TimeoutNow,
    /// A GetLeaderResponse.
    GetLeader,
    /// A ReadIndexResponse.
    ReadIndex,
    /// An InstallSnapshotResponse.
    InstallSnapshot,
    /// A GetFileResponse.
    GetFile,
    /// A CLI response of this class, which may be an `ErrorResponse` with code 0.
    Cli(Class),
}

impl Expected {
    /// Returns the type of response that `request` expects.
    pub const fn for_request(request: &RaftRequest) -> Self {
        match request {
            RaftRequest::Ping => Self::Ping,
            RaftRequest::RequestVote(_) => Self::RequestVote,
            RaftRequest::AppendEntries(_) => Self::AppendEntries,
            RaftRequest::TimeoutNow(_) => Self::TimeoutNow,
            RaftRequest::GetLeader(_) => Self::GetLeader,
            RaftRequest::ReadIndex(_) => Self::ReadIndex,
            RaftRequest::InstallSnapshot(_) => Self::InstallSnapshot,
            RaftRequest::GetFile(_) => Self::GetFile,
            RaftRequest::Cli(request) => Self::Cli(cli::response_class(&request.command)),
        }
    }

    const fn class(self) -> Class {
        match self {
            Self::Ping => Class::ErrorResponse,
            Self::Cli(class) => class,
            Self::RequestVote => Class::RequestVoteResponse,
            Self::AppendEntries => Class::AppendEntriesResponse,
            Self::TimeoutNow => Class::TimeoutNowResponse,
            Self::GetLeader => Class::GetLeaderResponse,
            Self::ReadIndex => Class::ReadIndexResponse,
            Self::InstallSnapshot => Class::InstallSnapshotResponse,
            Self::GetFile => Class::GetFileResponse,
        }
    }
}

/// The reason that a frame does not hold the expected response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseError {
    /// The server responded with an error.
    Remote(Status),
    /// The response is malformed or of the wrong class. Holds a description.
    Unexpected(String),
}

impl From<DecodeError> for ResponseError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Unparsable(reason) => Self::Unexpected(reason),
            DecodeError::Invalid(status) => Self::Unexpected(status.message().to_owned()),
        }
    }
}

/// Decodes the response to a Raft or CLI request.
///
/// # Errors
/// Returns [`ResponseError::Remote`] if the server reports an error, and
/// [`ResponseError::Unexpected`] if the response is malformed or of another class.
pub fn decode_response(
    expected: Expected,
    frame: &ResponseFrame,
) -> Result<RaftResponse, ResponseError> {
    let class = class_if_successful(frame)?;
    if class != Some(expected.class()) {
        return Err(unexpected_class(frame));
    }
    let content = &frame.content;
    match expected {
        Expected::Ping => Ok(RaftResponse::Ping),
        Expected::Cli(class) => {
            let (response, error) = cli::decode_response(class, content)?;
            check_error_response(error)?;
            Ok(RaftResponse::Cli(response))
        }
        Expected::RequestVote => decode_vote(content),
        Expected::AppendEntries => decode_append(content),
        Expected::TimeoutNow => {
            let timeout_now: pb::TimeoutNowResponse = parse_message(content)?;
            check_error_response(timeout_now.error_response)?;
            let term = parse_term("term", timeout_now.term)?;
            let success = required("success", timeout_now.success)?;
            Ok(RaftResponse::TimeoutNow(TimeoutNowResponse { term, success }))
        }
        Expected::GetLeader => {
            let leader: pb::GetLeaderResponse = parse_message(content)?;
            check_error_response(leader.error_response)?;
            Ok(RaftResponse::GetLeader(parse_peer("leader_id", leader.leader_id.as_deref())?))
        }
        Expected::ReadIndex => {
            let read: pb::ReadIndexResponse = parse_message(content)?;
            check_error_response(read.error_response)?;
            let index = parse_index("index", read.index)?;
            let success = required("success", read.success)?;
            Ok(RaftResponse::ReadIndex(ReadIndexResponse { index, success }))
        }
        Expected::InstallSnapshot => {
            let install: pb::InstallSnapshotResponse = parse_message(content)?;
            check_error_response(install.error_response)?;
            let term = parse_term("term", install.term)?;
            let success = required("success", install.success)?;
            Ok(RaftResponse::InstallSnapshot(InstallSnapshotResponse { term, success }))
        }
        Expected::GetFile => {
            let chunk: pb::GetFileResponse = parse_message(content)?;
            check_error_response(chunk.error_response)?;
            let eof = required("eof", chunk.eof)?;
            let data = required("data", chunk.data)?;
            Ok(RaftResponse::GetFile(GetFileResponse { data, eof }))
        }
    }
}

fn decode_vote(content: &Bytes) -> Result<RaftResponse, ResponseError> {
    let vote: pb::RequestVoteResponse = parse_message(content)?;
    check_error_response(vote.error_response)?;
    Ok(RaftResponse::RequestVote(RequestVoteResponse {
        term: parse_term("term", vote.term)?,
        granted: required("granted", vote.granted)?,
        incarnation: vote.incarnation.unwrap_or_default(),
        rejection: vote.rejection.and_then(VoteRejection::from_number),
        report: ReportFields {
            protocol_version: vote.protocol_version,
            app_version: vote.app_version,
            wall_ms: vote.wall_ms,
            halted_at: vote.halted_at,
            group_time_us: vote.group_time_us,
            group_time_term: vote.group_time_term,
        }
        .into_report(),
    }))
}

fn decode_append(content: &Bytes) -> Result<RaftResponse, ResponseError> {
    let append: pb::AppendEntriesResponse = parse_message(content)?;
    check_error_response(append.error_response)?;
    let last_log_index = append
        .last_log_index
        .map(|index| parse_index("last_log_index", Some(index)))
        .transpose()?;
    let fields = ReportFields {
        protocol_version: append.protocol_version,
        app_version: append.app_version,
        wall_ms: append.wall_ms,
        halted_at: append.halted_at,
        group_time_us: append.group_time_us,
        group_time_term: append.group_time_term,
    };
    Ok(RaftResponse::AppendEntries(AppendEntriesResponse {
        term: parse_term("term", append.term)?,
        success: required("success", append.success)?,
        last_log_index,
        incarnation: append.incarnation.unwrap_or_default(),
        lease: append.lease_number.unwrap_or_default(),
        report: MemberReport {
            applied: decode_applied_hash(&append.applied),
            is_low_on_space: append.low_on_space.unwrap_or_default(),
            is_unready: append.unready.unwrap_or_default(),
            lost_checkpoint: append.lost_checkpoint.map(|index| LogIndex(index.min(MAX_INDEX))),
            fitness: append.unreachable_voters.map(|unreachable_voters| Fitness {
                unreachable_voters,
                quorum_round_trip_ms: append.quorum_round_trip_ms.unwrap_or_default(),
                write_ms: append.write_ms.unwrap_or_default(),
            }),
            is_quarantined: append.quarantined.unwrap_or_default(),
            needs_repair: append.corrupt.unwrap_or_default(),
            ..fields.into_report()
        },
        state_machine: match (append.applied_index, append.halt_reason) {
            (_, Some(reason)) => ApplyProgress::Halted(reason),
            (Some(index), None) => ApplyProgress::Applied(LogIndex(index.min(MAX_INDEX))),
            (None, None) => ApplyProgress::Unknown,
        },
    }))
}

/// Returns the values of the fields `applied_index` and `halt_reason`.
fn encode_apply_progress(progress: &ApplyProgress) -> (Option<u64>, Option<String>) {
    match progress {
        ApplyProgress::Unknown => (None, None),
        ApplyProgress::Applied(index) => (Some(index.0), None),
        ApplyProgress::Halted(reason) => (None, Some(reason.clone())),
    }
}

/// Encodes the hash of the entries that a member has applied, from index `after` (exclusive) to
/// `last` (inclusive).
fn encode_applied_hash(AppliedHash { after, last, hash }: AppliedHash) -> Vec<u64> {
    vec![after.0, last.0, hash]
}

/// Decodes the applied hash. Returns `None` if the field is absent, or has a layout from a newer
/// version.
fn decode_applied_hash(numbers: &[u64]) -> Option<AppliedHash> {
    let [after, last, hash] = *numbers else { return None };
    Some(AppliedHash { after: LogIndex(after), last: LogIndex(last), hash })
}

/// The [`MemberReport`] fields common to vote and append responses. Default values are omitted.
struct ReportFields {
    protocol_version: Option<u32>,
    app_version: Option<u32>,
    wall_ms: Option<u64>,
    halted_at: Option<u64>,
    group_time_us: Option<u64>,
    group_time_term: Option<u64>,
}

impl ReportFields {
    fn from_report(
        MemberReport { versions, wall_ms, halted_at, group_time, .. }: MemberReport,
    ) -> Self {
        Self {
            protocol_version: Some(versions.protocol_version).filter(|version| *version > 0),
            app_version: Some(versions.app_version).filter(|version| *version > 1),
            wall_ms: Some(wall_ms).filter(|ms| *ms != 0),
            halted_at: halted_at.map(|index| index.0),
            group_time_us: group_time.map(|estimate| estimate.micros),
            group_time_term: group_time.map(|estimate| estimate.term.0),
        }
    }

    fn into_report(self) -> MemberReport {
        let protocol_version = self.protocol_version.unwrap_or_default();
        let app_version = self.app_version.unwrap_or_default();
        MemberReport {
            versions: SupportedVersions::from_numbers(protocol_version, app_version),
            wall_ms: self.wall_ms.unwrap_or_default(),
            group_time: (self.group_time_term.zip(self.group_time_us))
                .map(|(term, micros)| TimeEstimate { term: Term(term), micros }),
            halted_at: self.halted_at.map(|index| LogIndex(index.min(MAX_INDEX))),
            ..MemberReport::default()
        }
    }
}

/// The maximum log index, since indexes are signed on the wire.
const MAX_INDEX: u64 = i64::MAX as u64;

/// Decodes the response to an application request, which may be of any class.
///
/// # Errors
/// Returns [`ResponseError::Remote`] if the server reports an error (`ENOENT` if it has no
/// processor), and [`ResponseError::Unexpected`] if the class name is empty or not UTF-8.
pub fn decode_user_response(frame: &ResponseFrame) -> Result<UserMessage, ResponseError> {
    if is_no_processor(frame) {
        let message = format!(
            "the server has no processor for this request; check that it runs the expected \
             application (status {})",
            frame.status
        );
        return Err(ResponseError::Remote(Status::new(RaftError::ENOENT, message)));
    }
    class_if_successful(frame)?;
    match std::str::from_utf8(&frame.class) {
        Ok(name) if !name.is_empty() => Ok(UserMessage::new(name, frame.content.clone())),
        _ => Err(unexpected_class(frame)),
    }
}

/// Returns whether the server has no processor for the request, and so certainly did not handle it.
///
/// A server of this library sends an empty `SERVER_EXCEPTION` only if it has no processor. A
/// SOFAJRaft server also sends that status when a processor throws, so the message of the attached
/// Java exception decides.
fn is_no_processor(frame: &ResponseFrame) -> bool {
    const JAVA_MESSAGE: &[u8] = b"No user processor found for request";
    let is_empty = frame.class.is_empty() && frame.content.is_empty();
    // The message precedes the stack trace and any cause, which may have the same message.
    let start = &frame.content[..frame.content.len().min(160)];
    match frame.status {
        ResponseStatus::NO_PROCESSOR => true,
        ResponseStatus::SERVER_EXCEPTION => {
            is_empty || start.windows(JAVA_MESSAGE.len()).any(|text| text == JAVA_MESSAGE)
        }
        _ => false,
    }
}

/// Fails on a bolt error status or an `ErrorResponse` with a nonzero code. Otherwise returns the
/// class, or `None` if it is not one of SOFAJRaft's.
fn class_if_successful(frame: &ResponseFrame) -> Result<Option<Class>, ResponseError> {
    if frame.status != ResponseStatus::SUCCESS {
        // The content is empty or a serialized Java exception, which is ignored.
        let message = format!("the server responded with bolt status {}", frame.status);
        return Err(ResponseError::Remote(Status::new(RaftError::EINTERNAL, message)));
    }
    let class = Class::find(&frame.class);
    if class == Some(Class::ErrorResponse) {
        check_error_response(Some(parse_message(&frame.content)?))?;
    }
    Ok(class)
}

/// Fails if `error` has a nonzero code. `error` is either a whole response, or the `error_response`
/// field (protobuf field 99) of another response.
fn check_error_response(error: Option<pb::ErrorResponse>) -> Result<(), ResponseError> {
    let Some(error) = error else { return Ok(()) };
    match required("error_code", error.error_code)? {
        0 => Ok(()),
        code => {
            let message = error.error_msg.unwrap_or_default();
            Err(ResponseError::Remote(Status::from_wire(code, message)))
        }
    }
}

/// Builds an error with the class name, truncated and escaped.
fn unexpected_class(frame: &ResponseFrame) -> ResponseError {
    let name = &frame.class[..frame.class.len().min(MAX_LOGGED_NAME_LEN)];
    let name = String::from_utf8_lossy(name).escape_debug().to_string();
    ResponseError::Unexpected(format!("class \"{name}\" of {} bytes", frame.content.len()))
}

const MAX_LOGGED_NAME_LEN: usize = 100;
