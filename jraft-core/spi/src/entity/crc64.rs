//! CRC-64/ECMA-182: most significant bit first, initial value 0, no final XOR.

/// Computes the CRC-64/ECMA-182 of `bytes`. Returns 0 for empty input.
pub fn crc64(bytes: &[u8]) -> u64 {
    if bytes.len() > SIMD_THRESHOLD {
        return crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Ecma182, bytes);
    }
    let (words, rest) = bytes.as_chunks::<8>();
    let sum =
        words.iter().fold(0, |sum, word| crc_with_zeros::<0>(sum ^ u64::from_be_bytes(*word)));
    rest.iter().fold(sum, |sum, byte| {
        let [top, ..] = sum.to_be_bytes();
        (sum << 8) ^ TABLES[0][usize::from(top ^ byte)]
    })
}

/// Computes the CRC-64 of two big-endian integers, such as the index and term of a log ID.
pub(super) fn crc64_pair(first: u64, second: u64) -> u64 {
    crc_with_zeros::<8>(first) ^ crc_with_zeros::<0>(second)
}

/// Computes the CRC-64 of a big-endian integer followed by `ZEROS` zero bytes.
///
/// A CRC is linear, so it is the XOR of the contributions of the individual bytes. The contribution
/// of a byte is looked up in the table for the number of bytes that follow it. Leading zero bytes
/// contribute nothing, so an integer below 2^32 needs only four lookups.
fn crc_with_zeros<const ZEROS: usize>(number: u64) -> u64 {
    let [b0, b1, b2, b3, b4, b5, b6, b7] = number.to_be_bytes().map(usize::from);
    let low =
        TABLES[ZEROS + 3][b4] ^ TABLES[ZEROS + 2][b5] ^ TABLES[ZEROS + 1][b6] ^ TABLES[ZEROS][b7];
    if number >> 32 == 0 {
        return low;
    }
    low ^ TABLES[ZEROS + 7][b0]
        ^ TABLES[ZEROS + 6][b1]
        ^ TABLES[ZEROS + 5][b2]
        ^ TABLES[ZEROS + 4][b3]
}

/// Inputs of more than this many bytes use SIMD. For shorter inputs, the SIMD setup costs more than
/// the table lookups.
const SIMD_THRESHOLD: usize = 32;

const POLYNOMIAL: u64 = 0x42F0_E1EB_A9EA_3693;

/// `TABLES[n][b]` is the checksum of the byte `b` followed by `n` zeros.
static TABLES: [[u64; 256]; 16] = tables();

const fn tables() -> [[u64; 256]; 16] {
    let mut tables = [[0; 256]; 16];
    let mut byte = 0;
    while byte < 256 {
        let mut sum = (byte as u64) << 56;
        let mut zeros = 0;
        while zeros < 16 {
            let mut bit = 0;
            while bit < 8 {
                let carry = sum >> 63;
                sum = (sum << 1) ^ (carry * POLYNOMIAL);
                bit += 1;
            }
            tables[zeros][byte] = sum;
            zeros += 1;
        }
        byte += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computes the CRC bit by bit, from its definition.
    fn bitwise_crc(bytes: &[u8]) -> u64 {
        bytes.iter().fold(0, |sum, byte| {
            (0..8).fold(sum ^ (u64::from(*byte) << 56), |sum: u64, _| {
                if sum >> 63 == 1 { (sum << 1) ^ POLYNOMIAL } else { sum << 1 }
            })
        })
    }

    #[test]
    fn tables_and_simd_match_bitwise_crc() {
        // Pseudo-random bytes, from Knuth's multiplicative hash.
        let bytes: Vec<u8> =
            (0..600_u32).map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect();
        for start in [0, 1, 3] {
            for end in start..bytes.len() {
                assert_eq!(
                    crc64(&bytes[start..end]),
                    bitwise_crc(&bytes[start..end]),
                    "{start}..{end}"
                );
            }
        }
        // The standard check value of CRC-64/ECMA-182.
        assert_eq!(crc64(b"123456789"), 0x6C40_DF5F_0B49_7347);
    }

    #[test]
    fn pair_matches_crc_of_its_bytes() {
        for (first, second) in [
            (0, 0),
            (1, 1),
            (u64::MAX, 7),
            (1 << 40, 1 << 33),
            (7, u64::MAX),
            (u64::from(u32::MAX), 1 << 32),
        ] {
            let bytes = [first.to_be_bytes(), second.to_be_bytes()].concat();
            assert_eq!(crc64_pair(first, second), bitwise_crc(&bytes), "{first} {second}");
        }
    }
}
