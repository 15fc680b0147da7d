//! Opens and creates an archive.

use futures_util::TryStreamExt;
use jraft_core::internal::{Format, decode_json, encode_json};
use jraft_core::{GroupId, Runtime};
use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::store::{StorePath, Upload};

/// [`DESCRIPTOR`] and each segment state their version.
pub(crate) const FORMAT: Format = Format::new("archive", 1..=1);
const DESCRIPTOR: &str = "archive.json";
/// What the root of a new ext4 file system contains.
const LOST_AND_FOUND: &str = "lost+found";

#[derive(Serialize, Deserialize)]
struct Descriptor {
    format: u8,
    /// `None` for a cluster.
    group: Option<GroupId>,
}

/// The archive of one group or one cluster.
#[derive(Clone, Debug)]
pub struct Archive {
    pub(crate) runtime: Runtime,
    pub(crate) root: StorePath,
    group: Option<GroupId>,
}

impl Archive {
    /// Opens the archive in `root`.
    ///
    /// # Errors
    /// Fails if there is none, if it cannot be read, or if it is from a newer build.
    pub async fn open(runtime: &Runtime, root: StorePath) -> Result<Self> {
        if !root.children().await?.iter().any(|name| name == DESCRIPTOR) {
            return Err(Error::Invalid(format!(
                "{root} is not an archive: it has no {DESCRIPTOR}"
            )));
        }
        let file = root.join(DESCRIPTOR);
        let json = file.open().await?.1.try_collect::<Vec<_>>().await?.concat();
        let Descriptor { group, .. } = decode_json(&json, &FORMAT)
            .map_err(|error| file.damage(format!("is unusable: {error}")))?;
        Ok(Self { runtime: runtime.clone(), root, group })
    }

    /// Opens or creates the archive of `group`, or with `None` that of a cluster.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open), and if `root` has anything else.
    pub async fn open_or_create(
        runtime: &Runtime,
        root: StorePath,
        group: Option<&GroupId>,
    ) -> Result<Self> {
        if root.children().await?.iter().all(|name| name == LOST_AND_FOUND) {
            let json = encode_json(&Descriptor { format: FORMAT.newest(), group: group.cloned() })?;
            let mut upload = Upload::new(root.join(DESCRIPTOR), json.len() as u64);
            let written = upload.write(json.into()).await;
            upload.end(written).await?;
        }
        let archive = Self::open(runtime, root).await.map_err(|error| match error {
            Error::Invalid(message) => Error::Invalid(format!("{message}, and is not empty")),
            error => error,
        })?;
        if archive.group() != group {
            let root = &archive.root;
            let subject = archive.subject();
            let message = format!("{root} is the archive of {subject}: choose another place");
            return Err(Error::Invalid(message));
        }
        Ok(archive)
    }

    /// Returns the group, or `None` for a cluster.
    pub const fn group(&self) -> Option<&GroupId> {
        self.group.as_ref()
    }

    /// Returns "group NAME" or "a cluster".
    pub fn subject(&self) -> String {
        self.group().map_or_else(|| "a cluster".to_owned(), |name| format!("group {name}"))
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
