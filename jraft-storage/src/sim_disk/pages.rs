//! File content stored as copy-on-write pages.

use std::sync::Arc;

/// Page size in bytes.
const PAGE: usize = 4096;
const PAGE_BYTES: u64 = PAGE as u64;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// A file's content. Cloning copies one pointer per page, and zero pages are not allocated.
#[derive(Clone, Default)]
pub(super) struct Pages {
    pages: Vec<Option<Arc<[u8; PAGE]>>>,
    len: u64,
}

impl Pages {
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let mut pages = Self::default();
        pages.write(0, bytes);
        pages
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Reads at offset `at`. Returns fewer than `into.len()` bytes only at the end of the file.
    pub(super) fn read(&self, at: u64, into: &mut [u8]) -> usize {
        let end = at.saturating_add(into.len() as u64).min(self.len);
        for (index, inside, part) in parts(at, end) {
            into[part.clone()].copy_from_slice(&self.page(index)[inside..inside + part.len()]);
        }
        end.saturating_sub(at) as usize
    }

    /// Writes `bytes` at offset `at`, filling any gap with zeros.
    pub(super) fn write(&mut self, at: u64, bytes: &[u8]) {
        let end = at + bytes.len() as u64;
        self.set_len(self.len.max(end));
        for (index, inside, part) in parts(at, end) {
            let page = self.pages[index].get_or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[inside..inside + part.len()].copy_from_slice(&bytes[part]);
        }
    }

    /// Writes zeros from `at` to `end`.
    pub(super) fn zero(&mut self, at: u64, end: u64) {
        self.set_len(self.len.max(end));
        for (index, inside, part) in parts(at, end) {
            let page = &mut self.pages[index];
            if part.len() == PAGE {
                *page = None;
            } else if let Some(page) = page {
                Arc::make_mut(page)[inside..inside + part.len()].fill(0);
            }
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn set_len(&mut self, len: u64) {
        let old = std::mem::replace(&mut self.len, len);
        if len != old {
            self.pages.resize(len.div_ceil(PAGE_BYTES) as usize, None);
        }
        if len < old && !len.is_multiple_of(PAGE_BYTES) {
            // Truncated bytes must not reappear if the file is extended.
            self.zero_tail();
        }
    }

    /// Zeroes the part of the last page that is past the end of the file.
    fn zero_tail(&mut self) {
        if let Some(Some(page)) = self.pages.last_mut() {
            Arc::make_mut(page)[(self.len % PAGE_BYTES) as usize..].fill(0);
        }
    }

    /// Returns whether both files are equal in the range `at..end`, including where they end.
    pub(super) fn equal_in(&self, other: &Self, at: u64, end: u64) -> bool {
        let mine = self.len.clamp(at, end.max(at));
        let theirs = other.len.clamp(at, end.max(at));
        mine == theirs
            && parts(at, mine).all(|(index, inside, part)| {
                let inside = inside..inside + part.len();
                self.page(index)[inside.clone()] == other.page(index)[inside]
            })
    }

    fn page(&self, index: usize) -> &[u8; PAGE] {
        self.pages[index].as_deref().unwrap_or(&ZEROS)
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len as usize];
        self.read(0, &mut bytes);
        bytes
    }
}

/// Splits `at..end` at page boundaries. Yields the page number, the offset in that page, and the
/// range relative to `at`.
fn parts(at: u64, end: u64) -> impl Iterator<Item = (usize, usize, std::ops::Range<usize>)> {
    let mut from = at;
    std::iter::from_fn(move || {
        let to = (from / PAGE_BYTES * PAGE_BYTES + PAGE_BYTES).min(end);
        let part = (from < end).then(|| {
            let range = (from - at) as usize..(to - at) as usize;
            ((from / PAGE_BYTES) as usize, (from % PAGE_BYTES) as usize, range)
        });
        from = to;
        part
    })
}

/// Returns the number of trailing zero bytes, counting only entire `sector`-sized chunks from the
/// end.
pub(super) fn zeros_at_end(bytes: &[u8], sector: usize) -> usize {
    let zeros = bytes.rchunks(sector).take_while(|piece| **piece == ZEROS[..piece.len()]);
    zeros.map(<[u8]>::len).sum()
}
