//! Strict parsing of paths and query strings, the same for sidecars and nodes. Bad percent-encoding, unknown parameters
//! and repeated parameters are errors, so that the name that is authorized is always the name that is used.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use percent_encoding::percent_decode_str;

use sidelock_table::id::{LOCK_NAME_BYTES_MAX, LockName, Revision};
use sidelock_table::views::locks::{
    Consistency, HistoryQuery, HistorySource, ListQuery, LockStateFilter,
};
use sidelock_views::problem::Problem;

/// Index of the name in `/v1/locks/{name}/...` and `/v1/claims/{claim_id}/...`, split at slashes.
const NAME_SEGMENT: usize = 3;

/// The greatest `max_age_ms`: a day.
const MAX_AGE_MS_MAX: u64 = 86_400_000;

/// Why a path or a query string is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The text names the mistake.
    #[error("{0}")]
    Malformed(String),
    /// The names of parameters that the path does not have.
    #[error("unknown parameters: {}", .0.join(", "))]
    UnknownParameters(Vec<String>),
}

impl From<QueryError> for Problem {
    fn from(error: QueryError) -> Self {
        let problem = Self::invalid(error.to_string());
        match error {
            QueryError::Malformed(_) => problem,
            QueryError::UnknownParameters(names) => {
                problem.with_extension("unknown_parameters", names)
            }
        }
    }
}

type QueryResult<T> = Result<T, QueryError>;

/// Decodes percent-encoding.
fn percent_decode(text: &str) -> QueryResult<Cow<'_, str>> {
    let begins_with_byte =
        |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(begins_with_byte) {
        return malformed(
            "invalid percent-encoding: `%` must be followed by two hexadecimal digits",
        );
    }
    match percent_decode_str(text).decode_utf8() {
        Ok(text) => Ok(text),
        Err(_) => malformed("invalid percent-encoding: the decoded bytes must be UTF-8"),
    }
}

/// The name in the path. The router matches encoded paths, so `%2F` is part of the name.
///
/// # Errors
/// If the encoding is malformed.
pub fn path_name(uri: &Uri) -> QueryResult<String> {
    borrowed_path_name(uri).map(Cow::into_owned)
}

/// [`path_name`] for a caller that only parses the name.
pub fn borrowed_path_name(uri: &Uri) -> QueryResult<Cow<'_, str>> {
    percent_decode(uri.path().split('/').nth(NAME_SEGMENT).unwrap_or(""))
}

/// The lock name in the path.
///
/// # Errors
/// If it is not a valid lock name.
pub fn lock_name(uri: &Uri) -> QueryResult<LockName> {
    LockName::parse(&borrowed_path_name(uri)?)
        .or_else(|error| malformed(format!("the lock name {error}")))
}

/// The header `Last-Event-ID`, with which a client continues a stream.
///
/// # Errors
/// If it is not a number.
pub fn last_event_id(headers: &HeaderMap) -> QueryResult<Option<u64>> {
    let Some(value) = headers.get("last-event-id") else {
        return Ok(None);
    };
    let digits = value
        .to_str()
        .ok()
        .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    // Revisions are below 2^63.
    match digits.and_then(|text| text.parse::<i64>().ok()) {
        Some(revision) => Ok(Some(revision.unsigned_abs())),
        None => malformed("the header `Last-Event-ID` must be the `id` of an event from this path"),
    }
}

