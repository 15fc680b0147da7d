//! Tests with frames that were recorded from SOFAJRaft. Decoding a frame must give the recorded
//! values, and encoding it again must give the same bytes.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::support::encode;
use bytes::BytesMut;
use jraft_rpc::bolt::{
    Accepts, BoltCodec, Class, Frame, FrameError, RequestFrame, ResponseFrame, ResponseStatus,
};
use jraft_rpc::convert::{
    DecodeError, Expected, ResponseError, decode_request, decode_response, decode_user_response,
    encode_error, encode_request, encode_response,
};
use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, CliCommand, CliRequest, CliResponse, RaftRequest,
    RaftResponse,
};
use jraft_spi::{EntryPeers, EntryType, PeerId, RaftError, ReadOnlyOption};
use jraft_test_support::recordings::Recording;
use tokio_util::codec::Decoder;

type Values = BTreeMap<String, String>;

// The values of the `type` field of a bolt frame.
const TYPE_RESPONSE: u8 = 0;
const TYPE_REQUEST: u8 = 1;
const TYPE_ONE_WAY: u8 = 2;

fn decode(recording: &Recording) -> Result<Option<Frame>, FrameError> {
    let is_response = recording.name.ends_with(".response");
    let accepts = if is_response { Accepts::Responses } else { Accepts::Requests };
    let mut buffer = BytesMut::from(&recording.bytes[..]);
    let decoded = BoltCodec::new(accepts, 1 << 20).decode(&mut buffer);
    assert!(decoded.is_err() || buffer.is_empty(), "{}", recording.name);
    decoded.map_err(|error| error.downcast().unwrap())
}

/// Loads all recorded frames of one protocol version, `v1` or `v2`.
fn load_recordings(protocol: &str) -> Vec<Recording> {
    let recordings = ["1.3.14", "1.4.1"].into_iter().flat_map(Recording::all_of_version);
    let prefix = format!("bolt {protocol}");
    recordings.filter(|recording| recording.values["frame"].starts_with(&prefix)).collect()
}

#[test]
fn fixed_headers_match_recordings() {
    let mut frame_count = 0;
    for recording in load_recordings("v1") {
        let values = match decode(&recording).unwrap().unwrap() {
            Frame::Request(frame) => describe_request_frame(&frame),
            Frame::Response(frame) => describe_response_frame(&frame),
            Frame::Heartbeat { id } => describe_heartbeat(id, TYPE_REQUEST, "timeout", "-1"),
            Frame::HeartbeatAck { id } => describe_heartbeat(id, TYPE_RESPONSE, "status", "0"),
        };
        assert_eq!(values, recording.values_with_prefix("bolt."), "{}", recording.name);
        frame_count += 1;
    }
    // The same frames were recorded from each of the two SOFAJRaft versions.
    assert_eq!(frame_count, 2 * 180);
}

#[test]
fn rejects_protocol_v2_frames() {
    let recordings = load_recordings("v2");
    assert_eq!(recordings.len(), 2 * 11);
    for recording in recordings {
        assert_eq!(decode(&recording), Err(FrameError::UnsupportedV2), "{}", recording.name);
    }
}

#[test]
fn frames_encode_to_recorded_bytes() {
    for recording in load_recordings("v1") {
        assert_eq!(
            encode(decode(&recording).unwrap().unwrap()),
            recording.bytes,
            "{}",
            recording.name
        );
    }
}

