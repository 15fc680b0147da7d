//! `Remembered`: the requests of clients that the group has carried out, so that a repeated one counts once.
//!
//! All members remember the same requests, since they forget the one with the smallest id whenever there are too many. No clock is asked. Every id
//! up to the greatest forgotten one, the *horizon*, is refused for ever: nobody knows any more whether it was carried out.

use std::collections::BTreeMap;

use bytes::Bytes;
use jraft_spi::{LogIndex, RaftError, Status};

use super::command_result::Ending;
use super::request_id::RequestId;

/// So many requests. It belongs to the format, like the layout of the envelope: members that remember another number would forget other requests.
///
/// Simulated groups and tests forget sooner: what happens then is the same with any number, and no run is long enough for the real one.
fn most_requests() -> usize {
    if is_simulated() || cfg!(test) { 200 } else { 262_144 }
}

/// What their replies may take. Each member may decide that for itself.
fn most_reply_bytes() -> usize {
    if is_simulated() || cfg!(test) { 4 << 20 } else { 32 << 20 }
}

/// Real groups may run in the same program, in other threads.
#[cfg(feature = "sim")]
fn is_simulated() -> bool {
    jraft_spi::sim::is_strict()
}

#[cfg(not(feature = "sim"))]
const fn is_simulated() -> bool {
    false
}

/// A longer reply is not kept.
const LONGEST_REPLY: usize = 64 << 10;

/// See the [module](self).
#[derive(Debug, Default, PartialEq)]
pub(super) struct Remembered {
    horizon: Option<RequestId>,
    requests: BTreeMap<RequestId, Kept>,
    /// The length of all kept replies.
    reply_bytes: usize,
    /// No reply of this request or an earlier one is kept.
    last_without_reply: Option<RequestId>,
}

#[derive(Clone, Debug, PartialEq)]
struct Kept {
    at: LogIndex,
    /// Of the command; nothing if it came with a snapshot.
    mark: Option<u32>,
    reply: Option<Box<[u8]>>,
}

/// Tells two commands from each other, but not the same one with its map in another order: that is a repetition.
pub(super) fn mark_of(command: &[u8]) -> u32 {
    let mix = |byte: &u8| (u32::from(*byte) + 1).wrapping_mul(0x9e37_79b1).rotate_left(13);
    let mix = |byte: &u8| mix(byte).wrapping_mul(mix(byte) | 1);
    command.iter().map(mix).fold(0, u32::wrapping_add)
}

impl Remembered {
    /// How a request ended that is not to be carried out: it was carried out before, or may have been. `mark` is that of its command.
    pub(super) fn ending(&self, id: RequestId, mark: u32) -> Option<Ending> {
        if let Some(horizon) = self.horizon.filter(|horizon| id <= *horizon) {
            return Some(Ending::Unknown(forgotten(id, horizon)));
        }
        let Kept { at, mark: known, reply } = self.requests.get(&id)?;
        if known.is_some_and(|known| known != mark) {
            return Some(Ending::IdReused(*at));
        }
        Some(match reply {
            Some(reply) => Ending::Committed(*at, Bytes::copy_from_slice(reply)),
            None => Ending::ReplyEvicted(*at),
        })
    }

    /// A request is carried out at this entry.
    pub(super) fn keep(&mut self, id: RequestId, at: LogIndex, mark: Option<u32>) {
        self.requests.insert(id, Kept { at, mark, reply: None });
        if self.requests.len() > most_requests()
            && let Some((oldest, kept)) = self.requests.pop_first()
        {
            self.reply_bytes -= kept.reply.map_or(0, |reply| reply.len());
            self.horizon = Some(oldest);
        }
    }

    /// What the state machine has answered to a request.
    pub(super) fn keep_reply(&mut self, id: RequestId, reply: &[u8]) {
        let is_late = self.last_without_reply.is_some_and(|last| id <= last);
        if is_late || reply.len() > LONGEST_REPLY {
            return;
        }
        let Some(kept) = self.requests.get_mut(&id) else { return };
        kept.reply = Some(reply.into());
        self.reply_bytes += reply.len();
        if self.reply_bytes > most_reply_bytes() {
            self.drop_replies();
        }
    }

    /// Drops the replies of the oldest requests.
    fn drop_replies(&mut self) {
        use std::ops::Bound::{Excluded, Unbounded};
        let after = self.last_without_reply.map_or(Unbounded, Excluded);
        for (id, kept) in self.requests.range_mut((after, Unbounded)) {
            if self.reply_bytes <= most_reply_bytes() {
                return;
            }
            self.last_without_reply = Some(*id);
            self.reply_bytes -= kept.reply.take().map_or(0, |reply| reply.len());
        }
    }

