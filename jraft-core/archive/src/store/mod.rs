//! Reads and writes the objects in a bucket or a directory.

mod backup;
mod upload;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use percent_encoding::percent_decode_str;

pub use self::backup::LocalBackup;
pub(crate) use self::backup::is_last_file;
pub(crate) use self::upload::{PART_BYTES, Upload};
use crate::error::{Error, Result};

/// The error codes of S3 whose cause an operator can remove, each with that cause.
const CAUSES: [(&str, &str); 5] = [
    ("NoSuchBucket", "the bucket does not exist"),
    ("InvalidAccessKeyId", "the server does not know the key in AWS_ACCESS_KEY_ID"),
    ("SignatureDoesNotMatch", "the server refuses the key in AWS_SECRET_ACCESS_KEY"),
    ("AuthorizationHeaderMalformed", "the server refuses the keys or AWS_REGION"),
    ("AccessDenied", "these keys are not allowed to do that"),
];

/// Receives the bytes that have been copied so far, and their total.
pub type OnProgress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// An object, or a folder of objects. It is displayed as its URL or path.
#[derive(Clone, Debug)]
pub struct StorePath {
    store: Arc<dyn ObjectStore>,
    path: Path,
    label: String,
}

impl StorePath {
    /// Returns the folder `prefix` in `store`, which messages call `label`.
    ///
    /// # Errors
    /// Fails if `prefix` has an empty part, `.`, `..` or a control character.
    pub fn new(store: Arc<dyn ObjectStore>, prefix: &str, label: &str) -> Result<Self> {
        let path =
            Path::parse(prefix).map_err(|error| Error::Invalid(format!("{label}: {error}")))?;
        Ok(Self { store, path, label: label.trim_end_matches('/').to_owned() })
    }

    /// Returns the object or the folder `name` within this one. It may have several parts.
    pub(crate) fn join(&self, name: impl fmt::Display) -> Self {
        let name = name.to_string();
        let path = self.path.parts().chain(Path::from(&*name).parts()).collect();
        Self { store: Arc::clone(&self.store), path, label: format!("{}/{name}", self.label) }
    }

    /// Returns the names of the objects and the folders that are directly within this folder.
    pub(crate) async fn children(&self) -> Result<Vec<String>> {
        let listed = self.store.list_with_delimiter(Some(&self.path)).await;
        let listed = listed.map_err(|error| self.failure("list", &error))?;
        let objects = listed.objects.iter().map(|object| &object.location);
        Ok(objects.chain(&listed.common_prefixes).filter_map(|path| self.name_of(path)).collect())
    }

    /// Returns the name and the size of each object within this folder, at any depth.
    pub(crate) async fn list(&self) -> Result<Vec<(String, u64)>> {
        let objects = self.store.list(Some(&self.path)).try_filter_map(async |object| {
            Ok(self.name_of(&object.location).map(|name| (name, object.size)))
        });
        objects.try_collect().await.map_err(|error| self.failure("list", &error))
    }

    /// Returns `None` for the folder itself, which the console of S3 creates as an empty object.
    fn name_of(&self, path: &Path) -> Option<String> {
        let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let parts: Vec<_> =
            path.prefix_match(&self.path)?.map(|part| decode(part.as_ref())).collect();
        (!parts.is_empty()).then(|| parts.join("/"))
    }

    /// Opens this object. Returns its size and its contents.
    pub(crate) async fn open(&self) -> Result<(u64, BoxStream<'static, Result<Bytes>>)> {
        let object = self.store.get(&self.path).await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => self.damage("is missing"),
            error => self.failure("read", &error),
        })?;
        let place = self.clone();
        let size = object.meta.size;
        Ok((size, object.into_stream().map_err(move |error| place.failure("read", &error)).boxed()))
    }

    /// Returns the contents of this object, which must be small.
    pub(crate) async fn read(&self) -> Result<Vec<u8>> {
        Ok(self.open().await?.1.try_collect::<Vec<_>>().await?.concat())
    }

    /// Deletes the objects `names` within this folder.
    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.join(name).path)).collect();
        let mut results = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                // Another archiver may be deleting them too.
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failure("delete in", &error)),
            }
        }
        Ok(())
    }

    pub(crate) fn damage(&self, problem: impl ToString) -> Error {
        Error::Damaged { place: self.label.clone(), problem: problem.to_string() }
    }

    fn failure(&self, action: &str, error: &object_store::Error) -> Error {
        let message = error.to_string();
        let has_code = |code: &str| message.contains(&format!("<Code>{code}</Code>"));
        let cause = match CAUSES.iter().find(|(code, _)| has_code(code)) {
            Some((code, cause)) => format!("{cause} ({code})"),
            None => with_root_cause(message, error),
        };
        Error::Store(format!("cannot {action} {self}: {cause}"))
    }
}

impl fmt::Display for StorePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

/// The message of a failed connection says only that a request was not sent.
fn with_root_cause(message: String, error: &(dyn std::error::Error + 'static)) -> String {
    let root = std::iter::successors(Some(error), |error| error.source()).last();
    match root.map(ToString::to_string) {
        Some(root) if !message.contains(&root) => format!("{root} ({message})"),
        _ => message,
    }
}
