//! A query without its type, for the code that carries it.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use crate::any_output::AnyOutput;
use crate::kinds::{Kind, with_query};
use crate::name_prefix::NamePrefix;
use crate::query::{Access, Profile, Query, QuerySource, Scope};
use sidelock_table::Table;
use sidelock_table::id::LockName;
use sidelock_table::views::locks::Consistency;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::ConvertError;
use sidelock_wire::v1;

/// A query that is in the list of `kinds/mod.rs`.
pub trait ListedQuery: Query + Into<Kind> {
    fn erase(self) -> AnyQuery {
        AnyQuery::new(self, &NamePrefix::default())
    }
}

impl<Q: Query + Into<Kind>> ListedQuery for Q {}

/// `None` for a call to the leader, which has the same message.
pub fn decode_query(request: v1::query::Query) -> Result<Option<AnyQuery>, ConvertError> {
    Ok(Kind::decode(request)?.map(|(kind, prefix)| AnyQuery::new(kind, &prefix)))
}

/// An output that is passed in must come from [`Self::run`], or have passed [`Self::accepts`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnyQuery {
    kind: Arc<Kind>,
    /// That of the sidecar. The output shows only the locks that its apps can use.
    name_prefix: NamePrefix,
}

impl AnyQuery {
    fn new(query: impl Into<Kind>, name_prefix: &NamePrefix) -> Self {
        Self {
            kind: Arc::new(query.into()),
            name_prefix: name_prefix.clone(),
        }
    }

    /// For caches and other code that serves only certain queries.
    pub fn get<Q: Query>(&self) -> Option<&Q> {
        with_query!(&*self.kind, query => <dyn Any>::downcast_ref(query))
    }

    pub fn profile(&self) -> Profile<'_> {
        with_query!(&*self.kind, query => query.profile())
    }

    pub fn scope(&self) -> Scope<'_> {
        self.profile().scope
    }

    /// The consistency with which a sidecar reads if its caller has requested this one.
    pub fn consistency(&self, requested: Consistency) -> Consistency {
        self.profile().consistency.unwrap_or(requested)
    }

    /// The right that the caller needs under the sidecar's name prefix.
    pub fn access(&self) -> Access<'_> {
        match self.profile().access {
            Access::Filtered("") => Access::Filtered(self.name_prefix.own()),
            access => access,
        }
    }

    /// The readable names that the sidecar's name prefix also reaches.
    pub fn visible(&self, readable: &NameFilter) -> NameFilter {
        readable.intersection(&self.name_prefix.reach())
    }

    /// The visible names that the output can contain.
    pub fn covered(&self, visible: &NameFilter) -> NameFilter {
        let (Access::All(prefix) | Access::Filtered(prefix) | Access::ReadOrClaim(prefix)) =
            self.profile().access;
        visible.under(prefix)
    }

    /// How long a long poll waits for an output that [is news](Self::is_news). Nodes watch only locks and the history.
    pub fn wait(&self) -> Duration {
        match &*self.kind {
            Kind::GetLock(poll) => poll.wait(),
            Kind::ListHistory(poll) => poll.wait(),
            _ => Duration::ZERO,
        }
    }

    pub fn with_wait(&self, wait: Duration) -> Self {
        let mut query = self.clone();
        match Arc::make_mut(&mut query.kind) {
            Kind::GetLock(poll) => poll.wait = wait,
            Kind::ListHistory(poll) => poll.wait = wait,
            _ => {}
        }
        query
    }

    /// Whether the output ends a long poll.
    pub fn is_news(&self, output: &AnyOutput) -> bool {
        match &*self.kind {
            Kind::GetLock(poll) => poll.is_news(output.of(poll)),
            Kind::ListHistory(poll) => poll.is_news(output.of(poll)),
            _ => true,
        }
    }

    pub fn add_prefix(&self, prefix: &NamePrefix) -> Option<Self> {
        with_query!(&*self.kind, query => Some(Self::new(query.clone().add_prefix(prefix)?, prefix)))
    }

    /// The list of locks is sorted by the app's names, so it needs one more query for each shared prefix that it covers. The
    /// sidecar [merges](Self::merge) the outputs.
    pub fn shared_parts(&self, prefix: &NamePrefix) -> Vec<Self> {
        let Kind::ListLocks(list) = &*self.kind else {
            return Vec::new();
        };
        let parts = prefix.shared_under(&list.prefix).into_iter().map(|shared| {
            let mut part = list.clone();
            part.prefix = shared;
            Self::new(part, prefix)
        });
        parts.collect()
    }

    pub fn encode(&self) -> v1::query::Query {
        self.kind.encode(&self.name_prefix)
    }

    pub fn locks_to_resolve(
        &mut self,
        table: &Table,
        visible: &NameFilter,
        count_max: usize,
    ) -> Vec<LockName> {
        with_query!(Arc::make_mut(&mut self.kind), query => query.locks_to_resolve(table, visible, count_max))
    }

    pub fn run(&self, source: &dyn QuerySource, readable: &NameFilter) -> AnyOutput {
        let visible = self.visible(readable);
        with_query!(&*self.kind, query => AnyOutput::boxed(query.run(source, &visible)))
    }

    pub fn next_part(&self, output: &AnyOutput) -> Option<Self> {
        let part: Kind =
            with_query!(&*self.kind, query => query.next_part(output.of(query))?.into());
        Some(Self::new(part, &self.name_prefix))
    }

    pub fn shown_locks(&self, output: &AnyOutput) -> Vec<LockName> {
        with_query!(&*self.kind, query => query.shown_locks(output.of(query)))
    }

    pub fn encode_output(&self, output: &AnyOutput) -> v1::query_reply::Reply {
        self.kind.encode_output(output)
    }

    /// Whether an output that a node has sent is of this query's type.
    pub fn accepts(&self, output: &AnyOutput) -> bool {
        with_query!(&*self.kind, query => output.is_of(query))
    }

    pub fn strip_prefix(&self, output: &mut AnyOutput, prefix: &NamePrefix) {
        with_query!(&*self.kind, query => output.strip_prefix(query, prefix));
    }

    pub fn merge(&self, one: AnyOutput, other: AnyOutput) -> AnyOutput {
        with_query!(&*self.kind, query => one.merge(query, other))
    }
}
