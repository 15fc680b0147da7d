//! Simulates process crashes and power losses.

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use super::image::Image;

/// The kind of crash, which determines what happens to unsynced changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. Unsynced changes remain in the page cache, and a later power loss can
    /// still drop them.
    Kill,
    /// A power loss that drops all unsynced changes.
    LoseUnsynced,
    /// A power loss that keeps a random subset of the unsynced sectors, file length changes and
    /// directory entry changes. The value is the seed that selects the subset, which may contain
    /// none or all of them.
    Tear(u64),
}

impl Image {
    /// Closes all files and drops unsynced changes according to `crash`.
    pub(super) fn crash(&mut self, crash: Crash) {
        for file in self.files.values_mut() {
            file.handles = 0;
        }
        self.collect_garbage();
        match crash {
            Crash::Kill => {}
            Crash::LoseUnsynced => self.power_loss(&mut || false),
            Crash::Tear(seed) => {
                let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
                // Each change survives with the same probability: 0/4, 1/4, 2/4, 3/4 or 4/4.
                let survival_quarters = random.next_u64() % 5;
                self.power_loss(&mut || random.next_u64() % 4 < survival_quarters);
            }
        }
    }

    /// Calls `survives` once per unsynced change, to decide whether to keep that change.
    pub(super) fn power_loss(&mut self, survives: &mut dyn FnMut() -> bool) {
        // Decide what survives, in this order: creations, renames and removals of files; the same
        // operations on directories; writes to files.
        for (_, change) in std::mem::take(&mut self.name_changes) {
            if survives() {
                change.apply(&mut self.durable_file_ids);
            }
        }
        self.roll_back_dir_changes(survives);
        self.file_ids.clone_from(&self.durable_file_ids);
        for (name, id) in &self.file_ids {
            if let Some(file) = self.files.get_mut(id) {
                file.name.clone_from(name);
            }
        }
        for file in self.files.values_mut() {
            file.power_loss(survives);
        }
        self.unsynced_ops.clear();
        self.collect_garbage();
    }
}
