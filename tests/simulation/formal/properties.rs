//! What must be true in every state, and what must happen in some state: a model in which nothing happens proves
//! nothing.

use stateright::Property;

use crate::model::{Config, State};

pub const ONE_HOLDER: &str = "at most one app is told that it holds the lock";
pub const TOKENS_INCREASE: &str = "each grant has a greater token than all earlier ones";
pub const NO_UPDATE_IS_LOST: &str = "no update of the protected resource is lost";

pub fn all(config: &Config) -> Vec<Property<Config>> {
    let mut all = vec![
        Property::always(ONE_HOLDER, |_, state: &State| {
            state
                .sidecars
                .iter()
                .filter(|sidecar| sidecar.reports_grant())
                .count()
                <= 1
        }),
        Property::always(TOKENS_INCREASE, |_, state: &State| {
            !state.resource.token_decreased
        }),
        Property::always(NO_UPDATE_IS_LOST, |_, state: &State| {
            !state.resource.update_lost
        }),
        Property::sometimes(
            "a recalled lock is granted to the other sidecar",
            |_, state: &State| {
                let goes_on = state
                    .cluster
                    .holder
                    .is_some_and(|holder| holder.sidecar == 1);
                goes_on && state.cluster.sessions[0].alive && state.cluster.sessions[0].seq > 1
            },
        ),
    ];
    if config.renewing_sidecars == 2 {
        all.push(Property::sometimes(
            "the lock of an expired session is granted again",
            |_, state: &State| {
                !state.cluster.sessions[0].alive && state.sidecars[1].reports_grant()
            },
        ));
    }
    if config.writes {
        all.push(Property::sometimes(
            "a write after the loss of the lock is refused",
            |_, state: &State| state.resource.write_refused,
        ));
    }
    if config.restarts > 0 {
        all.push(Property::sometimes(
            "a claim continues after a restart",
            |_, state: &State| {
                state.sidecars[0].generation > 0 && state.sidecars[0].reports_grant()
            },
        ));
    }
    all
}
