//! The log archive and the remote backups of `jraft-admin`. This is not a stable API.
//!
//! An *archive* is a directory or a prefix in a bucket, from which a group or a cluster can be
//! restored as of any recorded instant. It has three kinds of things:
//!
//! - A *mark* is an instant: the last committed entry of each shard, and the time by the archiver's
//!   clock. A group counts as one shard. The *position* of a mark is the sum of its indexes.
//! - A *segment* has the entries from one mark to a later one, and the marks between.
//! - A *base* is an ordinary backup.
//!
//! Only applied entries are archived, and a history ID with an index names one of those. A base and
//! an unbroken *chain* of segments after it are therefore a state that the group has had.
//!
//! No object is ever changed, and each has the random ID of its writer in its name. Two archivers
//! merely overlap, and need no lock. All time comes from the runtime's clock, and all files go
//! through its disk, so that the simulator can run this code.

mod archive;
mod archiver;
mod catalog;
mod error;
mod extract;
mod goal;
mod names;
mod prune;
mod scan;
mod segment;
mod source;
mod store;
mod time;

pub use self::archive::{Archive, Subject};
pub use self::archiver::Archiver;
pub use self::catalog::{Catalog, Gap, Period};
pub use self::error::{Error, Result};
pub use self::extract::Extracted;
pub use self::goal::Goal;
pub use self::names::History;
pub use self::scan::ArchivedEntry;
pub use self::source::Source;
pub use self::store::{LocalBackup, OnProgress, StorePath};
pub use self::time::Time;
