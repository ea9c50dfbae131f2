//! The sessions, with the number of their claims.

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::views::diagnostics::SessionsView;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListSessions;

convert_struct!(ListSessions <=> v1::SessionsQuery {});

impl Query for ListSessions {
    type Output = SessionsView;
    type Reply = v1::Sessions;

    fn profile(&self) -> Profile<'_> {
        Profile::of_prefix("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let mut view = source.read(|table| table.sessions_view(visible));
        for summary in &mut view.sessions {
            summary.sidecar_version = source.sidecar_version(summary.session).map(Into::into);
        }
        view
    }

    fn shorten(reply: &mut Self::Reply) {
        reply.truncated |= truncate_to_bytes(&mut reply.sessions, LIST_BYTES_MAX);
    }

    fn strip_prefix(_output: &mut Self::Output, _prefix: &NamePrefix) {}

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.sessions.extend(other.sessions);
        one.truncated |= other.truncated;
        one
    }
}
