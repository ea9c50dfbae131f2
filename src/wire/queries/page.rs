//! Pages of sorted lists, and how those of two clusters become one.

/// A page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// The items, in the order of the list.
    pub items: Vec<T>,
    /// Cursor of the next page. Apps must not interpret it.
    pub next_cursor: Option<String>,
}

impl<T> Page<T> {
    /// Merges two pages that are sorted by `key`, whose text is the cursor.
    pub fn merge<K: Ord + ToString>(self, other: Self, limit: usize, key: fn(&T) -> K) -> Self {
        let parts = [self, other].map(|page| (page.items, page.next_cursor.is_some()));
        let (items, has_more) = merge_sorted(parts, limit, key);
        let last = items.last().filter(|_| has_more);
        Self {
            next_cursor: last.map(|item| key(item).to_string()),
            items,
        }
    }
}

/// Each page comes with whether more follow. A page that is not the last one ends the list at its last item: its cluster may
/// have more items before those of the other.
pub(super) fn merge_sorted<T, K: Ord>(
    pages: [(Vec<T>, bool); 2],
    limit: usize,
    key: fn(&T) -> K,
) -> (Vec<T>, bool) {
    let ends = pages.iter().filter(|(_, has_more)| *has_more);
    let end = ends.filter_map(|(items, _)| items.last().map(key)).min();
    let [(mut items, _), (more, _)] = pages;
    items.extend(more);
    items.sort_by_key(key);
    if let Some(end) = &end {
        items.retain(|item| key(item) <= *end);
    }
    let has_more = end.is_some() || items.len() > limit;
    items.truncate(limit);
    (items, has_more)
}