/// The parameters of a query string.
#[derive(Debug)]
pub struct QueryParams(Vec<(&'static str, String)>);

impl QueryParams {
    /// Parses the query string.
    ///
    /// # Errors
    /// If a parameter is not `known`, is given twice, or has a malformed encoding.
    pub fn parse(uri: &Uri, known: &'static [&'static str]) -> QueryResult<Self> {
        let mut found: Vec<(&'static str, String)> = Vec::new();
        let mut unknown: Vec<String> = Vec::new();
        // A `+` means a space, as in HTML forms.
        let query = uri.query().unwrap_or("").replace('+', " ");
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, text) = pair.split_once('=').unwrap_or((pair, ""));
            let name = percent_decode(name)?;
            match known.iter().find(|known| **known == name) {
                None => unknown.push(name.into_owned()),
                Some(name) if found.iter().any(|(earlier, _)| earlier == name) => {
                    return malformed(format!("the parameter `{name}` is given more than once"));
                }
                Some(name) => found.push((name, percent_decode(text)?.into_owned())),
            }
        }
        match unknown.is_empty() {
            true => Ok(Self(found)),
            false => Err(QueryError::UnknownParameters(unknown)),
        }
    }

    /// The text of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, text)| text.as_str())
    }

    /// A whole number.
    ///
    /// # Errors
    /// If it is not a number between `min` and `max`.
    pub fn number(&self, name: &str, min: u64, max: u64) -> QueryResult<Option<u64>> {
        let Some(text) = self.get(name) else {
            return Ok(None);
        };
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        match text.parse() {
            Ok(number) if digits && (min..=max).contains(&number) => Ok(Some(number)),
            _ => malformed(format!(
                "the parameter `{name}` must be a whole number between {min} and {max}"
            )),
        }
    }

    /// `true` or `false`; false if absent.
    ///
    /// # Errors
    /// If it is another text.
    pub fn flag(&self, name: &str) -> QueryResult<bool> {
        let flag = |text: &str| match text {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        };
        Ok(self
            .parse_with(name, "true or false", flag)?
            .unwrap_or(false))
    }

    /// A parameter with a fixed set of values. `expected` lists them for the error text.
    ///
    /// # Errors
    /// If `parse` does not know the value.
    pub fn parse_with<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> QueryResult<Option<T>> {
        let Some(text) = self.get(name) else {
            return Ok(None);
        };
        match parse(text) {
            Some(value) => Ok(Some(value)),
            None => malformed(format!("the parameter `{name}` must be {expected}")),
        }
    }

    /// `consistency`; `available` if absent.
    ///
    /// # Errors
    /// If it is another text.
    pub fn consistency(&self) -> QueryResult<Consistency> {
        let parse = |text: &str| match text {
            "available" => Some(Consistency::Available),
            "linearizable" => Some(Consistency::Linearizable),
            "cached" => Some(Consistency::Cached),
            _ => None,
        };
        let expected = "available, linearizable or cached";
        let consistency = self.parse_with("consistency", expected, parse)?;
        Ok(consistency.unwrap_or_default())
    }

    /// `max_age_ms`: the greatest age that an answer may have.
    ///
    /// # Errors
    /// If it is not a number of milliseconds.
    pub fn max_age(&self) -> QueryResult<Option<Duration>> {
        let max_age = self.number("max_age_ms", 0, MAX_AGE_MS_MAX)?;
        Ok(max_age.map(Duration::from_millis))
    }

    /// `limit` and `cursor` of a list.
    ///
    /// # Errors
    /// If the limit is out of bounds or `parse_cursor` rejects the cursor.
    pub fn page<T>(
        &self,
        (default, max): (u64, u64),
        parse_cursor: impl Fn(&str) -> Option<T>,
    ) -> QueryResult<(usize, Option<T>)> {
        let limit = self.number("limit", 1, max)?.unwrap_or(default);
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let expected = "the `next_cursor` of an earlier page";
        let cursor = self.parse_with("cursor", expected, parse_cursor)?;
        Ok((limit, cursor))
    }

    /// `limit` and `cursor` of a lock's history.
    ///
    /// # Errors
    /// As [`Self::page`].
    pub fn history_page(&self, bounds: (u64, u64)) -> QueryResult<(usize, Option<Revision>)> {
        let (limit, before) = self.page(bounds, parse_revision)?;
        Ok((limit, before.filter(|before| before.0 > 0)))
    }

    /// `prefix`, `after_revision`, `limit` and `cursor` of the history of all locks, and `since_ms`: how long ago its first
    /// record was made at most.
    ///
    /// # Errors
    /// If one of them is invalid.
    pub fn history_list(
        &self,
        bounds: (u64, u64),
    ) -> QueryResult<(HistoryQuery, Option<Duration>)> {
        let (limit, cursor) = self.page(bounds, parse_revision)?;
        // Revisions are below 2^63, so that clients with signed integers can send them.
        let after = self.number("after_revision", 0, i64::MAX as u64)?;
        let since_ms = self.number("since_ms", 0, i64::MAX as u64)?;
        let source = match self.get("source") {
            None | Some("table") => HistorySource::Table,
            Some("attempts") => HistorySource::Attempts,
            Some(_) => {
                return malformed("the parameter `source` must be table or attempts".to_owned());
            }
        };
        let query = HistoryQuery {
            shared_prefixes: Vec::new(),
            source,
            prefix: self.prefix()?,
            after: cursor.unwrap_or_default().max(Revision(after.unwrap_or(0))),
            limit,
        };
        Ok((query, since_ms.map(Duration::from_millis)))
    }

    fn prefix(&self) -> QueryResult<String> {
        let prefix = self.get("prefix").unwrap_or("").to_owned();
        if prefix.len() > LOCK_NAME_BYTES_MAX {
            return malformed(format!(
                "the parameter `prefix` must have at most {LOCK_NAME_BYTES_MAX} bytes"
            ));
        }
        Ok(prefix)
    }

    /// `prefix`, `state`, `limit` and `cursor` of a list of locks.
    ///
    /// # Errors
    /// If one of them is invalid.
    pub fn lock_list(&self, bounds: (u64, u64)) -> QueryResult<ListQuery> {
        let parse = |text: &str| match text {
            "held" => Some(LockStateFilter::Held),
            "contended" => Some(LockStateFilter::Contended),
            "closed" => Some(LockStateFilter::Closed),
            _ => None,
        };
        // Free locks cannot be listed: every name is one.
        let state = self.parse_with("state", "held, contended or closed", parse)?;
        let (limit, after) = self.page(bounds, |cursor| LockName::parse(cursor).ok())?;
        Ok(ListQuery {
            prefix: self.prefix()?,
            state,
            limit,
            after,
        })
    }

    /// `limit` of a list without pages.
    ///
    /// # Errors
    /// If it is not between 1 and `max`.
    pub fn limit(&self, default: u32, max: u32) -> QueryResult<u32> {
        let limit = self.number("limit", 1, max.into())?;
        Ok(limit.map_or(default, |limit| u32::try_from(limit).unwrap_or(max)))
    }
}

