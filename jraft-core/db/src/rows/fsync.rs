//! Runs all fsyncs of a file on one worker thread, so that they can overlap with further writes.
//!
//! Linux reports a failed writeback to only one fsync, and a later one succeeds although data was
//! lost. The worker sees every result in order, and treats the first failure as final.

use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};

#[derive(Debug)]
pub(super) struct FsyncWorker {
    /// Has no capacity, so a request waits until the previous fsync has ended.
    requests: SyncSender<Request>,
    thread: Option<JoinHandle<()>>,
}

enum Request {
    Fsync(SyncSender<io::Result<()>>),
    Stop,
}

impl FsyncWorker {
    pub(super) fn spawn(
        fsync: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, receiver) = mpsc::sync_channel(0);
        let builder = thread::Builder::new().name("jraft-rows-sync".to_owned());
        let thread = builder.spawn(move || run(&receiver, fsync))?;
        Ok(Self { requests, thread: Some(thread) })
    }

    /// Starts an fsync without waiting for it. If it fails, so does the next [`Self::sync`].
    pub(super) fn start(&self) {
        drop(self.request());
    }

    /// Waits until all earlier writes are durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.request().recv().expect("the worker responds to each request")
    }

    fn request(&self) -> Receiver<io::Result<()>> {
        let (response, receiver) = mpsc::sync_channel(1);
        self.requests.send(Request::Fsync(response)).expect("the worker runs until it is dropped");
        receiver
    }
}

impl Drop for FsyncWorker {
    /// Waits for the thread, which keeps the file open.
    fn drop(&mut self) {
        drop(self.requests.send(Request::Stop));
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn run(requests: &Receiver<Request>, mut fsync: impl FnMut() -> io::Result<()>) {
    let mut outcome = Ok(());
    while let Ok(Request::Fsync(response)) = requests.recv() {
        outcome = outcome.and_then(|()| fsync());
        let result = match &outcome {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        drop(response.send(result));
    }
}
