//! Asks all members of a group what they remember, and makes one time of their clocks.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::rpc::UserMessage;
use jraft_spi::{Configuration, GroupId, PeerId, RaftError, Status};
use serde::de::DeserializeOwned;

use super::leader::PATIENCE;
use super::members::members_of;
use super::service::CliService;
use super::together::Together;
use crate::explain::Record;
use crate::report::in_millis;
use crate::service::{clock_request, read_told, records_request};

/// So often a member is asked for its clock. The quickest answer tells it best.
const LOOKS: u32 = 5;
/// A member that has told its clock lives. What it remembers may be long, and its link slow.
const FOR_RECORDS: Duration = Duration::from_secs(5);

const OTHER_GROUP: &str = "it belongs to another group of this name. See \"Two groups of one name\" in docs/operations.md";

/// What a member remembers.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct MemberRecords {
    /// The member.
    pub peer: PeerId,
    /// Its records, by the clock of this machine. ENOENT: it has none, since it runs SOFAJRaft or an older version. EINVAL: it belongs to another
    /// group of this name, whose leaders explain nothing here.
    pub records: Result<Vec<Record>, Status>,
}

impl CliService {
    /// Asks the nodes of `conf`, and the members that they know, what they remember: see [`explain`](crate::admin::explain). Takes 4 s at most if some of
    /// them hang, and 5 s more over slow links.
    pub async fn get_records(&self, group: &GroupId, conf: &Configuration) -> Vec<MemberRecords> {
        let members = self.get_member_statuses(group, conf).await;
        let end = self.env.clock.now() + PATIENCE;
        let mut asked = Together::new();
        let of = |peer: &PeerId| members.iter().find(|member| member.peer == *peer);
        let known = members_of(conf).filter_map(|peer| of(peer)?.leader.as_ref().ok());
        let leader = known.filter_map(of).find(|member| member.leads());
        for member in &members {
            let peer = member.peer.clone();
            let is_foreign = leader.is_some_and(|leader| member.conflicts_with(leader));
            asked.add(async move {
                let records = match is_foreign {
                    true => Err(Status::new(RaftError::EINVAL, OTHER_GROUP)),
                    false => self.records_of(group, &peer, end).await,
                };
                MemberRecords { peer, records }
            });
        }
        let mut told = Vec::new();
        while let Some(member) = asked.next().await {
            told.push(member);
        }
        told.sort_by(|a, b| a.peer.cmp(&b.peer));
        told
    }

    async fn records_of(
        &self,
        group: &GroupId,
        peer: &PeerId,
        end: MonoTime,
    ) -> Result<Vec<Record>, Status> {
        let mut best = (Duration::MAX, 0);
        for look in 0..LOOKS {
            let asked = self.env.clock.now();
            // Over a slow link one look must do.
            if look > 0 && asked + PATIENCE / 2 > end {
                break;
            }
            let here = self.env.wall_ms();
            let there: u64 = self.told(peer, clock_request(group, peer), end).await?;
            let took = self.env.clock.now().since(asked);
            // The member looked at its clock in the middle of that time, or half of it away from there.
            let middle = here.saturating_add(in_millis(took / 2));
            best = best.min((took, ahead(middle, there)));
        }
        let end = self.env.clock.now() + FOR_RECORDS;
        let records: Vec<Record> = self.told(peer, records_request(group, peer), end).await?;
        let moved =
            |record: Record| Record { at: record.at.saturating_add_signed(best.1), ..record };
        Ok(records.into_iter().map(moved).collect())
    }

    async fn told<T: DeserializeOwned>(
        &self,
        peer: &PeerId,
        request: UserMessage,
        end: MonoTime,
    ) -> Result<T, Status> {
        let answer = self.invoke(peer, request, end.since(self.env.clock.now())).await?;
        let strange = |why| Status::new(RaftError::EINVAL, format!("{peer} sends {why}"));
        read_told(&answer.body).map_err(strange)
    }
}

/// By how much this machine's clock is ahead of another one.
fn ahead(here: u64, there: u64) -> i64 {
    here.wrapping_sub(there).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_a_clock_that_is_behind_are_moved_ahead() {
        let at = |record: u64, here, there| record.saturating_add_signed(ahead(here, there));
        assert_eq!(at(10_000, 90_000, 20_000), 80_000);
        assert_eq!(at(80_000, 20_000, 90_000), 10_000);
    }
}
