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
        // A page can end after its last item, or have none: a node looks at only so many locks.
        let end = self.next_cursor.into_iter().chain(other.next_cursor).min();
        let mut items = self.items;
        items.extend(other.items);
        items.sort_by_key(key);
        items.retain(|item| end.as_ref().is_none_or(|end| key(item).to_string() <= *end));
        let is_cut = items.len() > limit;
        items.truncate(limit);
        let last = items.last().filter(|_| is_cut);
        Self {
            next_cursor: last.map(|item| key(item).to_string()).or(end),
            items,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_page_with_a_cursor_does_not_end_the_list() {
        let page = |items: &[&'static str], next: Option<&str>| Page {
            items: items.to_vec(),
            next_cursor: next.map(str::to_owned),
        };
        let merged = page(&[], Some("m")).merge(page(&["a", "z"], None), 10, |it| *it);
        assert_eq!(merged, page(&["a"], Some("m")));
    }
}