#[test]
fn requests_decode_and_encode_as_recorded() {
    let (mut decoded_count, mut rejections) = (0, Vec::new());
    for recording in load_recordings("v1") {
        let Ok(Some(Frame::Request(frame))) = decode(&recording) else { continue };
        let Some(class) = Class::find(&frame.class) else { continue };
        let header = match frame.header.len() {
            // The server drops this request because it has no bolt header. To check its content
            // anyway, use the first 39 bytes of the content as the header. They hold the group,
            // server and peer IDs.
            0 if recording.name.ends_with("append_without_header.request") => &frame.content[..39],
            _ => &frame.header[..],
        };
        let request = match decode_request(class, header, &frame.content) {
            Ok(request) => request,
            Err(error) => {
                rejections.push((recording.name.split_once('/').unwrap().1.to_owned(), error));
                continue;
            }
        };
        let timestamp = recording.values.get("content.send_timestamp");
        let mut values = describe_request(&request);
        // `is_reproducible` is whether the encoder can produce the recorded bytes. It cannot if the
        // recording omits `only_alive` (which means false), because the encoder always sets that
        // field, as SOFAJRaft's `CliService` does.
        let mut is_reproducible = recording.values.contains_key("content.only_alive")
            || values.remove("content.only_alive").is_none();
        let mut recorded_values = recording.values_with_prefix("content.");
        if let RaftRequest::ReadIndex(_) = &request {
            // The encoder always sends an empty request context (`entries[0]`), which leaders
            // ignore. It also always sets the read option, which a recording may omit.
            let context = recorded_values.remove("content.entries[0]");
            is_reproducible &= context.is_some_and(|context| context.trim() == "hex(0)");
            let option = recorded_values.entry("content.readOnlyOptions".to_owned());
            option.or_insert_with(|| "0 READ_ONLY_SAFE".to_owned());
        }
        if let Some(timestamp) = timestamp {
            values.insert("content.send_timestamp".to_owned(), timestamp.clone());
        }
        assert_eq!(values, recorded_values, "{}", recording.name);
        let timestamp = timestamp.map_or(0, |text| text.parse().unwrap());
        let encoded = encode_request(&request, timestamp).to_frame(frame.id, frame.timeout_ms);
        if is_reproducible
            && !frame.one_way
            && !recording.name.ends_with("append_without_header.request")
        {
            assert_eq!(encoded, recording.bytes, "{}", recording.name);
        }
        decoded_count += 1;
    }
    // 77 requests from one SOFAJRaft version, and 76 from the other.
    assert_eq!(decoded_count, 77 + 76);
    check_rejections(rejections);
}

fn check_rejections(rejections: Vec<(String, DecodeError)>) {
    let mut messages = rejections
        .into_iter()
        .map(|(name, error)| match error {
            DecodeError::Unparsable(reason) => format!("{name}: unparsable: {reason}"),
            DecodeError::Invalid(status) => format!("{name}: {status}"),
        })
        .collect::<Vec<_>>();
    messages.sort();
    // The frames of both SOFAJRaft versions produce the same errors, so the sorted messages form
    // equal pairs.
    let (first_version, second_version): (Vec<_>, Vec<_>) =
        messages.chunks(2).map(|pair| (&pair[0], &pair[1])).unzip();
    assert_eq!(first_version, second_version);
    let expected = include_str!("vectors/rejected.txt");
    let messages: Vec<&str> = first_version.into_iter().map(String::as_str).collect();
    assert_eq!(messages, expected.lines().collect::<Vec<_>>());
}

#[test]
fn responses_decode_and_encode_as_recorded() {
    let (mut decoded_count, mut errors, mut bolt_failures) = (0, 0, 0);
    for recording in load_recordings("v1") {
        let Ok(Some(Frame::Response(frame))) = decode(&recording) else { continue };
        let mut out = Vec::new();
        match decode_response(expected_response(&recording, &frame), &frame) {
            Ok(response) => {
                assert_eq!(describe_response(&response), recording.values_with_prefix("content."));
                encode_response(&mut out, frame.id, frame.codec, &response);
                decoded_count += 1;
            }
            Err(ResponseError::Remote(status)) if frame.status == ResponseStatus::SUCCESS => {
                assert_eq!(recording.values["content.errorCode"], status.code().to_string());
                let text = recording.values.get("content.errorMsg").map_or("\"\"", String::as_str);
                assert_eq!(text, format!("{:?}", status.message()), "{}", recording.name);
                encode_error(&mut out, frame.id, frame.codec, &status);
                errors += 1;
            }
            Err(ResponseError::Remote(status)) => {
                assert_eq!(status.error(), RaftError::EINTERNAL, "{}", recording.name);
                let Err(ResponseError::Remote(status)) = decode_user_response(&frame) else {
                    panic!("{} must be an error", recording.name)
                };
                let has_no_processor = recording.name.contains("odd.unknown_class")
                    || recording.name.contains("odd.empty_class");
                assert_eq!(status.is(RaftError::ENOENT), has_no_processor, "{}", recording.name);
                bolt_failures += 1;
                continue;
            }
            Err(ResponseError::Unexpected(description)) => {
                assert!(
                    recording.name.ends_with("odd.null_answer.response"),
                    "{}: {description}",
                    recording.name
                );
                continue;
            }
        }
        assert_eq!(out, recording.bytes, "{}", recording.name);
    }
    assert_eq!((decoded_count, errors, bolt_failures), (121, 36, 15));
}

