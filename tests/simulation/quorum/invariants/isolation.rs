//! What a team sees does not depend on the other team. No response shows a foreign claim or lock, and no request fails because
//! of one, except on shared locks. If one team changes the claim of another, the other invariants find that.

use sidelock::queries::NamePrefix;
use sidelock::sidecar::service::{ClaimError, ClaimRequest, ClaimView, Unavailable};
use sidelock::table::claim::ClaimSummary;
use sidelock::table::version::Feature;

use super::answers::Answer;
use crate::model::{ClaimNumber, Model};

pub fn check_view(
    model: &Model,
    number: ClaimNumber,
    request: &ClaimRequest,
    view: &ClaimView,
) -> Result<(), String> {
    // A sidecar forgets the request of an ended claim.
    if view.locks != request.locks && !view.locks.is_empty() {
        return Err(format!("an app sees another claim under its id: {view:?}"));
    }
    let blocker = view.queue_entry.as_ref().and_then(|it| {
        it.blame
            .as_ref()
            .map(|blame| &blame.hold.claim)
            .or(it.first_blocker.as_deref())
    });
    check_blocker(model, number, blocker)
}

pub fn check_error(model: &Model, number: ClaimNumber, error: &ClaimError) -> Result<(), String> {
    // Guarantee 9: until the upgrade is finalized, teams share one set of ids.
    let shared_at = model[number].id_shared_at_version;
    let may_collide = shared_at.is_some_and(|version| version < Feature::Teams.since());
    match error {
        ClaimError::Held(contention) | ClaimError::WaitTimeout { contention, .. } => {
            check_blocker(
                model,
                number,
                contention.blame.as_ref().map(|it| &it.hold.claim),
            )?;
            check_blocker(model, number, contention.holder.as_deref())
        }
        ClaimError::Conflict(_)
        | ClaimError::Denied { .. }
        | ClaimError::Unavailable(Unavailable::Forbidden(_))
            if !may_collide =>
        {
            Err(format!(
                "a request has met the claim of another team: {error:?}"
            ))
        }
        _ => Ok(()),
    }
}

pub fn check_answer(team: &NamePrefix, answer: &Answer) -> Result<(), String> {
    let own = team.reach();
    match answer.locks().find(|it| !own.contains(it)) {
        Some(lock) => Err(format!("team {} sees {lock}: {answer:?}", team.own())),
        None => Ok(()),
    }
}

fn check_blocker(
    model: &Model,
    number: ClaimNumber,
    blocker: Option<&ClaimSummary>,
) -> Result<(), String> {
    let Some(blocker) = blocker
        .and_then(|it| ClaimNumber::of(&it.info))
        .map(|it| &model[it])
    else {
        return Ok(());
    };
    match model[number]
        .locks
        .iter()
        .any(|it| blocker.mode_on(&it.name).is_some())
    {
        true => Ok(()),
        false => Err(format!(
            "a claim is blocked by one that has none of its locks: {blocker:?}"
        )),
    }
}
