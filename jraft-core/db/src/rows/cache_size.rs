//! Keeps the cache within the memory limit of a container.

use std::fs;
use std::path::Path;

/// The memory that a member under load needs besides the cache: buffers, entries and transfers.
const OTHER_BYTES: u64 = 240 << 20;
const MIN_CACHE_BYTES: u64 = 8 << 20;

/// Reduces `cache_bytes` if the kernel would otherwise kill the process.
pub(super) fn within_memory_limit(cache_bytes: u64) -> u64 {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    within_limits_of(&memberships, Path::new("/sys/fs/cgroup"), cache_bytes)
}

fn within_limits_of(memberships: &str, root: &Path, cache_bytes: u64) -> u64 {
    let limits = memberships.lines().filter_map(|line| memory_limit(line, root));
    let room = limits.map(|limit| limit.saturating_sub(OTHER_BYTES).max(MIN_CACHE_BYTES));
    room.fold(cache_bytes, u64::min)
}

/// Returns the lowest limit of a cgroup and its ancestors. `membership` is `ID:CONTROLLERS:PATH`:
/// <https://man7.org/linux/man-pages/man7/cgroups.7.html>.
fn memory_limit(membership: &str, root: &Path) -> Option<u64> {
    let (mount, file, path) = match membership.split_once(':')?.1.split_once(":/")? {
        ("", path) => ("", "memory.max", path),
        ("memory", path) => ("memory", "memory.limit_in_bytes", path),
        _ => return None,
    };
    let read = |cgroup| fs::read_to_string(root.join(mount).join(cgroup).join(file)).ok();
    Path::new(path).ancestors().filter_map(|cgroup| read(cgroup)?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_leaves_room_in_every_enclosing_cgroup() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pod/memory.max", "314572800\n"),
            ("pod/app/memory.max", "max\n"),
            ("large/memory.max", "1073741824\n"),
            ("memory/memory.limit_in_bytes", "134217728\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }
        for (memberships, mebibytes) in [
            ("0::/pod/app\n", 60),
            ("0::/large\n", 128),
            ("5:cpu:/pod\n4:memory:/not/mounted/here\n0::/\n", 8),
            ("", 128),
        ] {
            assert_eq!(within_limits_of(memberships, root.path(), 128 << 20), mebibytes << 20);
        }
    }
}
