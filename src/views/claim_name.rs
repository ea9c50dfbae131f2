//! Names a claim for people, who know services and owners but not claim ids.

use sidelock_table::claim::ClaimInfo;
use sidelock_table::id::OwnerId;

/// The owner if the app has chosen it, or else nothing.
pub fn named_owner<'a>(owner: &'a str, claim_id: &str) -> &'a str {
    let is_implicit = OwnerId::parse(owner).is_ok_and(|owner| owner.is_implicit());
    if is_implicit || owner == claim_id {
        ""
    } else {
        owner
    }
}

/// `nightly of billing (c-7f3a)`, or as much of it as is known. Most apps state no service, and are named by their program.
pub fn claim_name(owner: &str, service: &str, program: &str, claim_id: &str) -> String {
    match party_name(owner, service, program, claim_id) {
        Some(name) => format!("{name} ({claim_id})"),
        None => claim_id.to_owned(),
    }
}

/// [`claim_name`] without the id. `None` if nothing else is known.
pub fn party_name(owner: &str, service: &str, program: &str, claim_id: &str) -> Option<String> {
    let service = if service.is_empty() { program } else { service };
    match (named_owner(owner, claim_id), service) {
        ("", "") => None,
        (name, "") | ("", name) => Some(name.to_owned()),
        (owner, service) => Some(format!("{owner} of {service}")),
    }
}

/// See [`claim_name`].
pub(crate) fn name_of(info: &ClaimInfo) -> String {
    let service = info.app.as_ref().map_or("", |app| &app.service);
    let program = info.app.as_ref().map_or("", |app| &app.program);
    claim_name(
        info.owner.as_str(),
        service,
        program,
        info.claim_id.as_str(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_stands_in_for_a_missing_service() {
        assert_eq!(claim_name("~auto.1", "", "job.py", "c"), "job.py (c)");
        assert_eq!(claim_name("ann", "shop", "job.py", "c"), "ann of shop (c)");
        assert_eq!(claim_name("c", "", "", "c"), "c");
    }
}
