//! Changes the bytes of a file, as a faulty disk does.

use std::fs;
use std::io::Write;
use std::path::Path;

pub(crate) const PAGE_BYTES: usize = 4096;

/// Changes the file in place, and returns its new contents.
pub(crate) fn edit(path: &Path, change: impl FnOnce(&mut [u8])) -> Vec<u8> {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::File::options().write(true).open(path).unwrap().write_all(&bytes).unwrap();
    bytes
}

pub(crate) fn flip(path: &Path, offset: usize) {
    edit(path, |bytes| bytes[offset] ^= 1);
}

/// Flips a bit in the first occurrence of `content`.
pub(crate) fn flip_in(path: &Path, content: &[u8]) {
    edit(path, |bytes| bytes[position_in(bytes, content)] ^= 1);
}

#[track_caller]
pub(crate) fn position_in(bytes: &[u8], content: &[u8]) -> usize {
    bytes.windows(content.len()).position(|window| window == content).unwrap()
}

/// Flips a bit, zeroes a block, or swaps two blocks, within the first `max_bytes`.
pub(crate) fn randomly(path: impl AsRef<Path>, max_bytes: usize, rng: &mut fastrand::Rng) {
    edit(path.as_ref(), |bytes| {
        let len = bytes.len().min(max_bytes);
        let (blocks, _) = bytes[..len].as_chunks_mut::<PAGE_BYTES>();
        let block = rng.usize(..blocks.len());
        match rng.u8(..3) {
            0 => blocks[block][rng.usize(..PAGE_BYTES)] ^= 1 << rng.u8(..8),
            1 => blocks[block].fill(0),
            _ => blocks.swap(block, rng.usize(..blocks.len())),
        }
    });
}
