//! Opens and creates an archive.

use std::fmt;

use jraft_core::internal::archive::ARCHIVE_FILE;
use jraft_core::internal::{Format, decode_json, encode_json};
use jraft_core::{GroupId, Runtime};
use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::store::{StorePath, Upload};

/// [`ARCHIVE_FILE`] and each segment state their version.
pub(crate) const FORMAT: Format = Format::new("archive", 1..=1);
/// What the root of a new ext4 file system contains.
const LOST_AND_FOUND: &str = "lost+found";

#[derive(Serialize, Deserialize)]
struct Descriptor {
    format: u8,
    #[serde(flatten)]
    subject: Subject,
}

/// What an archive belongs to. A restore keeps this name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// A group that is no shard.
    Group(GroupId),
    /// All shards of a cluster.
    Cluster(String),
}

impl Subject {
    /// Returns the group, or `None` for a cluster.
    pub const fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Group(name) => Some(name),
            Self::Cluster(_) => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Group(name) => write!(f, "group {name}"),
            Self::Cluster(name) => write!(f, "cluster {name}"),
        }
    }
}

/// The archive of one group or one cluster.
#[derive(Clone, Debug)]
pub struct Archive {
    pub(crate) runtime: Runtime,
    pub(crate) root: StorePath,
    subject: Subject,
}

impl Archive {
    /// Opens the archive in `root`.
    ///
    /// # Errors
    /// Fails if there is none, if it cannot be read, or if it is from a newer build.
    pub async fn open(runtime: &Runtime, root: StorePath) -> Result<Self> {
        if !root.children().await?.iter().any(|name| name == ARCHIVE_FILE) {
            return Err(Error::Invalid(format!(
                "{root} is not an archive: it has no {ARCHIVE_FILE}"
            )));
        }
        let file = root.join(ARCHIVE_FILE);
        let json = file.read().await?;
        let Descriptor { subject, .. } = decode_json(&json, &FORMAT)
            .map_err(|error| file.damage(format!("is unusable: {error}")))?;
        Ok(Self { runtime: runtime.clone(), root, subject })
    }

    /// Opens or creates the archive of `subject`.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open), and if `root` has anything else.
    pub async fn open_or_create(
        runtime: &Runtime,
        root: StorePath,
        subject: &Subject,
    ) -> Result<Self> {
        if root.children().await?.iter().all(|name| name == LOST_AND_FOUND) {
            let json =
                encode_json(&Descriptor { format: FORMAT.newest(), subject: subject.clone() })?;
            let mut upload = Upload::new(root.join(ARCHIVE_FILE), json.len() as u64);
            let written = upload.write(json.into()).await;
            upload.end(written).await?;
        }
        let archive = Self::open(runtime, root).await.map_err(|error| match error {
            Error::Invalid(message) => Error::Invalid(format!("{message}, and is not empty")),
            error => error,
        })?;
        if archive.subject != *subject {
            let root = &archive.root;
            let owner = &archive.subject;
            let message =
                format!("{root} is the archive of {owner}, not of {subject}: choose another place");
            return Err(Error::Invalid(message));
        }
        Ok(archive)
    }

    /// Fails if the archive is gone. A write would then fill the mount point of its volume, or an
    /// emptied bucket, with segments that continue nothing.
    pub(crate) async fn check_is_present(&self) -> Result<()> {
        self.root.join(ARCHIVE_FILE).read().await.map(drop).map_err(|error| match error {
            Error::Damaged { .. } => Error::Store(format!(
                "{error}. Bring the archive back, or restart the archiver to create a new one"
            )),
            error => error,
        })
    }

    /// Returns the group, or `None` for a cluster.
    pub const fn group(&self) -> Option<&GroupId> {
        self.subject.group()
    }

    /// Returns what it belongs to.
    pub const fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Removes the object that `error` is about from `catalog`. Returns whether there is one.
    pub(crate) fn exclude(&self, catalog: &mut Catalog, error: &Error) -> bool {
        let Error::Damaged { place, .. } = error else { return false };
        let is_intact = |name: String| !place.starts_with(&format!("{}/{name}", self.root));
        let count = catalog.segments.len() + catalog.bases.len();
        catalog.segments.retain(|name, _| is_intact(name.to_string()));
        catalog.bases.retain(|name, _| is_intact(name.to_string()));
        catalog.segments.len() + catalog.bases.len() < count
    }

    /// Lists the archive. This reads no object.
    ///
    /// # Errors
    /// Fails if the bucket or the directory cannot be listed.
    pub async fn catalog(&self) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        for name in self.root.children().await? {
            if let Ok(history) = name.parse() {
                catalog.add(history, self.root.join(name).list().await?);
            }
        }
        Ok(catalog)
    }
}
