//! Replaces the data directories of a test [`Group`], and records what each incarnation stored.
//!
//! A response can arrive after its sender has lost its disk. The invariants are therefore checked
//! against what that incarnation had at its end, and not against the current disk at its address.

use super::disk::{Disk, DiskImage};
use super::support::{Group, Member};

/// A data directory that no node is using.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    /// 0 if the directory has no ID.
    pub(super) id: u64,
    pub(super) image: DiskImage,
}

impl DiskImage {
    /// Returns the incarnation of a node that has these contents in the given directory.
    const fn incarnation(&self, directory_id: u64) -> u64 {
        if self.meta.incarnation == 0 { directory_id } else { self.meta.incarnation }
    }
}

impl Member {
    /// Returns the incarnation that is durable on this member's disk.
    pub(super) const fn incarnation(&self) -> u64 {
        self.disk.durable.incarnation(self.directory_id)
    }

    /// Returns whether this member has ever lost or changed its directory, or a part of it.
    pub(super) const fn has_lost_data(&self) -> bool {
        !self.former_directories.is_empty()
    }

    /// Returns a copy of the durable contents of the current directory.
    pub(super) fn directory(&self) -> Directory {
        Directory { id: self.directory_id, image: self.disk.durable.clone() }
    }

    /// Returns the current and former contents that `incarnation` has stored at this address.
    /// `None` selects all, because a member without a recorded incarnation is identified by its
    /// address alone.
    pub(super) fn images_of(&self, incarnation: Option<u64>) -> impl Iterator<Item = &DiskImage> {
        let former = self.former_directories.iter().map(|former| (former.id, &former.image));
        std::iter::once((self.directory_id, &self.disk.durable))
            .chain(former)
            .filter(move |(id, image)| {
                incarnation.is_none_or(|wanted| wanted == image.incarnation(*id))
            })
            .map(|(_, image)| image)
    }

    /// Returns the ID for an empty directory. Multiplying keeps the IDs of different nodes
    /// distinct, and leaves 0 (no ID) unchanged. A large ID is increased by addition instead, to
    /// avoid overflow.
    fn unused_directory_id(&self) -> u64 {
        let former_ids = self.former_directories.iter().map(|former| former.id);
        let max_id = former_ids.fold(self.directory_id, u64::max);
        if max_id < 1 << 40 { max_id * 10 } else { max_id + 7 }
    }
}

impl Group {
    /// Crashes node `i` and gives it another directory. Returns the previous one.
    pub(super) fn replace_directory(&mut self, i: usize, directory: Directory) -> Directory {
        self.crash(i);
        let member = &mut self.members[i];
        let previous = member.directory();
        member.former_directories.push(previous.clone());
        member.directory_id = directory.id;
        member.disk = Disk::from_image(directory.image);
        previous
    }

    /// Restarts node `i` with an empty directory. Returns the previous one.
    pub(super) fn wipe(&mut self, i: usize) -> Directory {
        let id = self.members[i].unused_directory_id();
        self.checker.forget_votes_without_incarnation(i);
        let previous = self.replace_directory(i, Directory { id, image: DiskImage::default() });
        self.start(i);
        previous
    }

    /// Restarts node `i` with other contents in the same directory.
    pub(super) fn restart_with_image(&mut self, i: usize, image: DiskImage) {
        self.replace_directory(i, Directory { id: self.members[i].directory_id, image });
        self.start(i);
    }

    /// Crashes two nodes, and gives each the directory of the other.
    pub(super) fn swap_directories(&mut self, i: usize, j: usize) {
        let previous = self.replace_directory(i, self.members[j].directory());
        self.replace_directory(j, previous);
    }
}
