//! Creates a group on the members that wait for one.

use std::time::Duration;

use jraft_consensus::NodeReport;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::{Configuration, Endpoint, GroupId, LogIndex, RaftError, Status};

use super::processors::{Addressed, INIT_RPC, InitRequest};
use super::survey::{Survey, has_log, is_copy_of};
use crate::error::Error;
use crate::rejection;
use crate::service::UserClient;
use crate::service::admin::{REQUEST_TIMEOUT, query};
use crate::service::names::HEADLESS_ADVICE;
use crate::status::format::list;

/// How long to wait for the seeds, and then for the first leader.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a given number of members. DNS records are often cached for 30 s.
const DNS_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The codes with which a node refuses to take part, so that a retry would not help.
const REFUSALS: [RaftError; 3] = [RaftError::EEXISTS, RaftError::EINVAL, RaftError::EACCES];

/// Creates `group` on the nodes at `addresses` and at their seeds, and returns its members. `count`
/// is their number, if known. See [`CliService::init`](crate::admin::CliService::init).
#[inline(never)]
pub(crate) fn init<'a>(
    client: &'a UserClient,
    env: &'a Env,
    group: &'a GroupId,
    addresses: Vec<Endpoint>,
    count: Option<usize>,
) -> BoxFuture<'a, Result<Configuration, Error>> {
    Box::pin(async move {
        let init = Init { client, env, group, addresses, count };
        let rejected = |status| Error::Rejected(rejection::from_code(status));
        let survey = init.wait_for_seeds().await.map_err(rejected)?;
        let members = first_members(&survey).map_err(rejected)?;
        let timeout = survey.nodes.values().map(|node| node.scale_wait(TIMEOUT)).max();
        let timeout = timeout.unwrap_or(TIMEOUT);
        match init.request_bootstrap(&survey, &members).await {
            // Without that node, there is no bootstrap.
            Err(error) if REFUSALS.contains(&error.error()) => Err(rejected(error)),
            _ => init.wait_for_leader(members, timeout).await.map_err(Error::Unknown),
        }
    })
}

struct Init<'a> {
    client: &'a UserClient,
    env: &'a Env,
    group: &'a GroupId,
    addresses: Vec<Endpoint>,
    count: Option<usize>,
}

