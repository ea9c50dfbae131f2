//! A field that is empty in most objects, and then takes only one word.

use std::fmt;
use std::ops::Deref;

/// A type with an empty value that all [`Rare`] fields can share.
pub trait HasEmpty: Clone + 'static {
    const EMPTY: &'static Self;
}

/// Reads and compares like a `T`.
#[derive(Clone)]
pub struct Rare<T>(Option<Box<T>>);

impl<T: HasEmpty> Rare<T> {
    /// Allocates the value if necessary. Assign the default to free it again.
    pub(crate) fn make_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(|| Box::new(T::EMPTY.clone()))
    }

    /// `None` if the value is not allocated.
    pub(crate) fn allocated_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T> Default for Rare<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: HasEmpty + PartialEq> From<T> for Rare<T> {
    fn from(value: T) -> Self {
        Self((value != *T::EMPTY).then(|| Box::new(value)))
    }
}

impl<T: HasEmpty> Deref for Rare<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: HasEmpty + PartialEq> PartialEq for Rare<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: HasEmpty + Eq> Eq for Rare<T> {}

impl<T: HasEmpty + fmt::Debug> fmt::Debug for Rare<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
