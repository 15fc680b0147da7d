//! Writes an object of any size in constant memory.

use bytes::Bytes;
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};

use super::StorePath;
use crate::error::{Error, Result};

/// The smallest part. S3 requires 5 MiB of all but the last, and some servers require equal sizes.
pub(crate) const PART_BYTES: usize = 8 << 20;
/// The most parts that S3 accepts for one object.
const MAX_PARTS: u64 = 10_000;

/// An object that is being written. It appears only once it is complete.
pub(crate) struct Upload {
    target: StorePath,
    part_bytes: usize,
    part: Vec<Bytes>,
    /// The size of `part`.
    bytes: usize,
    /// `None` while the object fits into one request.
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl Upload {
    /// `size` is that of the object, or 0 if it is unknown. The object may then have 80 GiB.
    pub(crate) fn new(target: StorePath, size: u64) -> Self {
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS) as usize);
        Self { target, part_bytes, part: Vec::new(), bytes: 0, multipart: None }
    }

    pub(crate) async fn write(&mut self, mut bytes: Bytes) -> Result<()> {
        while !bytes.is_empty() {
            if self.bytes == self.part_bytes {
                let sent = self.send_part().await.map(drop);
                sent.map_err(|error| self.failure(&error))?;
            }
            let chunk = bytes.split_to(bytes.len().min(self.part_bytes - self.bytes));
            self.bytes += chunk.len();
            self.part.push(chunk);
        }
        Ok(())
    }

    /// Completes the object if `written` is a success, and otherwise discards it.
    pub(crate) async fn end<T, E: From<Error>>(
        mut self,
        written: std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let result = match written {
            Ok(value) => match self.complete().await {
                Ok(()) => return Ok(value),
                Err(error) => Err(self.failure(&error).into()),
            },
            failure => failure,
        };
        if let Some(multipart) = &mut self.multipart {
            // S3 charges for the parts until then. The first error explains the failure.
            drop(multipart.abort().await);
        }
        result
    }

    async fn complete(&mut self) -> object_store::Result<()> {
        if self.multipart.is_none() {
            let payload = self.take_part();
            return self.target.store.put(&self.target.path, payload).await.map(drop);
        }
        self.send_part().await?.complete().await.map(drop)
    }

    async fn send_part(&mut self) -> object_store::Result<&mut dyn MultipartUpload> {
        let payload = self.take_part();
        let multipart = match self.multipart.take() {
            Some(multipart) => multipart,
            None => self.target.store.put_multipart(&self.target.path).await?,
        };
        let multipart = self.multipart.insert(multipart);
        multipart.put_part(payload).await?;
        Ok(&mut **multipart)
    }

    fn take_part(&mut self) -> PutPayload {
        self.bytes = 0;
        self.part.drain(..).collect()
    }

    fn failure(&self, error: &object_store::Error) -> Error {
        self.target.failure("write", error)
    }
}
