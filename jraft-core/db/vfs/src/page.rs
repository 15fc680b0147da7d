//! The checksum at the end of each page.
//!
//! ```text
//! page: content, checksum u32, balance u32, balance u32
//! ```
//!
//! The checksum is big-endian. It is the CRC-32 of the content, with the page's number as its
//! initial value, and so also detects a page that is zeroed or in the wrong place.
//!
//! A page in the write-ahead log needs it too: `sqlite3` copies that log into the database when it
//! closes the file, even after a query. But SQLite computes the checksum of a frame before the VFS
//! sees the page, and recovery drops a frame that does not match. The two *balance* words therefore
//! cancel the effect of the page's checksum on that of its frame, which is a linear sum.

use rusqlite::ffi;

use crate::system_file::{Result, SystemFile};

/// The bytes at the end of each page that SQLite leaves unused.
pub(crate) const RESERVED_BYTES: usize = 12;

/// The byte order of the words in the checksums of a write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ByteOrder {
    Little,
    Big,
}

impl ByteOrder {
    pub(crate) const fn decode(self, word: [u8; 4]) -> u32 {
        match self {
            Self::Little => u32::from_le_bytes(word),
            Self::Big => u32::from_be_bytes(word),
        }
    }

    const fn encode(self, word: u32) -> [u8; 4] {
        match self {
            Self::Little => word.to_le_bytes(),
            Self::Big => word.to_be_bytes(),
        }
    }
}

/// Returns whether SQLite accesses a whole page with a buffer of this length. Its other accesses to
/// a database and a log are headers, or frames with their header.
pub(crate) const fn is_page(len: usize) -> bool {
    len >= 512 && len.is_power_of_two()
}

/// Computes the checksum that the page `number` must have.
pub(crate) fn checksum(number: u32, page: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(number);
    hasher.update(&page[..page.len() - RESERVED_BYTES]);
    hasher.finalize()
}

pub(crate) fn stored_checksum(page: &[u8]) -> u32 {
    let (words, _) = page[page.len() - RESERVED_BYTES..].as_chunks();
    u32::from_be_bytes(words[0])
}

/// Stores `checksum` in `page`, without changing the checksum of a frame with that page.
pub(crate) fn store_checksum(page: &mut [u8], checksum: u32, order: ByteOrder) {
    let start = page.len() - RESERVED_BYTES;
    let ([stored, balances @ ..], _) = page[start..].as_chunks_mut() else {
        unreachable!("the reserved bytes are three words");
    };
    let increase = order.decode(checksum.to_be_bytes()).wrapping_sub(order.decode(*stored));
    *stored = checksum.to_be_bytes();
    for balance in balances {
        *balance = order.encode(order.decode(*balance).wrapping_sub(increase));
    }
}

/// Reads the page `number`, and returns what is wrong with it. If `written` is known, the page must
/// have that checksum, and not be an older version.
pub(crate) fn read_and_verify(
    file: &SystemFile,
    page: &mut [u8],
    offset: u64,
    number: u32,
    written: Option<u32>,
) -> Result<Option<String>> {
    match file.read(page, offset) {
        Ok(()) => {}
        Err(ffi::SQLITE_IOERR_SHORT_READ) => return Ok(Some("is missing".to_owned())),
        // SQLite returns this code for `EIO`, which a bad sector causes.
        Err(ffi::SQLITE_IOERR_CORRUPTFS) => {
            return Ok(Some(format!("cannot be read: {}", file.last_error())));
        }
        Err(code) => return Err(code),
    }
    let stored = stored_checksum(page);
    if stored != checksum(number, page) {
        return Ok(Some("has a wrong checksum".to_owned()));
    }
    let is_outdated = written.is_some_and(|written| written != stored);
    Ok(is_outdated.then(|| "has lost its last write".to_owned()))
}
