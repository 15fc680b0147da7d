//! File content stored as copy-on-write pages.

use std::ops::Range;
use std::sync::Arc;

/// Page size in bytes.
const PAGE_SIZE: usize = 4096;
const PAGE_SIZE_U64: u64 = PAGE_SIZE as u64;
static ZEROS: [u8; PAGE_SIZE] = [0; PAGE_SIZE];

/// A file's content. Cloning copies one pointer per page. A page that is `None` uses no memory and
/// reads as zeros.
#[derive(Clone, Default)]
pub(super) struct Pages {
    pages: Vec<Option<Arc<[u8; PAGE_SIZE]>>>,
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

    /// Reads at `offset`. Returns fewer than `buf.len()` bytes only at the end of the file.
    pub(super) fn read(&self, offset: u64, buf: &mut [u8]) -> usize {
        let end = offset.saturating_add(buf.len() as u64).min(self.len);
        for part in split_into_pages(offset, end) {
            buf[part.in_buffer].copy_from_slice(&self.page(part.page)[part.in_page]);
        }
        end.saturating_sub(offset) as usize
    }

    /// Writes `bytes` at `offset`, filling any gap with zeros.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        self.set_len(self.len.max(end));
        for part in split_into_pages(offset, end) {
            let page = self.pages[part.page].get_or_insert_with(|| Arc::new([0; PAGE_SIZE]));
            Arc::make_mut(page)[part.in_page].copy_from_slice(&bytes[part.in_buffer]);
        }
    }

    /// Writes zeros from `offset` to `end`.
    pub(super) fn zero(&mut self, offset: u64, end: u64) {
        self.set_len(self.len.max(end));
        for part in split_into_pages(offset, end) {
            let page = &mut self.pages[part.page];
            if part.in_page.len() == PAGE_SIZE {
                *page = None;
            } else if let Some(page) = page {
                Arc::make_mut(page)[part.in_page].fill(0);
            }
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn set_len(&mut self, len: u64) {
        let old_len = std::mem::replace(&mut self.len, len);
        if len != old_len {
            self.pages.resize(len.div_ceil(PAGE_SIZE_U64) as usize, None);
        }
        if len < old_len && !len.is_multiple_of(PAGE_SIZE_U64) {
            // Truncated bytes must not reappear if the file is extended.
            self.zero_tail();
        }
    }

    /// Zeroes the part of the last page that is past the end of the file.
    fn zero_tail(&mut self) {
        if let Some(Some(page)) = self.pages.last_mut() {
            Arc::make_mut(page)[(self.len % PAGE_SIZE_U64) as usize..].fill(0);
        }
    }

    /// Returns whether both files have the same bytes in `offset..end`. If one file ends inside the
    /// range, the other must end at the same offset.
    pub(super) fn is_range_equal(&self, other: &Self, offset: u64, end: u64) -> bool {
        let own_end = self.len.clamp(offset, end.max(offset));
        let other_end = other.len.clamp(offset, end.max(offset));
        own_end == other_end
            && split_into_pages(offset, own_end).all(|PagePart { page, in_page, .. }| {
                self.page(page)[in_page.clone()] == other.page(page)[in_page]
            })
    }

    fn page(&self, index: usize) -> &[u8; PAGE_SIZE] {
        self.pages[index].as_deref().unwrap_or(&ZEROS)
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len as usize];
        self.read(0, &mut bytes);
        bytes
    }
}

/// The part of a byte range that lies in one page.
struct PagePart {
    /// The number of the page.
    page: usize,
    /// The bytes, relative to the start of the page.
    in_page: Range<usize>,
    /// The same bytes, relative to the start of the whole range.
    in_buffer: Range<usize>,
}

/// Splits `offset..end` at page boundaries.
fn split_into_pages(offset: u64, end: u64) -> impl Iterator<Item = PagePart> {
    let mut from = offset;
    std::iter::from_fn(move || {
        if from >= end {
            return None;
        }
        let page = from / PAGE_SIZE_U64;
        let page_start = page * PAGE_SIZE_U64;
        let to = (page_start + PAGE_SIZE_U64).min(end);
        let part = PagePart {
            page: page as usize,
            in_page: (from - page_start) as usize..(to - page_start) as usize,
            in_buffer: (from - offset) as usize..(to - offset) as usize,
        };
        from = to;
        Some(part)
    })
}

/// Returns the number of trailing zero bytes, counting only entire `sector`-sized chunks from the
/// end.
pub(super) fn trailing_zero_bytes(bytes: &[u8], sector: usize) -> usize {
    let zeros = bytes.rchunks(sector).take_while(|piece| **piece == ZEROS[..piece.len()]);
    zeros.map(<[u8]>::len).sum()
}