/// Infers which type of response the decoder must expect. A real client knows this from the request
/// that it sent.
fn expected_response(recording: &Recording, frame: &ResponseFrame) -> Expected {
    match Class::find(&frame.class) {
        Some(Class::RequestVoteResponse) => Expected::RequestVote,
        Some(Class::AppendEntriesResponse) => Expected::AppendEntries,
        Some(Class::TimeoutNowResponse) => Expected::TimeoutNow,
        Some(Class::GetLeaderResponse) => Expected::GetLeader,
        Some(Class::ReadIndexResponse) => Expected::ReadIndex,
        Some(Class::InstallSnapshotResponse) => Expected::InstallSnapshot,
        Some(Class::GetFileResponse) => Expected::GetFile,
        // SOFAJRaft reports success as an `ErrorResponse` with code 0. Only for a ping does that
        // response also have a message.
        Some(Class::ErrorResponse) if recording.values.contains_key("content.errorMsg") => {
            Expected::Ping
        }
        Some(class) => Expected::Cli(class),
        None => Expected::Ping,
    }
}

/// Collects fields as key-value pairs, in the format of the recording files.
#[derive(Default)]
struct FieldWriter(Values);

impl FieldWriter {
    fn add(&mut self, key: &str, value: impl std::fmt::Display) {
        self.0.insert(key.to_owned(), value.to_string());
    }
    fn add_quoted(&mut self, key: &str, value: impl std::fmt::Display) {
        self.add(key, format!("\"{value}\""));
    }
    fn add_peers(&mut self, key: &str, peers: &[PeerId]) {
        for (i, peer) in peers.iter().enumerate() {
            self.add_quoted(&format!("{key}[{i}]"), peer);
        }
    }
}

fn describe_request_frame(frame: &RequestFrame) -> Values {
    let mut fields = FieldWriter::default();
    fields.add("bolt.type", if frame.one_way { TYPE_ONE_WAY } else { TYPE_REQUEST });
    fields.add("bolt.cmdcode", 1);
    fields.add("bolt.timeout", frame.timeout_ms);
    let parts = [&frame.class[..], &frame.header, &frame.content];
    describe_parts(&mut fields, frame.id, frame.codec, parts);
    fields.0
}

fn describe_response_frame(frame: &ResponseFrame) -> Values {
    let mut fields = FieldWriter::default();
    fields.add("bolt.type", TYPE_RESPONSE);
    fields.add("bolt.cmdcode", 2);
    fields.add("bolt.status", frame.status.number());
    let parts = [&frame.class[..], &frame.header, &frame.content];
    describe_parts(&mut fields, frame.id, frame.codec, parts);
    fields.0
}

/// Returns the fields of a heartbeat frame. `field_name` and `value` give the header field that
/// only frames of this type have.
fn describe_heartbeat(id: i32, kind: u8, field_name: &str, value: &str) -> Values {
    let mut fields = FieldWriter::default();
    fields.add("bolt.type", kind);
    fields.add("bolt.cmdcode", 0);
    fields.add(&format!("bolt.{field_name}"), value);
    let codec = 1;
    describe_parts(&mut fields, id, codec, [&[], &[], &[]]);
    fields.0
}

fn describe_parts(
    fields: &mut FieldWriter,
    id: i32,
    codec: u8,
    [class, header, content]: [&[u8]; 3],
) {
    fields.add("bolt.ver2", 1);
    fields.add("bolt.request_id", id);
    fields.add("bolt.codec", codec);
    fields.add("bolt.class", std::str::from_utf8(class).unwrap());
    fields.add("bolt.class_len", class.len());
    fields.add("bolt.header_len", header.len());
    fields.add("bolt.content_len", content.len());
}