/// A cursor of a history.
fn parse_revision(text: &str) -> Option<Revision> {
    // The longest cursor has 20 digits. More digits would be leading zeros, which no response contains.
    let digits = text.len() <= 20 && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits).map(Revision)
}

fn malformed<T>(text: impl Into<String>) -> QueryResult<T> {
    Err(QueryError::Malformed(text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: (u64, u64) = (100, 1000);

    fn prefix(query: &str) -> QueryResult<String> {
        let uri: Uri = format!("/v1/locks?{query}").parse().expect("a URI");
        let known = &["prefix", "state", "limit", "cursor"];
        Ok(QueryParams::parse(&uri, known)?.lock_list(BOUNDS)?.prefix)
    }

    #[test]
    fn prefixes_are_decoded_strictly() {
        for (query, expected) in [
            ("prefix=a+b/", "a b/"),
            ("prefix=a%20b%2F", "a b/"),
            ("prefix=c%2B", "c+"),
            ("prefix=%C3%A4", "ä"),
            ("pre%66ix=x", "x"),
            ("state=held&prefix=a%3Db", "a=b"),
            ("prefix=a=b", "a=b"),
            ("&&prefix=a&", "a"),
            ("prefix", ""),
            ("", ""),
        ] {
            assert_eq!(prefix(query).as_deref(), Ok(expected), "{query}");
        }
        let long = format!("prefix={}", "a".repeat(513));
        for invalid in [
            "prefix=shop/&prefix=bank/",
            "prefix=shop/&pre%66ix=bank/",
            "prefix=%zz",
            "prefix=%ff",
            "Prefix=a",
            &long,
        ] {
            assert!(prefix(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn lock_names_are_decoded_once() {
        for (path, name) in [
            ("/v1/locks/a%2Fb", Some("a/b")),
            ("/v1/locks/a%2Fb/why?consistency=cached", Some("a/b")),
            ("/v1/locks/a+b", Some("a+b")),
            ("/v1/locks/a%2520", Some("a%20")),
            ("/v1/locks/%zz", None),
            ("/v1/locks//history", None),
            ("/v1/locks", None),
        ] {
            let uri: Uri = path.parse().expect("a URI");
            let parsed = lock_name(&uri).ok();
            assert_eq!(parsed.as_ref().map(LockName::as_str), name, "{path}");
        }
    }
}
