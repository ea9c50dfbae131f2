//! `SCAN` and `KEYS`, from the paged list of held locks.

use std::sync::Arc;

use bytes::Bytes;

use super::glob;
use crate::keys::value::Value;
use crate::protocol::arguments::{parse_database, parse_integer, syntax_error};
use crate::protocol::reply::Reply;
use crate::recent::Recent;
use crate::transactions::executor::error_reply;
use sidelock_config::limits::{REDIS_CURSORS_MAX, REDIS_LISTED_KEYS_MAX, REDIS_PATTERN_BYTES_MAX};
use sidelock_platform::memory_budget::{MemoryUse, Priority};
use sidelock_queries::locks::ListLocks;
use sidelock_sidecar::service::{
    Consistency, LockStateFilter, LockView, Page, Sidecar, TypedRead, Unavailable,
};
use sidelock_table::views::locks::PAGE_MAX;

/// Without `COUNT`. More than Redis's 10, because each page is a read of the cluster.
const PAGE_DEFAULT: usize = 100;
/// With the longest name.
const LISTED_KEY_BYTES: usize = 600;

pub struct Listing {
    sidecar: Arc<dyn Sidecar>,
    /// Cursors of Redis are numbers. A client may continue on another connection.
    cursors: Recent<i64, String, REDIS_CURSORS_MAX>,
}

struct Selection<'a> {
    /// The prefix of the database.
    database: &'a str,
    pattern: &'a [u8],
    type_name: Option<&'a [u8]>,
    count: usize,
}

impl Listing {
    pub fn new(sidecar: Arc<dyn Sidecar>) -> Self {
        Self {
            sidecar,
            cursors: Recent::default(),
        }
    }

    pub async fn scan(&self, database: &str, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let selection = Selection::parse(database, &arguments[1..])?;
        let unknown = || {
            Reply::error(format_args!(
                "invalid cursor: a sidecar knows its last {REDIS_CURSORS_MAX} cursors; start again at 0"
            ))
        };
        let cursor = match parse_integer(&arguments[0]).map_err(|_| unknown())? {
            0 => None,
            number => Some(self.cursors.get(&number).ok_or_else(unknown)?),
        };
        let page = self.read_page(&selection, cursor).await?;
        let next = page.next_cursor.map_or(0, |cursor| {
            // Random, so that another sidecar refuses it; small enough for the numbers of JavaScript.
            let number = rand::random_range(1..1_i64 << 53);
            self.cursors.insert(number, cursor);
            number
        });
        Ok(Reply::Array(vec![
            Reply::text(next.to_string()),
            Reply::Array(page.items),
        ]))
    }

    pub async fn keys(&self, database: &str, pattern: &[u8]) -> Result<Reply, Reply> {
        let selection = Selection {
            database,
            pattern,
            type_name: None,
            count: PAGE_MAX,
        };
        let (mut keys, mut cursor) = (Vec::new(), None);
        let mut memory = self.sidecar.memory_budget().charge(MemoryUse::Redis, 0);
        for _ in 0..REDIS_LISTED_KEYS_MAX / PAGE_MAX {
            let page = self.read_page(&selection, cursor).await?;
            keys.extend(page.items);
            let reserved = memory.try_resize(keys.len() * LISTED_KEY_BYTES, Priority::Normal);
            reserved.map_err(|full| error_reply(Unavailable::MemoryFull(full).into()))?;
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(Reply::Array(keys));
            }
        }
        Err(Reply::error(format_args!(
            "KEYS examines at most {REDIS_LISTED_KEYS_MAX} locks: use SCAN"
        )))
    }

    async fn read_page(
        &self,
        selection: &Selection<'_>,
        cursor: Option<String>,
    ) -> Result<Page<Reply>, Reply> {
        if selection.pattern.len() > REDIS_PATTERN_BYTES_MAX {
            return Err(Reply::error(format_args!(
                "a pattern has at most {REDIS_PATTERN_BYTES_MAX} bytes"
            )));
        }
        let literal =
            std::str::from_utf8(glob::literal_prefix(selection.pattern)).unwrap_or_default();
        let query = ListLocks {
            prefix: format!("{}{literal}", selection.database),
            state: Some(LockStateFilter::Held),
            limit: selection.count,
            cursor,
            last: None,
        };
        let page = self
            .sidecar
            .read(query, Consistency::Linearizable)
            .await
            .map_err(|error| error_reply(error.into()))?
            .value;
        let mut items = Vec::new();
        for lock in &page.items {
            items.extend(selection.key_of(lock));
            // A long pattern must not keep other clients waiting.
            tokio::task::coop::consume_budget().await;
        }
        Ok(Page {
            items,
            next_cursor: page.next_cursor,
        })
    }
}

impl<'a> Selection<'a> {
    fn parse(database: &'a str, options: &'a [Bytes]) -> Result<Self, Reply> {
        let mut selection = Self {
            database,
            pattern: b"*",
            type_name: None,
            count: PAGE_DEFAULT,
        };
        for option in options.chunks(2) {
            let [name, value] = option else {
                return Err(syntax_error());
            };
            match name.to_ascii_uppercase().as_slice() {
                b"MATCH" => selection.pattern = value,
                b"TYPE" => selection.type_name = Some(value),
                b"COUNT" => match usize::try_from(parse_integer(value)?) {
                    Ok(count @ 1..) => selection.count = count.min(PAGE_MAX),
                    _ => return Err(syntax_error()),
                },
                _ => return Err(syntax_error()),
            }
        }
        Ok(selection)
    }

    fn key_of(&self, lock: &LockView) -> Option<Reply> {
        let key = lock.name.as_str().strip_prefix(self.database)?;
        let value = lock.holders.first()?.value.as_deref().unwrap_or_default();
        let has_type =
            |name: &[u8]| name.eq_ignore_ascii_case(Value::decode(value).type_name().as_bytes());
        let is_elsewhere = self.database.is_empty() && has_database_prefix(key);
        let is_selected = !is_elsewhere
            && self.type_name.is_none_or(has_type)
            && glob::matches(self.pattern, key.as_bytes());
        is_selected.then(|| Reply::text(key))
    }
}

fn has_database_prefix(name: &str) -> bool {
    let number = name
        .strip_prefix("db")
        .and_then(|rest| rest.split_once('/'));
    number
        .is_some_and(|(number, _)| parse_database(number.as_bytes()).is_ok_and(|it| !it.is_empty()))
}
