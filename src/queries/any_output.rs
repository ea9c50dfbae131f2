//! The output of a query without its type.

use std::any::Any;
use std::fmt::Debug;

use crate::name_prefix::NamePrefix;
use crate::query::Query;
use sidelock_wire::convert::Field;

const OWN_OUTPUT: &str = "the query has made or accepted this output";

#[derive(Debug)]
pub struct AnyOutput(Box<dyn ErasedOutput>);

impl AnyOutput {
    pub fn new<Q: Query>(output: Q::Output) -> Self {
        Self(Box::new(output))
    }

    pub(crate) fn boxed(output: impl ErasedOutput) -> Self {
        Self(Box::new(output))
    }

    pub fn get<Q: Query>(&self) -> Option<&Q::Output> {
        let output: &dyn Any = &*self.0;
        output.downcast_ref()
    }

    pub(crate) fn of<Q: Query>(&self, _query: &Q) -> &Q::Output {
        self.get::<Q>().expect(OWN_OUTPUT)
    }

    pub(crate) fn is_of<Q: Query>(&self, _query: &Q) -> bool {
        self.get::<Q>().is_some()
    }

    pub(crate) fn strip_prefix<Q: Query>(&mut self, _query: &Q, prefix: &NamePrefix) {
        let output: &mut dyn Any = &mut *self.0;
        Q::strip_prefix(output.downcast_mut().expect(OWN_OUTPUT), prefix);
    }

    pub(crate) fn merge<Q: Query>(self, query: &Q, other: Self) -> Self {
        Self::new::<Q>(query.merge(self.take::<Q>(), other.take::<Q>()))
    }

    pub(crate) fn reply_to<Q: Query>(&self, query: &Q) -> Q::Reply {
        let mut reply = self.of(query).encode();
        Q::shorten(&mut reply);
        reply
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

pub(crate) trait ErasedOutput: Any + Debug + Send + Sync {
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
