//! Where a backup or an archive is: in a directory, or in a bucket.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use indicatif::ProgressBar;
use jraft_core::internal::check_local_path;

use crate::admin::Admin;
use crate::output::{Failure, Output};
use crate::paths::absolute;

/// The value of an argument that may be `s3://bucket/prefix`.
#[derive(Clone, Debug)]
pub(crate) enum Place {
    Local(PathBuf),
    #[cfg(feature = "object-store")]
    Bucket(crate::remote::Bucket),
}

#[cfg(feature = "object-store")]
impl Place {
    /// Opens the bucket, or the directory, which must exist.
    pub(crate) fn open(&self) -> jraft_archive::Result<jraft_archive::StorePath> {
        match self {
            Self::Local(dir) => crate::remote::open_dir(dir),
            Self::Bucket(bucket) => bucket.open(),
        }
    }
}

/// Refuses what is meant as neither, such as another URL or `-`.
pub(crate) fn place() -> impl TypedValueParser<Value = Place> {
    PathBufValueParser::new().try_map(|path| {
        #[cfg(feature = "object-store")]
        if let Some(bucket) = path.to_str().and_then(crate::remote::Bucket::parse) {
            return bucket.map(Place::Bucket);
        }
        check_local_path(&path).map(|()| Place::Local(path))
    })
}

#[cfg_attr(not(feature = "object-store"), expect(unused_variables, reason = "nothing is copied"))]
impl Admin {
    /// Calls `read` with a directory that has the backup at `place`.
    pub(crate) async fn read_backup(
        &self,
        place: &Place,
        bar: &ProgressBar,
        read: impl AsyncFnOnce(&Path) -> Result<Output, Failure>,
    ) -> Result<Output, Failure> {
        match place {
            Place::Local(dir) => read(dir).await,
            #[cfg(feature = "object-store")]
            Place::Bucket(bucket) => self.read_remote(bucket, bar, read).await,
        }
    }

    /// Calls `write` with a directory for a new backup, which then is at `place`.
    pub(crate) async fn write_backup(
        &self,
        place: &Place,
        bar: &ProgressBar,
        write: impl AsyncFnOnce(&Path) -> Result<Output, Failure>,
    ) -> Result<Output, Failure> {
        let (mut output, name) = match place {
            Place::Local(dir) => (write(dir).await?, absolute(dir)),
            #[cfg(feature = "object-store")]
            Place::Bucket(bucket) => {
                (self.write_remote(bucket, bar, write).await?, bucket.to_string())
            }
        };
        output.text += &format!("\nin {name}");
        output.json["path"] = name.into();
        Ok(output)
    }
}