impl Init<'_> {
    /// Returns a survey to which all seeds have responded, after they have listened for an existing
    /// group. Fails if one of them has the group, or knows of it.
    async fn wait_for_seeds(&self) -> Result<Survey, Status> {
        let timeout = if self.count.is_some() { DNS_TIMEOUT } else { TIMEOUT };
        let deadline = self.env.clock.now() + timeout;
        loop {
            let survey = Survey::of(self.client, self.group, &self.addresses).await;
            check_no_group(&survey)?;
            self.check_may_complete(&survey)?;
            match self.describe_missing(&survey) {
                None if !survey.nodes.values().any(|node| node.is_listening) => return Ok(survey),
                Some(missing) if self.env.clock.now() >= deadline => {
                    return Err(Status::new(RaftError::EHOSTDOWN, missing));
                }
                _ => self.env.sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Fails if no later survey could show that all members are up.
    fn check_may_complete(&self, survey: &Survey) -> Result<(), Status> {
        let mut errors = survey.all_errors().map(|(_, error)| error);
        if let Some(denial) = errors.find(|error| error.is(RaftError::EACCES)) {
            return Err(denial.clone());
        }
        let problem = match (&survey.shared_id, self.count, survey.open_name()) {
            (Some(id), ..) => format!(
                "several processes run as {id}: start each with an address that only it has"
            ),
            (None, None, Some(name)) => format!(
                "{name} is not the own address of the process that responds there, so further \
                 ones may be missing. State how many there are, as in `init --members 3`"
            ),
            (None, Some(count), _) if survey.nodes.len() > count => format!(
                "more than {count} processes wait for this group: {}",
                list(survey.nodes.keys())
            ),
            _ => return Ok(()),
        };
        Err(Status::new(RaftError::EINVAL, problem))
    }

    /// Says which members are missing from `survey`, if any are.
    fn describe_missing(&self, survey: &Survey) -> Option<String> {
        if !survey.errors.is_empty() {
            return Some(format!(
                "all seeds must be up, because any of them may have the group: {}",
                survey.describe_errors()
            ));
        }
        let found = survey.nodes.len();
        let count = self.count.filter(|count| found < *count)?;
        let advice = match survey.open_name() {
            Some(_) => HEADLESS_ADVICE,
            None => "Name the others too, because they are no seeds",
        };
        let nodes = list(survey.nodes.keys());
        Some(format!("only {found} of {count} processes were found: {nodes}. {advice}"))
    }

    /// Gives `members` as the initial configuration to each of them that has responded.
    async fn request_bootstrap(
        &self,
        survey: &Survey,
        members: &Configuration,
    ) -> Result<(), Status> {
        for peer in members.peers().iter().chain(members.learners()) {
            let Some(node) = survey.nodes.get(peer) else { continue };
            let request = InitRequest { members: members.clone(), incarnation: node.incarnation };
            let request = Addressed { group: self.group.clone(), peer: peer.clone(), request };
            query::<()>(self.client, INIT_RPC, peer.endpoint(), &request, REQUEST_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Waits until a leader has committed an entry. Repeats the request meanwhile, because a member
    /// forgets it when it restarts.
    async fn wait_for_leader(
        &self,
        members: Configuration,
        timeout: Duration,
    ) -> Result<Configuration, Status> {
        let deadline = self.env.clock.now() + timeout;
        let has_committed =
            |node: &NodeReport| node.status.is_leader() && node.status.committed > LogIndex::ZERO;
        loop {
            self.env.sleep(RETRY_INTERVAL).await;
            let survey = Survey::of(self.client, self.group, &self.addresses).await;
            if survey.nodes.values().any(has_committed) {
                return Ok(members);
            }
            let result = self.request_bootstrap(&survey, &members).await;
            if self.env.clock.now() >= deadline {
                let errors = survey.errors.into_values().flatten().chain(result.err());
                let errors: String = errors.map(|error| format!("; {}", error.message())).collect();
                let message = format!("the new group has no leader yet{errors}");
                return Err(Status::new(RaftError::ETIMEDOUT, message));
            }
        }
    }
}

fn check_no_group(survey: &Survey) -> Result<(), Status> {
    let exists = |proof| Err(Status::new(RaftError::EEXISTS, format!("the group exists: {proof}")));
    if let Some(node) = survey.nodes.values().find(|node| has_log(node)) {
        return exists(format!("{} has its data", node.status.id));
    }
    match survey.nodes.values().find_map(|node| node.known_member.as_ref()) {
        Some(member) => exists(format!("{member} is or was one of its members")),
        None => Ok(()),
    }
}

/// Returns the configuration of all nodes in `survey`. Fails unless they can create a group.
fn first_members(survey: &Survey) -> Result<Configuration, Status> {
    let invalid = |message: String| Err(Status::new(RaftError::EINVAL, message));
    let mut voters = Vec::new();
    let mut learners = Vec::new();
    for (peer, node) in &survey.nodes {
        if node.seeds.is_empty() {
            return invalid(format!("{peer} was started without seeds"));
        }
        let is_copy = |other: &&NodeReport| is_copy_of(other, node);
        if let Some(copy) = survey.nodes.values().find(is_copy) {
            let copy = &copy.status.id;
            return invalid(format!("{copy} has a copy of the data directory of {peer}: empty it"));
        }
        let list = if node.joins_as_learner { &mut learners } else { &mut voters };
        list.push(peer.clone());
    }
    if voters.is_empty() {
        return invalid("a group needs a voter, but none of the seeds joins as one".to_owned());
    }
    Ok(Configuration::new(voters, learners))
}
