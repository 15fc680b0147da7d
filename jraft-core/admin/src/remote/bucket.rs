//! Connects to S3, or to a server with the same API.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use jraft_archive::{Error, Result, StorePath};
use jraft_core::internal::install_tls_provider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{ClientConfigKey, RetryConfig};

use super::signing::Signing;

const SCHEME: &str = "s3://";
/// The limit for a response to begin, which includes the upload of a part, and for each later read.
const READ_TIMEOUT: &str = "60s";
/// The default of 30 s would fail the download of a large file.
const REQUEST_TIMEOUT: &str = "7d";
/// The client repeats a request after a failed connection, a timeout, or the status 429 or 5xx.
const MAX_RETRIES: usize = 6;
const RETRY_TIME: Duration = Duration::from_secs(90);

/// The settings of which each set says where the keys come from.
const KEY_SOURCES: [&[Key]; 5] = [
    &[Key::AccessKeyId, Key::SecretAccessKey],
    &[Key::WebIdentityTokenFile, Key::RoleArn],
    &[Key::ContainerCredentialsRelativeUri],
    &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    &[Key::MetadataEndpoint],
];

const NO_KEYS: &str = "there are no keys for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. \
    For a profile of the AWS CLI, run `eval \"$(aws configure export-credentials --format env)\"`. \
    For the role of an EC2 instance, set AWS_METADATA_ENDPOINT to its metadata service";

/// A prefix in a bucket.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    name: String,
    prefix: String,
}

impl Bucket {
    /// Returns `None` unless `text` starts with `s3://`.
    pub(crate) fn parse(text: &str) -> Option<io::Result<Self>> {
        let (scheme, rest) = text.trim().split_at_checked(SCHEME.len())?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let bucket = match name.starts_with(char::is_alphanumeric) && name.bytes().all(is_allowed) {
            true => Ok(Self { name: name.to_owned(), prefix: prefix.trim_matches('/').to_owned() }),
            false => Err(io::Error::other(
                "expected s3://BUCKET/PREFIX. The address of the server goes in AWS_ENDPOINT_URL",
            )),
        };
        scheme.eq_ignore_ascii_case(SCHEME).then_some(bucket)
    }

    /// Creates a client from the environment variables. It sends no request yet.
    pub(crate) fn open(&self) -> Result<StorePath> {
        let mut builder = AmazonS3Builder::from_env();
        let setting = |key: &Key| builder.get_config_value(key).filter(|value| !value.is_empty());
        // The client would otherwise wait for a metadata service that most machines lack.
        if !KEY_SOURCES.iter().any(|keys| keys.iter().all(|key| setting(key).is_some())) {
            return Err(Error::Invalid(NO_KEYS.to_owned()));
        }
        match setting(&Key::S3Endpoint).or_else(|| setting(&Key::Endpoint)) {
            Some(endpoint) if endpoint.starts_with("http://") => {
                builder = builder.with_allow_http(true)
            }
            Some(endpoint) if !endpoint.starts_with("https://") => {
                let message = format!(
                    "AWS_ENDPOINT_URL must start with https:// or http://, but is {endpoint}"
                );
                return Err(Error::Invalid(message));
            }
            _ => {}
        }

        install_tls_provider().map_err(io::Error::other)?;
        let retry = RetryConfig {
            max_retries: MAX_RETRIES,
            retry_timeout: RETRY_TIME,
            ..RetryConfig::default()
        };
        let store = builder
            .with_bucket_name(&self.name)
            .with_crypto_provider(Arc::new(Signing))
            .with_retry(retry)
            .with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT)
            .with_config(Key::Client(ClientConfigKey::ReadTimeout), READ_TIMEOUT)
            .build()
            .map_err(|error| Error::Invalid(format!("cannot use {self}: {error:?}")))?;
        StorePath::new(Arc::new(store), &self.prefix, &self.to_string())
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "{SCHEME}{}{separator}{}", self.name, self.prefix)
    }
}
