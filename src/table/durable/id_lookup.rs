//! Finds the durable claim that a team means by an id. From table version 4 on, ids that two teams choose never meet.

use crate::command::{DurableRelease, Take};
use crate::id::{ClaimId, ClaimRef};
use crate::state::lock_table::Table;
use crate::team::{Team, TeamClaimId};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

impl Table {
    /// The key of a claim that a team reads, renews or releases. The caller must still check the rights to its locks.
    ///
    /// A team that does not know the id reaches the claim of another team if the id is random, because somebody must have handed
    /// it over. A sidecar without a prefix reaches all locks, and therefore any id that only one team uses.
    pub fn find_id(&self, team: &Team, id: &ClaimId) -> TeamClaimId {
        let own = self.own_id(team, id);
        if self.knows_id(&own) {
            return own;
        }
        let is_handed_over = id.looks_random() || mutants::is_active(Mutant::TeamsShareIds);
        if team.has_prefix() && !is_handed_over {
            return own;
        }
        let mut others = self.users_of_id(id);
        let first = others.next();
        let other = first.filter(|first| is_handed_over || others.all(|it| it == *first));
        other.map_or(own, |team| TeamClaimId::new(team, id))
    }

    /// Whether the meaning of this id depends on who asks.
    pub fn is_team_id(&self, id: &ClaimId) -> bool {
        !id.looks_random() && self.users_of_id(id).any(Team::has_prefix)
    }

    pub(crate) fn taken_id(&self, take: &Take) -> TeamClaimId {
        self.own_id(&self.team_of(take.session), take.id())
    }

    pub fn released_id(&self, release: &DurableRelease) -> TeamClaimId {
        if mutants::is_active(Mutant::ReleaseCrossesTeams) && !self.has(Feature::Teams) {
            return TeamClaimId::without_team(&release.id);
        }
        self.own_id(&release.team, &release.id)
    }

    /// A claim without a team counts as a team's own if all its locks are under the team's prefix.
    fn own_id(&self, team: &Team, id: &ClaimId) -> TeamClaimId {
        let (own, older) = (TeamClaimId::new(team, id), TeamClaimId::without_team(id));
        // All teams then share one set of ids, and only the access rules keep them apart.
        if !self.has(Feature::Teams) && !mutants::is_active(Mutant::ReleaseCrossesTeams) {
            return older;
        }
        if !team.has_prefix() || self.knows_id(&own) {
            return own;
        }
        let locks = self.durable_locks(&older);
        match locks.is_some_and(|all| all.iter().all(|it| team.covers(it.name.as_str()))) {
            true => older,
            false => own,
        }
    }

    /// The claim that has this id, live or ended.
    pub fn last_claim_with(&self, id: &TeamClaimId) -> Option<ClaimRef> {
        let ended = || Some(self.ended_ids.get(id)?.claim.claim);
        self.durable_claim(id).or_else(ended)
    }

    fn knows_id(&self, id: &TeamClaimId) -> bool {
        self.last_claim_with(id).is_some()
    }

    /// The teams with live claims come first. A team can occur twice.
    fn users_of_id<'a>(&'a self, id: &'a ClaimId) -> impl Iterator<Item = &'a Team> {
        let live = self.leases.claims_with(id).map(|(team, _)| team);
        let pending = self.pending_consents().filter(move |it| it.take.id() == id);
        live.chain(pending.map(|it| &it.team))
            .chain(self.ended_ids.teams_with(id))
    }
}

impl ClaimId {
    /// Whether the id contains a ULID, a random UUID (version 4 or 7), or exactly 32 hexadecimal digits as our own ids do. Commit
    /// hashes and name-based UUIDs, which two teams would both choose, do not count. An MD5 sum cannot be told from a random number.
    fn looks_random(&self) -> bool {
        let runs: Vec<&str> = self
            .as_str()
            .split(|it: char| !it.is_ascii_hexdigit())
            .collect();
        let mut words = self.as_str().split(|it: char| !it.is_ascii_alphanumeric());
        let is_random_uuid = |parts: &[&str]| {
            parts.iter().map(|it| it.len()).eq([8, 4, 4, 4, 12]) && parts[2].starts_with(['4', '7'])
        };
        runs.iter().any(|run| run.len() == 32)
            || runs.windows(5).any(is_random_uuid)
            || words.any(is_ulid)
    }
}

/// 26 digits of Crockford's Base32. They begin with a time, whose first digit is 0 for the next thousand years.
fn is_ulid(word: &str) -> bool {
    let is_digit =
        |it: u8| it.is_ascii_digit() || it.is_ascii_uppercase() && !b"ILOU".contains(&it);
    let has_letter = word.bytes().any(|it| it.is_ascii_uppercase());
    word.len() == 26 && word.starts_with('0') && word.bytes().all(is_digit) && has_letter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_that_teams_could_both_choose_are_not_random() {
        for (id, is_random) in [
            ("0123456789abcdef0123456789abcdef", true),
            ("run-0123456789abcdef0123456789abcdef.511", true),
            ("job-9B1DEB4D-3B7D-4BAD-9BDD-2B0D7B3DCB6D", true),
            ("017f22e2-79b0-7cc3-98c4-dc0c0c07398f", true),
            ("job_01ARZ3NDEKTSV4RRFFQ69G5FAV", true),
            ("invoice-00000000000000000000004711", false),
            ("2ed6657d-e927-568b-95e1-2665a8aea6a2", false),
            ("deploy-2fd4e1c67a2d28fced849ee1bb76e7391b93eb12", false),
            ("nightly-report-0412", false),
        ] {
            assert_eq!(
                ClaimId::parse(id).unwrap().looks_random(),
                is_random,
                "{id}"
            );
        }
    }
}
