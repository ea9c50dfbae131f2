//! The reads of the lock table. Each is one type that implements [`Query`], in `kinds/`.
//! Sidecars, fleets, nodes and replays handle all of them as [`AnyQuery`].

mod any_output;
mod any_query;
mod kinds;
mod name_prefix;
mod page;
mod query;
mod query_list;

pub use any_output::AnyOutput;
pub use any_query::{AnyQuery, ListedQuery, decode_query};
pub use kinds::*;
pub use name_prefix::{NamePrefix, SHARED_PREFIXES_MAX};
pub use page::Page;
pub use query::{Access, Profile, Query, QuerySource, Scope};
