//! Asks the clusters which of them a claim id refers to. An id that fits claims of several clusters is refused.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::cluster_choice::{self, ClaimRead, uses_id};
use super::fan_out::Answers;
use super::members::Member;
use super::router::FleetSidecar;
use crate::service::ClaimError;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::ClaimId;

/// In a larger fleet, only the clusters in use are asked about a new id. Otherwise each sidecar would connect to all.
const ID_CHECK_CLUSTERS_MAX: usize = 16;

impl FleetSidecar {
    /// The driver for requests about an existing claim. Any sidecar can use a durable claim, so the clusters are asked for it.
    ///
    /// # Errors
    /// Several clusters have a live claim with this id. Or none uses the id, but one of them did not answer.
    pub(super) async fn member_of_claim(&self, id: &ClaimId) -> Result<Arc<Member>, ClaimError> {
        if let Some(member) = self.member_owning(id) {
            return Ok(member);
        }
        if let Some(member) = self.member_named_by(id).await {
            return Ok(member);
        }
        let members = self.all_members();
        let answers = self.fan_out(
            members.clone(),
            |member| read_claim(member, id),
            |answers| cluster_choice::is_conclusive(answers),
            self.lookup_grace(),
        );
        if let Some(member) = self.at_most_one(cluster_choice::clusters_of_claim(answers.await)?)? {
            return Ok(member);
        }
        // Only the driver that has refused a claim knows that its id is not mistyped.
        let has_refused = |it: &&Arc<Member>| it.driver.step(|it, _| it.has_refused(id));
        let refused = members.iter().find(has_refused);
        Ok(self
            .member_with(id)
            .unwrap_or_else(|| refused.unwrap_or(self.home()).clone()))
    }

    /// The clusters that get the request for a durable claim first, last first, because they may know the id. Each answers for its
    /// claim, or passes the request on if the id is free. Clusters that do not answer soon are left out: their outage must not
    /// spread.
    pub(super) async fn earlier_users_of_id(
        &self,
        id: &ClaimId,
        slot: HashSlot,
    ) -> Vec<Arc<Member>> {
        if self.member_owning(id).is_some() {
            return Vec::new();
        }
        let mut members = match self.cluster_names().len() <= ID_CHECK_CLUSTERS_MAX {
            true => self.all_members(),
            false => self.members_in_use(),
        };
        // This cluster checks the id itself. So it gets the request even if the slot moves while the others answer.
        let Some(next) = self.member_with(id).or_else(|| self.member_for_slot(slot)) else {
            return Vec::new();
        };
        members.retain(|member| !Arc::ptr_eq(member, &next) && !member.is_silent(self.now()));
        let answers = self.fan_out(
            members,
            |member| read_claim(member, id),
            |_: &Answers<ClaimRead>| true,
            self.lookup_grace(),
        );
        let known = cluster_choice::earlier_users(answers.await);
        std::iter::once(next).chain(known).collect()
    }

    /// The driver for the slot in an id, if it has the claim. An app's own id, such as `deploy-1.2`, only seems to name one.
    async fn member_named_by(&self, id: &ClaimId) -> Option<Arc<Member>> {
        let slot = slot_in_id(id).filter(|_| looks_generated(id))?;
        let member = self.member_for_slot(slot)?;
        let read = timeout(self.lookup_grace().usual, read_claim(member.clone(), id));
        let claim = read.await.ok()?.ok()?;
        let is_in_slot = self.slot_of(&claim.locks.first()?.name) == slot;
        (is_in_slot && uses_id(&claim)).then_some(member)
    }

    /// The drivers to try for a vote, in order. At most one of their clusters accepts it.
    ///
    /// # Errors
    /// The id may refer to several claims.
    pub(super) async fn members_for_vote(
        &self,
        id: &ClaimId,
    ) -> Result<Vec<Arc<Member>>, ClaimError> {
        let mut members = self.all_members();
        if members.len() == 1 {
            return Ok(members);
        }
        if let Some(slot) = slot_in_id(id) {
            // The slot may have moved since the claim was made.
            if let Some(owner) = self.member_for_slot(slot) {
                members.sort_by_key(|member| !Arc::ptr_eq(member, &owner));
            }
            return Ok(members);
        }
        // Leaders of earlier releases list ids without a slot, and count a vote for any claim with the same revision.
        let lists = join_all(members.iter().map(|member| member.driver.consents())).await;
        let mut listing = Vec::new();
        for (member, list) in members.iter().zip(lists) {
            if list?.iter().any(|pending| pending.take.id() == id) {
                listing.push(member.clone());
            }
        }
        Ok(self.at_most_one(listing)?.into_iter().collect())
    }

    fn at_most_one(&self, mut found: Vec<Arc<Member>>) -> Result<Option<Arc<Member>>, ClaimError> {
        if found.len() > 1 {
            let names = found.iter().map(|member| self.cluster_name(member));
            return Err(ClaimError::AmbiguousId(names.collect()));
        }
        Ok(found.pop())
    }
}

async fn read_claim(member: Arc<Member>, id: &ClaimId) -> ClaimRead {
    member.driver.claim_view(id, None, Duration::ZERO).await
}

/// The id of a claim that this program has made names its slot, as in `0123abcd.511`.
fn slot_in_id(id: &ClaimId) -> Option<HashSlot> {
    let (_, slot) = id.as_str().rsplit_once('.')?;
    HashSlot::new(slot.parse().ok()?)
}

/// Whether an id begins with 128 bits in hexadecimal digits, as those do that this program makes.
fn looks_generated(id: &ClaimId) -> bool {
    let (random, _) = id.as_str().rsplit_once('.').unwrap_or_default();
    random.len() == 32 && random.bytes().all(|it| it.is_ascii_hexdigit())
}
