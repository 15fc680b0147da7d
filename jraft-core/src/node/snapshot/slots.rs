//! Limits how many snapshots the nodes of a runtime save, send and fetch at a time.
//!
//! Without a limit, a member that has lost its disk would make every group save and transfer a
//! snapshot at once. Each of the three operations has its own slots. Checkpoints have their own
//! too, so that they do not wait for long saves.
//!
//! A transfer proceeds as follows:
//!
//! 1. The leader waits for one of the send slots for that peer. There is no limit on the total,
//!    because enough slow peers could use up any such limit.
//! 2. It sends a *reservation*, to which the peer responds once it has a fetch slot.
//! 3. It chooses a snapshot, and from now on retains the entries after it. While it waits to
//!    capture a database, it repeats the reservation, which otherwise expires.
//! 4. It sends InstallSnapshot. The peer keeps its slot until it has loaded the snapshot.
//!
//! The waits of steps 1 and 2 therefore cost nothing, however long they are. Later steps wait for
//! no slot, so slots cannot deadlock. SOFAJRaft sends no reservations, so a download from it waits
//! for its slot in step 4.
//!
//! An operation that makes no progress continues without its slot. Otherwise a few stuck state
//! machines, or a hung peer, would stop the snapshots of all groups. A slow save or download stops
//! counting against the total for the same reason.
//!
//! Hash checks need no slot. They capture the state at a fixed log index, so waiting would only
//! keep that copy in memory for longer, and periodic checks start at random times.

use std::pin::pin;
use std::sync::Arc;

use jraft_consensus::effect::{ReplyTo, SnapshotEvent, SnapshotWork};
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_spi::message::{InstallSnapshotResponse, RaftResponse};
use jraft_spi::{Endpoint, RaftError, Status};
use tokio::sync::{mpsc, oneshot};

use crate::node::node_impl::NodeImpl;
use crate::node::slots::{STALL_TIMEOUT, Slot};
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::snapshot::SnapshotCommand;

/// Keeps the slot of a snapshot job, or its place in the queue, until it is dropped.
pub(crate) struct JobGuard(mpsc::Sender<()>);

impl JobGuard {
    /// Fails the job with `ECANCELED` if it still waits for a slot.
    pub(crate) fn cancel_if_waiting(&self) {
        // If the channel is full or closed, the job is already cancelled or has started.
        let _ = self.0.try_send(());
    }
}

/// A fetch slot that a leader has reserved, or its place in the queue.
pub(crate) struct Reservation {
    leader: Endpoint,
    requests: mpsc::Sender<ReservationRequest>,
    /// Yields the slot once `requests` is dropped. It is empty if the reservation has expired.
    slot: oneshot::Receiver<Slot>,
}

impl Reservation {
    /// Returns whether `leader` has made this reservation, and it has not expired.
    fn is_held_for(&self, leader: &Endpoint) -> bool {
        self.leader == *leader && !self.requests.is_closed()
    }
}

pub(crate) struct ReservationRequest {
    pub(crate) reply: ReplyTo,
    pub(crate) response: InstallSnapshotResponse,
}

impl ReservationRequest {
    fn grant(self) {
        self.reply.send(Ok(RaftResponse::InstallSnapshot(self.response)));
    }
}

impl NodeImpl {
    /// Starts to save a snapshot once a slot is free. The slot also covers capturing the state,
    /// which may copy all of it.
    pub(crate) fn save_snapshot_in_slot(self: &Arc<Self>, job_id: JobId) -> JobGuard {
        let limits = Arc::clone(&self.event_loop.limits);
        let has_database = self.with_state(|state| state.has_database());
        let slot = async move {
            let slots = if has_database { &limits.checkpoints } else { &limits.saves };
            slots.acquire(/* peer */ None).await
        };
        let start = move |node: &Self| node.fsm.push(FsmCommand::SaveSnapshot(job_id));
        self.start_job_in_slot(job_id, slot, start)
    }

