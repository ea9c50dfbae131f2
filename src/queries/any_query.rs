//! Queries and outputs without their types. The code that carries them is compiled once, and knows no list of queries.

use std::any::Any;
use std::fmt::Debug;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::name_prefix::NamePrefix;
use crate::query::{Access, Query, QuerySource, Scope};
use sidelock_table::id::LockName;
use sidelock_table::views::locks::Consistency;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::v1;

const OWN_OUTPUT: &str = "the query has made or accepted this output";

/// A query with a place in the protobuf messages. The list of queries implements this.
pub trait ListedQuery: Query {
    fn erase(self) -> AnyQuery;
    fn request_field(request: Self::Request, name_prefix: &NamePrefix) -> v1::query::Query;
    fn reply_field(reply: Self::Reply) -> v1::query_reply::Reply;
}

#[derive(Debug, Clone)]
pub struct AnyQuery(Arc<dyn ErasedQuery>);

impl AnyQuery {
    pub(crate) fn new(query: impl ListedQuery) -> Self {
        Self::under(query, NamePrefix::default())
    }

    /// A query of a sidecar with this name prefix. Its output shows only the locks that the sidecar's apps can use.
    pub(crate) fn under(query: impl ListedQuery, name_prefix: NamePrefix) -> Self {
        Self(Arc::new(Erased { query, name_prefix }))
    }

    /// For caches and other code that serves only certain queries.
    pub fn get<Q: Query>(&self) -> Option<&Q> {
        let query: &dyn Any = &*self.0;
        Some(&query.downcast_ref::<Erased<Q>>()?.query)
    }
}

impl Deref for AnyQuery {
    type Target = dyn ErasedQuery;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl PartialEq for AnyQuery {
    fn eq(&self, other: &Self) -> bool {
        self.is_same(other)
    }
}

impl Eq for AnyQuery {}

/// [`Query`] as a trait object. An output that is passed in must come from [`Self::run`], or have passed [`Self::accepts`].
pub trait ErasedQuery: Any + Debug + Send + Sync {
    fn is_same(&self, other: &AnyQuery) -> bool;
    fn scope(&self) -> Scope<'_>;
    fn consistency(&self, requested: Consistency) -> Consistency;
    fn wait(&self) -> Duration;
    fn with_wait(&self, wait: Duration) -> AnyQuery;
    fn items_max(&self) -> Option<usize>;
    fn add_prefix(&self, prefix: &NamePrefix) -> Option<AnyQuery>;
    fn shared_parts(&self, prefix: &NamePrefix) -> Vec<AnyQuery>;
    fn encode(&self) -> v1::query::Query;
    fn access(&self) -> Access<'_>;
    /// The readable names that the sidecar's name prefix also reaches.
    fn visible(&self, readable: &NameFilter) -> NameFilter;
    /// The visible names that the output can contain.
    fn covered(&self, visible: &NameFilter) -> NameFilter;
    fn locks_to_resolve(
        &self,
        source: &dyn QuerySource,
        visible: &NameFilter,
        count_max: usize,
    ) -> (Vec<LockName>, AnyQuery);
    /// Runs the query, and redacts its output.
    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> AnyOutput;
    fn next_part(&self, output: &AnyOutput) -> Option<AnyQuery>;
    fn shown_locks(&self, output: &AnyOutput) -> Vec<LockName>;
    fn encode_output(&self, output: &AnyOutput) -> v1::query_reply::Reply;
    /// Whether an output that a node has sent is of this query's type.
    fn accepts(&self, output: &AnyOutput) -> bool;
    fn shows_local_grants(&self) -> bool;
    fn is_news(&self, output: &AnyOutput) -> bool;
    fn strip_prefix(&self, output: &mut AnyOutput, prefix: &NamePrefix);
    fn merge(&self, one: AnyOutput, other: AnyOutput) -> AnyOutput;
}

#[derive(Debug)]
struct Erased<Q> {
    query: Q,
    name_prefix: NamePrefix,
}

impl<Q: ListedQuery> ErasedQuery for Erased<Q> {
    fn is_same(&self, other: &AnyQuery) -> bool {
        other.get() == Some(&self.query)
    }

    fn scope(&self) -> Scope<'_> {
        self.query.scope()
    }