fn describe_request(request: &RaftRequest) -> Values {
    let mut fields = FieldWriter::default();
    if let Some((group, peer)) = request.target() {
        fields.add_quoted("content.group_id", group);
        let is_for_leader = |request: &CliRequest| {
            !matches!(request.command, CliCommand::ResetPeer(_) | CliCommand::Snapshot)
        };
        let key = match request {
            RaftRequest::Cli(request) if is_for_leader(request) => "content.leader_id",
            _ => "content.peer_id",
        };
        if let Some(peer) = peer {
            fields.add_quoted(key, peer);
        }
    }
    match request {
        RaftRequest::Ping | RaftRequest::GetLeader(_) => {}
        RaftRequest::Cli(request) => describe_command(&mut fields, &request.command),
        RaftRequest::RequestVote(vote) => {
            fields.add_quoted("content.server_id", &vote.server);
            fields.add("content.term", vote.term);
            fields.add("content.last_log_term", vote.last_log.term);
            fields.add("content.last_log_index", vote.last_log.index);
            fields.add("content.pre_vote", vote.pre_vote);
        }
        RaftRequest::ReadIndex(read) => {
            fields.add_quoted("content.server_id", &read.server);
            let option = match read.option {
                ReadOnlyOption::Safe => "0 READ_ONLY_SAFE",
                ReadOnlyOption::LeaseBased => "1 READ_ONLY_LEASE_BASED",
            };
            fields.add("content.readOnlyOptions", option);
        }
        RaftRequest::TimeoutNow(timeout_now) => {
            fields.add_quoted("content.server_id", &timeout_now.server);
            fields.add("content.term", timeout_now.term);
        }
        RaftRequest::AppendEntries(append) => describe_append(&mut fields, append),
        RaftRequest::InstallSnapshot(install) => {
            fields.add_quoted("content.server_id", &install.server);
            fields.add("content.term", install.term);
            fields.add("content.meta", "{");
            fields.add("content.meta.last_included_index", install.last.id.index);
            fields.add("content.meta.last_included_term", install.last.id.term);
            let (conf, old_conf) = (&install.last.conf, &install.last.old_conf);
            fields.add_peers("content.meta.peers", conf.peers());
            fields.add_peers("content.meta.learners", conf.learners());
            fields.add_peers("content.meta.old_peers", old_conf.peers());
            fields.add_peers("content.meta.old_learners", old_conf.learners());
            fields.add_quoted("content.uri", &install.uri);
        }
        RaftRequest::GetFile(get_file) => {
            fields.add("content.reader_id", get_file.reader_id);
            fields.add_quoted("content.filename", &get_file.name);
            fields.add("content.count", get_file.count);
            fields.add("content.offset", get_file.offset);
            // SOFAJRaft always sends this field and never reads it.
            fields.add("content.read_partly", true);
        }
    }
    fields.0
}

fn describe_command(fields: &mut FieldWriter, command: &CliCommand) {
    match command {
        CliCommand::GetPeers { only_alive } => fields.add("content.only_alive", only_alive),
        CliCommand::AddPeer(peer)
        | CliCommand::RemovePeer(peer)
        | CliCommand::TransferLeader(Some(peer)) => fields.add_quoted("content.peer_id", peer),
        CliCommand::ChangePeers(peers)
        | CliCommand::ChangePeersIf { peers, .. }
        | CliCommand::ResetPeer(peers) => {
            fields.add_peers("content.new_peers", peers);
        }
        CliCommand::AddLearners(learners)
        | CliCommand::RemoveLearners(learners)
        | CliCommand::ResetLearners(learners) => fields.add_peers("content.learners", learners),
        CliCommand::TransferLeader(None) | CliCommand::Snapshot => {}
    }
}

