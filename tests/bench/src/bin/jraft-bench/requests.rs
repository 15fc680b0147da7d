//! An application request that Rust and Java members send each other. See `AppRequests.java`.

use std::time::Duration;

use jraft_core::rpc::{Access, Replier, UserClient, UserMessage, UserProcessor, UserRequest};
use jraft_core::{Configuration, RaftError, Status};
use jraft_example::real_time;
use slog::Logger;

/// A protobuf message that every Java process has. Its field 1 is a string.
const STRING_VALUE: &str = "com.google.protobuf.StringValue";
const REQUEST: &[u8] = b"\x0a\x05hello";
const RESPONSE: &[u8] = b"\x0a\x05HELLO";
const TIMEOUT: Duration = Duration::from_secs(1);

/// Responds to `hello` with `HELLO`, and rejects any other text.
pub(crate) struct Uppercase;

impl UserProcessor for Uppercase {
    fn request_name(&self) -> &str {
        STRING_VALUE
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, request: UserRequest, replier: Replier) {
        if request.body == REQUEST {
            replier.send(Ok(UserMessage::new(STRING_VALUE, RESPONSE)));
        } else {
            replier.send(Err(Status::new(RaftError::EINVAL, "expected 100% hello")));
        }
    }
}

/// Calls each member until it has sent the right response, and then logs that.
pub(crate) async fn check(client: UserClient, members: Configuration, log: Logger) {
    for member in members.peers() {
        loop {
            let request = UserMessage::new(STRING_VALUE, REQUEST);
            match client.invoke(member.endpoint(), request, TIMEOUT).await {
                Ok(response) if response.body == RESPONSE => break,
                result => slog::info!(log, "application request to {member}: {result:?}"),
            }
            real_time::sleep(TIMEOUT).await;
        }
    }
    slog::info!(log, "application requests passed");
}
