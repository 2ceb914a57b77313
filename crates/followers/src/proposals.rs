//! Asks followers whether they could run a change, before a member makes it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use troop_catalog::Edit;

use crate::configuration::rows::{self, ReceivedRows};
use crate::connection::CallError;
use crate::followers::{ConnectedFollower, Followers};
use crate::member_link::MemberLink;
use crate::wire::{WireError, split_head, with_head};

/// The call is the member's position, followed by rows. The response is empty, or a refusal with
/// the reason why the follower couldn't run these rows.
const CHECK: &str = "configuration.check";

/// How long a follower may take for its check, which can include asking a vault.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The parts of a change that depend on what a follower has.
#[derive(Debug, Default)]
pub struct Proposal {
    /// The plugins that a follower must have. One that has them enabled needn't be asked.
    pub plugins: Vec<String>,
    /// Whether the change concerns secrets, about which every follower has to be asked.
    pub has_secrets: bool,
    /// The encoded rows that a follower checks.
    rows: Vec<u8>,
}

impl Proposal {
    pub fn add(&mut self, edit: &Edit) {
        let row = match edit {
            Edit::Put(row) => Some(&**row),
            Edit::Remove(..) => None,
        };
        rows::write(edit.entity().name, edit.id(), row, &mut self.rows);
    }

    pub fn has_rows(&self) -> bool {
        !self.rows.is_empty()
    }

    /// For another member.
    pub fn encode(&self) -> Bytes {
        with_head(&(&self.plugins, self.has_secrets), &self.rows)
    }

    pub fn decode(body: &Bytes) -> Result<Self, WireError> {
        let ((plugins, has_secrets), rows) = split_head::<(Vec<String>, bool)>(body)?;
        Ok(Self {
            plugins,
            has_secrets,
            rows: rows.into(),
        })
    }
}

/// What followers say about a [`Proposal`]. Those that don't respond in time aren't counted.
#[derive(Debug, Default)]
pub struct Verdicts {
    pub able: usize,
    pub unable: usize,
    /// One of the followers that are unable, and its reason.
    pub example: Option<String>,
}

/// Asks the followers of this member.
pub async fn ask(followers: &Followers, proposal: &Proposal) -> Verdicts {
    let connected = followers.connected();
    let position = followers.current_position().await.unwrap_or(0);
    let call = with_head(&position, &proposal.rows);

    let mut checks = FuturesUnordered::new();
    for follower in &connected {
        let call = call.clone();
        checks.push(async move { (follower, check(follower, proposal, call).await) });
    }

    let mut verdicts = Verdicts::default();
    while let Some((follower, checked)) = checks.next().await {
        match checked {
            // A follower of an earlier version can't check anything.
            Ok(()) | Err(CallError::UnknownTopic) => verdicts.able += 1,
            Err(CallError::Refused(reason)) => {
                verdicts.unable += 1;
                let name = &follower.node.name;
                (verdicts.example).get_or_insert_with(|| format!("{name}: {reason}"));
            }
            Err(error) => {
                tracing::debug!(follower = %follower.node.id, %error, "cannot check a change");
            }
        }

        // The rest can't outnumber these, so a slow follower needn't delay the change.
        if verdicts.able * 2 >= connected.len() {
            break;
        }
    }
    verdicts
}

async fn check(
    follower: &ConnectedFollower,
    proposal: &Proposal,
    call: Bytes,
) -> Result<(), CallError> {
    let enabled = &follower.node.plugins;
    let may_lack_plugin = proposal.plugins.iter().any(|name| !enabled.contains(name));
    if may_lack_plugin || proposal.has_secrets {
        follower.call(CHECK, call, CHECK_TIMEOUT).await?;
    }
    Ok(())
}

/// On a follower: responds to proposals with `check`, which fails with the reason why this node
/// couldn't run the edits.
pub fn serve<F>(
    link: &Arc<MemberLink>,
    check: impl Fn(Vec<Edit>) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    let own = Arc::downgrade(link);
    link.on_call(CHECK, move |body| {
        let (member, check) = (own.upgrade().and_then(|link| link.member()), check.clone());
        async move {
            let (position, rows) = split_head(&body).map_err(|error| error.to_string())?;
            let mut received = ReceivedRows::default();
            (received.read(&rows, false)).map_err(|error| error.to_string())?;
            if let Some(what) = received.unsupported {
                return Err(format!("this needs a later version of troop: {what}"));
            }

            // The rows may refer to a vault that was added a moment ago.
            if let Some(member) = member {
                member.wait_until_serving(position).await;
            }
            check(received.edits).await.map(|()| Bytes::new())
        }
    });
}
