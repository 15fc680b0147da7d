//! A bucket in memory, which can fail.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use jraft_core::block_on;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

#[derive(Debug, Default)]
pub(super) struct Bucket {
    objects: InMemory,
    pub(super) is_down: AtomicBool,
    pub(super) uploads: AtomicUsize,
    pub(super) multipart_uploads: AtomicUsize,
    pub(super) listings: AtomicUsize,
}

impl Bucket {
    /// Returns the names that contain `part`, in order.
    pub(super) fn names(&self, part: &str) -> Vec<String> {
        let names = self.objects.list(None).map_ok(|object| object.location.to_string());
        let names: Vec<_> = block_on(names.try_collect()).unwrap();
        names.into_iter().filter(|name| name.contains(part)).collect()
    }

    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        block_on(async { self.objects.get(&Path::parse(name).unwrap()).await?.bytes().await })
            .unwrap()
            .into()
    }

    pub(super) fn write(&self, name: &str, bytes: Vec<u8>) {
        block_on(self.objects.put(&Path::parse(name).unwrap(), bytes.into())).unwrap();
    }

    pub(super) fn remove(&self, name: &str) {
        block_on(self.objects.delete(&Path::parse(name).unwrap())).unwrap();
    }

    /// Copies all objects into `dir`.
    pub(super) fn save(&self, dir: &std::path::Path) {
        for name in self.names("") {
            let path = dir.join(&name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, self.read(&name)).unwrap();
        }
    }

    fn request(&self, counter: Option<&AtomicUsize>) -> Result<&InMemory> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::Generic { store: "test", source: "the bucket is down".into() });
        }
        counter.map(|counter| counter.fetch_add(1, Ordering::Relaxed));
        Ok(&self.objects)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bucket")
    }
}

#[async_trait::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, path: &Path, data: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.request(Some(&self.uploads))?.put_opts(path, data, how).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.request(Some(&self.multipart_uploads))?.put_multipart_opts(path, how).await
    }

    async fn get_opts(&self, path: &Path, how: GetOptions) -> Result<GetResult> {
        self.request(None)?.get_opts(path, how).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        match self.request(None) {
            Ok(objects) => objects.delete_stream(paths),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.request(Some(&self.listings)) {
            Ok(objects) => objects.list(prefix),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.request(Some(&self.listings))?.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("an archive never changes an object")
    }
}
