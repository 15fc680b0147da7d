//! The write-ahead log, as one connection has it open.
//!
//! SQLite writes the header and the page of a frame separately, and its versions differ in the
//! order. The checksum of a page depends on the page number in that header. A page whose frame is
//! new therefore waits for its header, which is always the next write. A page in an existing frame
//! is written at once, and again if a header follows that has another number.

use std::sync::Arc;

use rusqlite::ffi;

use super::{FRAME_HEADER_BYTES, Frame, Frames, HEADER_BYTES, word_at};
use crate::database_file::ConnectionState;
use crate::system_file::{Result, SystemFile};
use crate::{State, page};

pub(crate) struct WalFile {
    connection: Arc<ConnectionState>,
    /// Room for the header of a frame, and then the page of the last write.
    buffer: Vec<u8>,
    /// The offset of that page, until the next write.
    buffered_offset: Option<u64>,
}

impl WalFile {
    pub(crate) const fn new(connection: Arc<ConnectionState>) -> Self {
        Self { connection, buffer: Vec::new(), buffered_offset: None }
    }

    pub(crate) fn read(
        &self,
        file: &SystemFile,
        state: &State,
        buffer: &mut [u8],
        offset: u64,
    ) -> Result<()> {
        if !page::is_page(buffer.len()) {
            return file.read(buffer, offset);
        }
        let (_, frame) = frame_at(state, offset);
        let Frame { page_number, checksum } = frame.unwrap_or_default();
        let defect = page::read_and_verify(file, buffer, offset, page_number, Some(checksum))?;
        let Some(defect) = defect else { return Ok(()) };
        let description = format!("the page at offset {offset} of {}-wal {defect}", state.name);
        if !self.connection.is_in_checkpoint() {
            return Err(self.connection.fail_read(state, description));
        }

        // A checkpoint that failed would let the log grow forever. It copies the page as a bad one.
        state.bad_page.get_or_init(|| description);
        let wrong_checksum = !page::checksum(page_number, buffer);
        page::store_checksum(buffer, wrong_checksum, page::ByteOrder::Little);
        Ok(())
    }

    pub(crate) fn write(
        &mut self,
        file: &SystemFile,
        state: &State,
        bytes: &[u8],
        offset: u64,
    ) -> Result<()> {
        let buffered_offset = self.buffered_offset.take();
        match bytes.len() {
            HEADER_BYTES if offset == 0 => {
                *state.frames.write() = Frames::after_header(bytes);
                file.write(bytes, offset)
            }
            FRAME_HEADER_BYTES => {
                let follows_page = buffered_offset == Some(offset + FRAME_HEADER_BYTES as u64);
                self.write_frame_header(file, state, bytes, offset, follows_page)
            }
            len if page::is_page(len) => self.write_page(file, state, bytes, offset),
            _ => Err(ffi::SQLITE_IOERR_WRITE),
        }
    }

    fn write_page(
        &mut self,
        file: &SystemFile,
        state: &State,
        page: &[u8],
        offset: u64,
    ) -> Result<()> {
        self.buffer.resize(FRAME_HEADER_BYTES, 0);
        self.buffer.extend_from_slice(page);
        self.buffered_offset = Some(offset);
        let (position, Some(frame)) = frame_at(state, offset) else { return Ok(()) };
        self.add_checksum(state, position, frame.page_number);
        file.write(&self.buffer[FRAME_HEADER_BYTES..], offset)
    }

    fn write_frame_header(
        &mut self,
        file: &SystemFile,
        state: &State,
        header: &[u8],
        offset: u64,
        follows_page: bool,
    ) -> Result<()> {
        let page_number = word_at(header, 0);
        let (position, frame) = frame_at(state, offset);
        if frame.is_some_and(|frame| frame.page_number == page_number) {
            return file.write(header, offset);
        }
        if !follows_page {
            state.frames.write().set(position, Frame { page_number, checksum: 0 });
            return file.write(header, offset);
        }
        self.add_checksum(state, position, page_number);
        self.buffer[..FRAME_HEADER_BYTES].copy_from_slice(header);
        file.write(&self.buffer, offset)
    }

    /// Completes the buffered page, which belongs into the frame at `position`.
    fn add_checksum(&mut self, state: &State, position: usize, page_number: u32) {
        let page = &mut self.buffer[FRAME_HEADER_BYTES..];
        let checksum = page::checksum(page_number, page);
        let mut frames = state.frames.write();
        page::store_checksum(page, checksum, frames.order);
        frames.set(position, Frame { page_number, checksum });
    }
}

/// Returns the position of the frame that contains `offset`, and that frame if it has been written.
fn frame_at(state: &State, offset: u64) -> (usize, Option<Frame>) {
    let frames = state.frames.read();
    let position = frames.position_at(offset);
    (position, frames.frames.get(position).copied())
}