    fn consistency(&self, requested: Consistency) -> Consistency {
        self.query.consistency(requested)
    }

    fn wait(&self) -> Duration {
        self.query.wait()
    }

    fn with_wait(&self, wait: Duration) -> AnyQuery {
        let mut query = self.query.clone();
        query.set_wait(wait);
        AnyQuery::under(query, self.name_prefix.clone())
    }

    fn items_max(&self) -> Option<usize> {
        self.query.items_max()
    }

    fn add_prefix(&self, prefix: &NamePrefix) -> Option<AnyQuery> {
        let query = self.query.clone().add_prefix(prefix)?;
        Some(AnyQuery::under(query, prefix.clone()))
    }

    fn shared_parts(&self, prefix: &NamePrefix) -> Vec<AnyQuery> {
        let parts = self.query.shared_parts(prefix).into_iter();
        parts
            .map(|it| AnyQuery::under(it, prefix.clone()))
            .collect()
    }

    fn encode(&self) -> v1::query::Query {
        Q::request_field(self.query.encode(), &self.name_prefix)
    }

    fn access(&self) -> Access<'_> {
        match self.query.access() {
            Access::Filtered("") => Access::Filtered(self.name_prefix.own()),
            access => access,
        }
    }

    fn visible(&self, readable: &NameFilter) -> NameFilter {
        readable.intersection(&self.name_prefix.reach())
    }

    fn covered(&self, visible: &NameFilter) -> NameFilter {
        let (Access::All(prefix) | Access::Filtered(prefix) | Access::ReadOrClaim(prefix)) =
            self.query.access();
        visible.under(prefix)
    }

    fn locks_to_resolve(
        &self,
        source: &dyn QuerySource,
        visible: &NameFilter,
        count_max: usize,
    ) -> (Vec<LockName>, AnyQuery) {
        let (locks, query) = self.query.locks_to_resolve(source, visible, count_max);
        (locks, AnyQuery::under(query, self.name_prefix.clone()))
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> AnyOutput {
        let visible = self.visible(visible);
        let mut output = self.query.run(source, &visible);
        self.query.redact(&mut output, &visible);
        AnyOutput::new::<Q>(output)
    }

    fn next_part(&self, output: &AnyOutput) -> Option<AnyQuery> {
        let part = self.query.next_part(output.get::<Q>().expect(OWN_OUTPUT))?;
        Some(AnyQuery::under(part, self.name_prefix.clone()))
    }

    fn shown_locks(&self, output: &AnyOutput) -> Vec<LockName> {
        self.query.shown_locks(output.get::<Q>().expect(OWN_OUTPUT))
    }

    fn encode_output(&self, output: &AnyOutput) -> v1::query_reply::Reply {
        Q::reply_field(Q::encode_output(output.get::<Q>().expect(OWN_OUTPUT)))
    }

    fn accepts(&self, output: &AnyOutput) -> bool {
        output.get::<Q>().is_some()
    }

    fn shows_local_grants(&self) -> bool {
        self.query.shows_local_grants()
    }

    fn is_news(&self, output: &AnyOutput) -> bool {
        self.query.is_news(output.get::<Q>().expect(OWN_OUTPUT))
    }

    fn strip_prefix(&self, output: &mut AnyOutput, prefix: &NamePrefix) {
        let output: &mut dyn Any = &mut *output.0;
        Q::strip_prefix(output.downcast_mut().expect(OWN_OUTPUT), prefix);
    }

    fn merge(&self, one: AnyOutput, other: AnyOutput) -> AnyOutput {
        AnyOutput::new::<Q>(self.query.merge(one.take::<Q>(), other.take::<Q>()))
    }
}

#[derive(Debug)]
pub struct AnyOutput(Box<dyn ErasedOutput>);

impl AnyOutput {
    pub fn new<Q: Query>(output: Q::Output) -> Self {
        Self(Box::new(output))
    }

    pub fn get<Q: Query>(&self) -> Option<&Q::Output> {
        let output: &dyn Any = &*self.0;
        output.downcast_ref()
    }

    /// # Panics
    /// If this is the output of another query.
    pub fn take<Q: Query>(self) -> Q::Output {
        let output: Box<dyn Any> = self.0;
        *output.downcast().expect(OWN_OUTPUT)
    }
}

