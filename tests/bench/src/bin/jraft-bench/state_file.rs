//! A large snapshot file. Its content is derived from the number of applied entries, so it can be
//! verified on load.

use std::io::{self, Read, Write};

/// Writes `mib` blocks of 1 MiB for a snapshot of `applied` entries. The content of each block
/// differs between snapshots, so a block from another snapshot is detected.
pub(crate) fn write(applied: u64, mib: u32, out: &mut impl Write) -> io::Result<()> {
    let mut block = vec![0; BLOCK_SIZE];
    for number in 0..mib {
        fill(&mut block, applied, number);
        out.write_all(&block)?;
    }
    Ok(())
}

/// Verifies a file written by [`write()`].
///
/// # Errors
/// Returns an error if the file is unreadable, corrupt, or from another snapshot.
pub(crate) fn check(applied: u64, file: &mut impl Read) -> io::Result<()> {
    let (mut block, mut expected) = (Vec::with_capacity(BLOCK_SIZE), vec![0; BLOCK_SIZE]);
    for number in 0.. {
        block.clear();
        if file.by_ref().take(BLOCK_SIZE as u64).read_to_end(&mut block)? == 0 {
            break;
        }
        fill(&mut expected, applied, number);
        if block != expected {
            let text = format!("MiB {number} does not match the state after {applied} entries");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
    }
    Ok(())
}

/// Fills `block` with incompressible `SplitMix64` output.
fn fill(block: &mut [u8], applied: u64, number: u32) {
    let first =
        applied.wrapping_shl(24).wrapping_add(number.into()).wrapping_mul(BLOCK_SIZE as u64);
    for (word, counter) in block.as_chunks_mut().0.iter_mut().zip(first..) {
        let mixed = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        *word = (mixed ^ (mixed >> 27)).to_le_bytes();
    }
}

const BLOCK_SIZE: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_mismatched_truncated_or_corrupt_file() {
        let mut file = Vec::new();
        write(7, 2, &mut file).unwrap();
        assert_eq!(file.len(), 2 * BLOCK_SIZE);
        check(7, &mut &file[..]).unwrap();
        let error = check(8, &mut &file[..]).unwrap_err().to_string();
        assert_eq!(error, "MiB 0 does not match the state after 8 entries");
        assert!(check(7, &mut &file[..BLOCK_SIZE + 8]).is_err(), "truncation must be detected");
        file.swap(BLOCK_SIZE, BLOCK_SIZE + 1);
        assert!(check(7, &mut &file[..]).unwrap_err().to_string().starts_with("MiB 1 "));
    }
}
