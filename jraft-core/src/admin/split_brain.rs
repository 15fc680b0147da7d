//! Distinguishes groups that have the same name, by the cluster IDs that their members report.

use jraft_spi::{PeerId, RaftError, Status};

use super::members::{MemberStatus, all_members};
use crate::node_status::NodeStatus;
use crate::report::is_quorum;

/// Returns whether the nodes belong to different groups, or `None` if either cluster ID is unknown.
fn are_in_different_groups(a: Option<&NodeStatus>, b: Option<&NodeStatus>) -> Option<bool> {
    let (a, b) = (a?.cluster_id, b?.cluster_id);
    (a.current != 0 && b.current != 0).then(|| a.conflicts_with(b))
}

/// Returns whether `member` belongs to a different group than `leader`, although the group names
/// match. This is possible even if the member's address is in the leader's configuration.
pub(super) fn is_in_other_group(member: &MemberStatus, leader: &MemberStatus) -> bool {
    // SOFAJRaft nodes have no cluster ID. Assume another group if neither the member nor the leader
    // that it reports is in the configuration of `leader`.
    let is_non_member = |peer: &PeerId| {
        leader.members.as_ref().is_some_and(|conf| all_members(conf).all(|other| other != peer))
    };
    member.leader != leader.leader
        && are_in_different_groups(member.status(), leader.status()).unwrap_or_else(|| {
            is_non_member(&member.peer) && member.leader.as_ref().is_ok_and(is_non_member)
        })
}

/// Checks that all `members` belong to one group. A request would otherwise go to whichever leader
/// responds first.
///
/// # Errors
/// Returns `EINVAL`, and names two members of different groups.
pub fn check_same_group(members: &[MemberStatus]) -> Result<(), Status> {
    let mut pairs = members.iter().flat_map(|a| members.iter().map(move |b| (a, b)));
    let conflict =
        pairs.find(|(a, b)| are_in_different_groups(a.status(), b.status()) == Some(true));
    let Some((a, b)) = conflict else { return Ok(()) };
    let message = format!(
        "{} and {} belong to different groups with the same name; \
         see \"Split brain\" in docs/operations.md",
        a.peer, b.peer
    );
    Err(Status::new(RaftError::EINVAL, message))
}

/// Returns the leader that a quorum of `members` follows. Forcing a configuration on `survivor`
/// while there is such a leader would split the group.
///
/// Ignores the leader of another group, which may now run at the addresses of lost members.
pub fn leader_with_quorum<'a>(
    members: &'a [MemberStatus],
    survivor: Option<&NodeStatus>,
) -> Option<&'a MemberStatus> {
    members.iter().find(|leader| {
        let Some(conf) = &leader.members else { return false };
        let old_conf = leader.status().map(|status| status.old_conf.clone()).unwrap_or_default();
        let follows = |voter: &PeerId| {
            members.iter().any(|member| member.peer == *voter && member.leader == leader.leader)
        };
        is_quorum(conf, &old_conf, follows)
            && are_in_different_groups(leader.status(), survivor) != Some(true)
    })
}

#[cfg(test)]
mod tests {
    use jraft_spi::ClusterId;

    use super::*;
    use crate::report::NodeReport;

    /// Returns the status of a member of `a:1,b:1,c:1`.
    fn member(peer: &str, leader: Option<&str>, cluster_id: u64) -> MemberStatus {
        let mut report = NodeReport::for_test(peer);
        report.status.cluster_id = ClusterId::new(cluster_id);
        report.status.leader = leader.map(|leader| leader.parse().unwrap());
        report.status.conf = "a:1,b:1,c:1".parse().unwrap();
        MemberStatus::from_report(peer.parse().unwrap(), report)
    }

    #[test]
    fn leader_of_joint_configuration_also_needs_old_voters() {
        let mut members = [member("a:1", Some("a:1"), 1), member("b:1", Some("a:1"), 1)];
        members[0].report.as_mut().unwrap().status.old_conf = "a:1,d:1,e:1".parse().unwrap();
        assert!(leader_with_quorum(&members, None).is_none());
    }

    #[test]
    fn only_a_different_known_cluster_id_is_another_group() {
        for (cluster_id, is_same_group) in [(1, true), (0, true), (2, false)] {
            let members = [
                member("a:1", Some("a:1"), 1),
                member("b:1", Some("a:1"), 1),
                member("c:1", None, cluster_id),
            ];
            let [leader, _, survivor] = &members;
            assert_eq!(check_same_group(&members).is_ok(), is_same_group);
            assert_eq!(is_in_other_group(survivor, leader), !is_same_group);
            assert_eq!(leader_with_quorum(&members, survivor.status()).is_some(), is_same_group);
            assert!(leader_with_quorum(&members[..1], survivor.status()).is_none());
        }
    }
}
