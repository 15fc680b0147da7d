//! Stores dumps of a node's flight recorder (its in-memory history of recent events) as JSON Lines
//! files in the `recorder` directory. They are for operators; the library never reads them.

use std::path::Path;

use jraft_spi::storage::StorageError;

use crate::disk::{Context, Disk, create_dir_durable};

/// Maximum number of dumps to retain.
const MAX_FILES: usize = 8;

/// Writes a dump to `dir/name`, after removing the oldest dumps to stay within [`MAX_FILES`]. File
/// names must sort in chronological order.
pub(crate) fn write(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    lines: &str,
) -> Result<(), StorageError> {
    create_dir_durable(disk, dir)?;
    let mut dumps = disk.list(dir).context("read", dir)?;
    dumps.retain(|name| Path::new(name).extension().is_some_and(|extension| extension == "jsonl"));
    dumps.sort();
    for name in &dumps[..(dumps.len() + 1).saturating_sub(MAX_FILES)] {
        let path = dir.join(name);
        disk.remove(&path).context("remove", &path)?;
    }
    let path = dir.join(name);
    let file = disk.create(&path).context("create", &path)?;
    file.write_at(0, lines.as_bytes()).context("write", &path)?;
    file.sync_data().context("fsync", &path)
}

#[cfg(test)]
mod tests {
    use crate::disk::RealDisk;

    use super::*;

    #[test]
    fn retains_newest_dumps_and_unrelated_files() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("recorder");
        let disk = RealDisk::new();
        write(&disk, &dir, "10.jsonl", "first").unwrap();
        std::fs::write(dir.join("0.txt"), "mine").unwrap();
        for number in 11..30 {
            write(&disk, &dir, &format!("{number}.jsonl"), "later\n").unwrap();
        }
        let mut names = disk.list(&dir).unwrap();
        names.sort();
        assert_eq!(names.len(), MAX_FILES + 1);
        assert_eq!((names[0].to_str(), names[1].to_str()), (Some("0.txt"), Some("22.jsonl")));
        assert_eq!(std::fs::read_to_string(dir.join("29.jsonl")).unwrap(), "later\n");
    }
}