    /// What a snapshot keeps: the horizon (16 bytes, zero if there is none), then for each request `id, at u64, length u32, reply`. The length
    /// `ffffffff` stands for a reply that is not kept.
    ///
    /// Members may differ in their replies, and in nothing else.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>, with_replies: bool) {
        const EACH: usize = 16 + 8 + 4;
        bytes.reserve(16 + self.requests.len() * EACH + self.reply_bytes);
        bytes.extend_from_slice(&self.horizon.map_or([0; 16], RequestId::to_bytes));
        for (id, Kept { at, reply, .. }) in &self.requests {
            bytes.extend_from_slice(&id.to_bytes());
            bytes.extend_from_slice(&at.0.to_be_bytes());
            let reply = reply.as_ref().filter(|_| with_replies);
            let len = reply.map_or(u32::MAX, |reply| reply.len() as u32);
            bytes.extend_from_slice(&len.to_be_bytes());
            bytes.extend_from_slice(reply.map(Box::as_ref).unwrap_or_default());
        }
    }

    /// Nothing if the bytes end in the middle of something.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            let (first, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            Some(*first)
        }
        let horizon = take(&mut bytes)?;
        let horizon = (horizon != [0; 16]).then(|| RequestId::from_bytes(horizon));
        let mut remembered = Self { horizon, ..Self::default() };
        while !bytes.is_empty() {
            let id = RequestId::from_bytes(take(&mut bytes)?);
            let at = LogIndex(u64::from_be_bytes(take(&mut bytes)?));
            let len = u32::from_be_bytes(take(&mut bytes)?);
            remembered.keep(id, at, None);
            if len != u32::MAX {
                let (reply, rest) = bytes.split_at_checked(usize::try_from(len).ok()?)?;
                remembered.keep_reply(id, reply);
                bytes = rest;
            }
        }
        Some(remembered)
    }
}

fn forgotten(id: RequestId, horizon: RequestId) -> Status {
    let age = horizon.later_than(id);
    let text = format!(
        "request {id} is {age:?} older than the oldest one that the group remembers: nobody knows whether it was carried out"
    );
    Status::new(RaftError::ESTALE, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsm::GroupTime;

    fn id(number: u64) -> RequestId {
        RequestId::new(GroupTime(number), 1, 0)
    }

    fn with(ids: impl Iterator<Item = u64>, reply: &[u8]) -> Remembered {
        let mut remembered = Remembered::default();
        for number in ids {
            remembered.keep(id(number), LogIndex(number), Some(0));
            remembered.keep_reply(id(number), reply);
        }
        remembered
    }

    fn is_forgotten(remembered: &Remembered, number: u64) -> bool {
        matches!(remembered.ending(id(number), 0), Some(Ending::Unknown(why)) if why.is(RaftError::ESTALE))
    }

    #[test]
    fn a_forgotten_request_is_never_new_again() {
        let most = most_requests() as u64;
        let mut remembered = with(1..=most, b"");
        assert_eq!(
            remembered.ending(id(0), 0),
            None,
            "a late one is new as long as nothing is forgotten"
        );
        remembered.keep(id(most + 1), LogIndex(1), Some(0));
        assert!(is_forgotten(&remembered, 1) && is_forgotten(&remembered, 0));
        let second = Ending::Committed(LogIndex(2), Bytes::new());
        assert_eq!(remembered.ending(id(2), 0), Some(second));
        // Whatever comes, what was forgotten stays forgotten.
        let mut back = Vec::new();
        remembered.encode(&mut back, true);
        assert!(is_forgotten(&Remembered::decode(&back).unwrap(), 1));
    }

    #[test]
    fn the_oldest_replies_go_first_and_long_ones_are_not_kept() {
        let reply = vec![7; LONGEST_REPLY];
        let fit = (most_reply_bytes() / LONGEST_REPLY) as u64;
        let mut remembered = with(1..=fit + 3, &reply);
        for number in 1..=3 {
            assert_eq!(
                remembered.ending(id(number), 0),
                Some(Ending::ReplyEvicted(LogIndex(number)))
            );
        }
        let fourth = Ending::Committed(LogIndex(4), reply.clone().into());
        assert_eq!(remembered.ending(id(4), 0), Some(fourth));
        assert!(remembered.reply_bytes <= most_reply_bytes());
        remembered.keep(id(1000), LogIndex(1000), Some(0));
        remembered.keep_reply(id(1000), &[reply, vec![7]].concat());
        assert_eq!(remembered.ending(id(1000), 0), Some(Ending::ReplyEvicted(LogIndex(1000))));
    }

    #[test]
    fn a_snapshot_keeps_all_of_it() {
        let mut remembered = with([5, 3, 9].into_iter(), b"reply");
        remembered.keep(id(10), LogIndex(10), Some(0));
        remembered.horizon = Some(id(2));
        remembered.requests.values_mut().for_each(|kept| kept.mark = None);
        let mut bytes = Vec::new();
        remembered.encode(&mut bytes, true);
        assert_eq!(Remembered::decode(&bytes), Some(remembered));
        assert_eq!(Remembered::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn an_id_is_for_one_command() {
        let mut remembered = Remembered::default();
        let mark = mark_of(b"reserve seat 12 for ann");
        remembered.keep(id(1), LogIndex(1), Some(mark));
        let other = remembered.ending(id(1), mark_of(b"pay seat 12 for ann"));
        assert_eq!(other, Some(Ending::IdReused(LogIndex(1))));
        for same in ["reserve seat 12 for ann", "for ann reserve seat 12"] {
            let ending = remembered.ending(id(1), mark_of(same.as_bytes()));
            assert_eq!(ending, Some(Ending::ReplyEvicted(LogIndex(1))));
        }
    }
}