fn describe_append(fields: &mut FieldWriter, append: &AppendEntriesRequest) {
    fields.add_quoted("content.server_id", &append.server);
    fields.add("content.term", append.term);
    fields.add("content.prev_log_term", append.prev.term);
    fields.add("content.prev_log_index", append.prev.index);
    fields.add("content.committed_index", append.committed);
    let mut data = Vec::new();
    for (i, entry) in append.entries.entries().iter().enumerate() {
        let key = format!("content.entries[{i}]");
        fields.add(&key, "{");
        assert_eq!(entry.id.index.0, append.prev.index.0 + 1 + i as u64);
        fields.add(&format!("{key}.term"), entry.id.term);
        let kind = match entry.kind {
            EntryType::Data => "2 ENTRY_TYPE_DATA",
            EntryType::Configuration => "3 ENTRY_TYPE_CONFIGURATION",
            other => panic!("{other:?} was not recorded"),
        };
        fields.add(&format!("{key}.type"), kind);
        fields.add(&format!("{key}.data_len"), entry.data.len());
        if let Some(checksum) = entry.checksum {
            fields.add(&format!("{key}.checksum"), checksum.cast_signed());
        }
        if let Some(conf) = &entry.conf {
            describe_conf(fields, &key, conf);
        }
        data.extend_from_slice(&entry.data);
    }
    if append.kind == AppendKind::Probe || !data.is_empty() {
        fields.add("content.data", hex(&data));
    }
}

fn describe_conf(fields: &mut FieldWriter, key: &str, conf: &EntryPeers) {
    fields.add_peers(&format!("{key}.peers"), &conf.peers);
    fields.add_peers(&format!("{key}.old_peers"), &conf.old_peers);
    fields.add_peers(&format!("{key}.learners"), &conf.learners);
    fields.add_peers(&format!("{key}.old_learners"), &conf.old_learners);
}

/// Formats bytes as the recording files do: only the first 32 if there are more than 256.
fn hex(data: &[u8]) -> String {
    let shown_bytes = if data.len() > 256 { &data[..32] } else { data };
    let mut text = format!("hex({}) ", data.len());
    shown_bytes.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
    if shown_bytes.len() < data.len() {
        text += "...";
    }
    text
}

fn describe_response(response: &RaftResponse) -> Values {
    let mut fields = FieldWriter::default();
    match response {
        RaftResponse::Cli(response) => describe_cli_response(&mut fields, response),
        RaftResponse::Ping => {
            fields.add("content.errorCode", 0);
            fields.add_quoted("content.errorMsg", "OK");
        }
        RaftResponse::RequestVote(vote) => {
            fields.add("content.term", vote.term);
            fields.add("content.granted", vote.granted);
        }
        RaftResponse::AppendEntries(append) => {
            fields.add("content.term", append.term);
            fields.add("content.success", append.success);
            if let Some(last_log_index) = append.last_log_index {
                fields.add("content.last_log_index", last_log_index);
            }
        }
        RaftResponse::TimeoutNow(timeout_now) => {
            fields.add("content.term", timeout_now.term);
            fields.add("content.success", timeout_now.success);
        }
        RaftResponse::ReadIndex(read) => {
            fields.add("content.index", read.index);
            fields.add("content.success", read.success);
        }
        RaftResponse::GetLeader(leader) => fields.add_quoted("content.leader_id", leader),
        RaftResponse::InstallSnapshot(install) => {
            fields.add("content.term", install.term);
            fields.add("content.success", install.success);
        }
        RaftResponse::GetFile(chunk) => {
            fields.add("content.eof", chunk.eof);
            fields.add("content.data", hex(&chunk.data));
            let read_size = if chunk.eof { -1 } else { chunk.data.len() as i64 };
            fields.add("content.read_size", read_size);
        }
    }
    fields.0
}

fn describe_cli_response(fields: &mut FieldWriter, response: &CliResponse) {
    let (names, [first_list, second_list]) = match response {
        CliResponse::Done => return fields.add("content.errorCode", 0),
        CliResponse::Members(conf) => (["peers", "learners"], [conf.peers(), conf.learners()]),
        CliResponse::AddPeer(voters)
        | CliResponse::RemovePeer(voters)
        | CliResponse::ChangePeers(voters) => (["old_peers", "new_peers"], voters.lists()),
        CliResponse::Learners(learners) => (["old_learners", "new_learners"], learners.lists()),
    };
    fields.add_peers(&format!("content.{}", names[0]), first_list);
    fields.add_peers(&format!("content.{}", names[1]), second_list);
}
