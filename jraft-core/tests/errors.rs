//! The public errors work with `?`, `anyhow` and boxed errors.

use jraft_core::members::{ConfigurationError, ParseError};
use jraft_core::option::OptionError;
use jraft_core::rpc::RpcError;
use jraft_core::storage::StorageError;
use jraft_core::task::RejectedTask;
use jraft_core::{ApplyError, CommandError, Error, Rejection, StartError, Status};

const fn is_error<E: std::error::Error + Send + Sync + 'static>() {}

const _: [(); 11] = [
    is_error::<CommandError>(),
    is_error::<ConfigurationError>(),
    is_error::<Error>(),
    is_error::<OptionError>(),
    is_error::<ParseError>(),
    is_error::<RejectedTask>(),
    is_error::<Rejection>(),
    is_error::<RpcError>(),
    is_error::<StartError>(),
    is_error::<Status>(),
    is_error::<StorageError>(),
];

#[test]
fn apply_error_names_each_cause_once() {
    let storage = StorageError::io("read", std::io::Error::other("bad disk"));
    let error = ApplyError::from(anyhow::Error::new(storage).context("no row"));
    assert_eq!(error.to_string(), "no row: cannot read: bad disk");
    let boxed: Box<dyn std::error::Error + Send + Sync> = "boxed".into();
    assert_eq!(ApplyError::from(boxed).to_string(), "boxed");
}

#[test]
fn anyhow_prints_start_error_once() {
    let storage = StorageError::io("read", std::io::Error::other("bad disk"));
    let error = anyhow::Error::new(StartError::from(storage));
    assert_eq!(format!("{error:#}"), "cannot read: bad disk");
}
