//! Turns an error into the response of an axum handler.

use std::io::Write;

use axum::http::StatusCode;

use crate::{Error, Rejection};

/// Returns the HTTP response for the error of a command or a read, and prints its details to the
/// standard error stream.
///
/// The response has the [`http_status`](Error::http_status) and the
/// [`public_message`](Error::public_message). Call those two yourself to log in another way, or to
/// respond with JSON. [`Rejection::Busy`] is not printed, because an overload causes thousands.
///
/// ```
/// use axum::http::StatusCode;
/// use jraft_core::{App, AppHandle, http_error};
///
/// async fn add(
///     counter: AppHandle<impl App<Command = i64, Reply = i64>>,
/// ) -> Result<String, (StatusCode, String)> {
///     let total = counter.propose(1).await.map_err(http_error)?;
///     Ok(format!("{total}\n"))
/// }
/// ```
pub fn http_error(error: impl Into<Error>) -> (StatusCode, String) {
    let error = error.into();
    if !matches!(error, Error::Rejected(Rejection::Busy(_))) {
        // Unlike `eprintln!`, this does not panic if the stream is closed.
        drop(writeln!(std::io::stderr(), "{error}"));
    }
    let status = StatusCode::from_u16(error.http_status());
    (status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), format!("{}\n", error.public_message()))
}