    /// Renews the `current` reservation, or makes a new one.
    pub(crate) fn reserve_fetch_slot(
        self: &Arc<Self>,
        current: Option<Reservation>,
        leader: Endpoint,
        request: ReservationRequest,
    ) -> Reservation {
        let reservation = match current.filter(|current| current.is_held_for(&leader)) {
            Some(current) => current,
            None => self.start_reservation(leader),
        };
        // If the request is dropped, the leader queues the transfer again.
        drop(reservation.requests.try_send(request));
        reservation
    }

    fn start_reservation(self: &Arc<Self>, leader: Endpoint) -> Reservation {
        let (requests, receiver) = mpsc::channel(MAX_QUEUED_RENEWALS);
        let (sender, slot) = oneshot::channel();
        let node = Arc::clone(self);
        let from = leader.clone();
        self.env.spawn_on_loop("snapshot reservation", async move {
            drop(sender.send(node.hold_reservation(&from, receiver).await));
        });
        Reservation { leader, requests, slot }
    }

    /// Waits for a fetch slot, and then grants each request. Returns the slot when `requests` is
    /// closed, unless the leader has stopped sending them.
    async fn hold_reservation(
        &self,
        leader: &Endpoint,
        mut requests: mpsc::Receiver<ReservationRequest>,
    ) -> Slot {
        let mut acquire = pin!(self.event_loop.limits.fetches.acquire(Some(leader)));
        let mut latest_request = None;
        let slot = loop {
            tokio::select! {
                biased;
                request = requests.recv() => match request {
                    Some(request) => latest_request = Some(request),
                    None => return Slot::default(),
                },
                slot = &mut acquire => break slot,
            }
        };
        if let Some(request) = latest_request {
            request.grant();
        }
        loop {
            match self.env.timeout(STALL_TIMEOUT, requests.recv()).await {
                Some(Some(request)) => request.grant(),
                Some(None) => return slot,
                None => return Slot::default(),
            }
        }
    }

    /// Starts to fetch a snapshot. With a reservation, even an expired one, the download starts at
    /// once, because the leader already retains entries for it. Otherwise it waits for a slot.
    pub(crate) fn fetch_snapshot_in_slot(
        self: &Arc<Self>,
        job_id: JobId,
        reservation: Option<Reservation>,
        from: Endpoint,
        fetch: SnapshotWork,
    ) -> JobGuard {
        let limits = Arc::clone(&self.event_loop.limits);
        let reserved_slot = reservation.map(|reservation| reservation.slot);
        let slot = async move {
            match reserved_slot {
                Some(slot) => slot.await.unwrap_or_default(),
                None => limits.fetches.acquire(Some(&from)).await,
            }
        };
        let start = move |node: &Self| {
            node.snapshot_worker().thread.push(SnapshotCommand::Work(job_id, fetch));
        };
        self.start_job_in_slot(job_id, slot, start)
    }

    fn start_job_in_slot(
        self: &Arc<Self>,
        job_id: JobId,
        slot: impl Future<Output = Slot> + Send + 'static,
        start: impl FnOnce(&Self) + Send + 'static,
    ) -> JobGuard {
        let (sender, mut cancellations) = mpsc::channel(1);
        let node = Arc::clone(self);
        self.env.spawn_on_loop("snapshot slot", async move {
            let mut slot = tokio::select! {
                biased;
                // If the job has ended instead, the node ignores this event.
                _ = cancellations.recv() => {
                    let message = "the snapshot was cancelled while it waited for other groups";
                    let failed = SnapshotEvent::Failed(Status::new(RaftError::ECANCELED, message));
                    node.inbox.send(Event::Snapshot(job_id, failed));
                    return;
                }
                slot = slot => slot,
            };
            start(&node);

            let job_ended = async { while cancellations.recv().await.is_some() {} };
            let progress = || node.snapshot_worker().processed_bytes();
            tokio::select! {
                biased;
                () = job_ended => {}
                () = slot.release_when_stalled(&node.env, progress) => {}
            }
        });
        JobGuard(sender)
    }
}

/// Renewals arrive a second apart, unless the network has delayed them.
const MAX_QUEUED_RENEWALS: usize = 16;