impl Clone for AnyOutput {
    fn clone(&self) -> Self {
        self.0.copy()
    }
}

impl PartialEq for AnyOutput {
    fn eq(&self, other: &Self) -> bool {
        self.0.equals(&*other.0)
    }
}

impl Eq for AnyOutput {}

trait ErasedOutput: Any + Debug + Send + Sync {
    fn copy(&self) -> AnyOutput;
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: Any + Debug + Clone + Eq + Send + Sync> ErasedOutput for T {
    fn copy(&self) -> AnyOutput {
        AnyOutput(Box::new(self.clone()))
    }

    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }
}

/// Connects each query to its fields in the protobuf messages. The matches are exhaustive, so a field without a query does
/// not compile.
macro_rules! list_queries {
    (
        plain { $($plain:ty: $request:ident => $reply:ident,)* }
        diagnostic { $($diagnostic:ty: $field:ident,)* }
    ) => {
        use sidelock_wire::convert::ConvertError;
        use sidelock_wire::convert::error::require;
        use sidelock_wire::v1::diagnostic_query::Query as DiagnosticField;
        use sidelock_wire::v1::diagnostic_result::View as ViewField;
        use sidelock_wire::v1::query::Query as RequestField;
        use sidelock_wire::v1::query_reply::Reply as ReplyField;

        $(impl ListedQuery for $plain {
            fn erase(self) -> AnyQuery {
                AnyQuery::new(self)
            }

            fn request_field(request: Self::Request, _name_prefix: &NamePrefix) -> RequestField {
                RequestField::$request(request)
            }

            fn reply_field(reply: Self::Reply) -> ReplyField {
                ReplyField::$reply(reply)
            }
        })*

        $(impl ListedQuery for $diagnostic {
            fn erase(self) -> AnyQuery {
                AnyQuery::new(self)
            }

            fn request_field(request: Self::Request, name_prefix: &NamePrefix) -> RequestField {
                RequestField::Diagnostic(sidelock_wire::v1::DiagnosticQuery {
                    query: Some(DiagnosticField::$field(request)),
                    name_prefix: name_prefix.own().to_string(),
                    shared_prefixes: name_prefix.shared().to_vec(),
                })
            }

            fn reply_field(reply: Self::Reply) -> ReplyField {
                let view = Some(ViewField::$field(reply));
                ReplyField::Diagnostic(sidelock_wire::v1::DiagnosticResult { view })
            }
        })*

        /// `None` for a call to the leader, which has the same message.
        pub fn decode_query(request: RequestField) -> Result<Option<AnyQuery>, ConvertError> {
            Ok(Some(match request {
                $(RequestField::$request(it) => <$plain>::decode(it)?.erase(),)*
                RequestField::Diagnostic(it) => match require("DiagnosticQuery.query", it.query)? {
                    $(DiagnosticField::$field(request) => {
                        let prefix = NamePrefix::new(&it.name_prefix).sharing(&it.shared_prefixes);
                        let prefix = require("DiagnosticQuery.shared_prefixes", prefix.ok())?;
                        AnyQuery::under(<$diagnostic>::decode(request)?, prefix)
                    })*
                },
                RequestField::BreakLock(_) | RequestField::Durable(_) => return Ok(None),
            }))
        }

        /// `None` for a refusal, and for the reply to a call.
        #[allow(unreachable_patterns, reason = "queries can share a field of the reply")]
        pub fn decode_output(reply: ReplyField) -> Result<Option<AnyOutput>, ConvertError> {
            Ok(Some(match reply {
                $(ReplyField::$reply(it) => AnyOutput::new::<$plain>(<$plain>::decode_output(it)?),)*
                ReplyField::Diagnostic(it) => match require("DiagnosticResult.view", it.view)? {
                    $(ViewField::$field(it) => {
                        AnyOutput::new::<$diagnostic>(<$diagnostic>::decode_output(it)?)
                    })*
                },
                ReplyField::Broken(_)
                | ReplyField::Durable(_)
                | ReplyField::Moved(_)
                | ReplyField::Error(_) => return Ok(None),
            }))
        }
    };
}

pub(crate) use list_queries;
