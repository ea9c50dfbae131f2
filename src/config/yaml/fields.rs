//! Fills the fields of a type from the values of a YAML file. The field decides what a value is: `1.10` can be a text, and
//! `"5000"` a number.

use std::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Unexpected, Visitor};

use super::tree::{Node, Plain, Value};

#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub(super) struct FieldError {
    pub(super) problem: String,
    /// The number of the innermost node that has the problem.
    pub(super) node: Option<usize>,
}

impl de::Error for FieldError {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self {
            problem: problem.to_string(),
            node: None,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Field<'a>(pub(super) &'a Node);

impl Field<'_> {
    fn read<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, FieldError> {
        seed.deserialize(self).map_err(|mut error| {
            error.node.get_or_insert(self.0.number);
            error
        })
    }

    fn wrong_type(self, expected: &dyn de::Expected) -> FieldError {
        let found = match &self.0.value {
            Value::Blank | Value::Null => Unexpected::Other("no value"),
            Value::Text(text) => Unexpected::Str(text),
            Value::List(_) => Unexpected::Other("a list"),
            Value::Map(_) => Unexpected::Other("a mapping"),
        };
        de::Error::invalid_type(found, expected)
    }
}

/// Not `010`, which some programs read as 8.
fn whole_number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|it: &u64| it.to_string() == text)
}

/// `a, b` and `-a` are mistyped lists. An empty text could mean no item, while the empty prefix stands for all locks.
fn is_clearly_one_item(text: &str) -> bool {
    let has_separator = text.contains(|it: char| it == ',' || it.is_whitespace());
    !text.is_empty() && !text.starts_with('-') && !has_separator
}

impl<'de> Deserializer<'de> for Field<'_> {
    type Error = FieldError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match (&self.0.value, self.0.plain) {
            (Value::Blank | Value::Null, _) => visitor.visit_unit(),
            (Value::List(_), _) => self.deserialize_seq(visitor),
            (Value::Map(_), _) => self.deserialize_map(visitor),
            (Value::Text(_), Some(Plain::Bool(value))) => visitor.visit_bool(value),
            (Value::Text(_), Some(Plain::Integer(value))) => match u64::try_from(value) {
                Ok(value) => visitor.visit_u64(value),
                Err(_) => visitor.visit_i128(value),
            },
            (Value::Text(_), Some(Plain::Float(value))) => visitor.visit_f64(value),
            (Value::Text(text), None) => match whole_number(text) {
                Some(number) => visitor.visit_u64(number),
                None => visitor.visit_str(text),
            },
        }
    }

    /// Also takes the words of YAML 1.1, as Helm and Kubernetes do.
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0.text().map(str::to_lowercase).as_deref() {
            Some("true" | "yes" | "on") => visitor.visit_bool(true),
            Some("false" | "no" | "off") => visitor.visit_bool(false),
            _ => Err(self.wrong_type(&visitor)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0.text() {
            Some(text) => visitor.visit_str(text),
            None => Err(self.wrong_type(&visitor)),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0.value {
            Value::Blank | Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match &self.0.value {
            Value::Null => Err(self.wrong_type(&visitor)),
            Value::Text(text) if !is_clearly_one_item(text) => {
                Err(self.wrong_type(&"a list in brackets, such as [a, b]"))
            }
            _ => visitor.visit_seq(Items(self.0.as_list().iter())),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FieldError> {
        match self.0.value {
            Value::Map(_) | Value::Blank => visitor.visit_map(Entries(self.0.entries())),
            _ => Err(self.wrong_type(&visitor)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &str,
        _fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        self.deserialize_map(visitor)
    }

    /// Only variants without data, which are words.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &str,
        _variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, FieldError> {
        match self.0.text() {
            Some(text) => visitor.visit_enum(StrDeserializer::new(text)),
            None => Err(self.wrong_type(&visitor)),
        }
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct
        ignored_any
    }
}

struct Items<'a>(std::slice::Iter<'a, Node>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = FieldError;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, FieldError> {
        self.0.next().map(|item| Field(item).read(seed)).transpose()
    }
}

/// The entries whose values have not been read.
struct Entries<'a>(&'a [(Node, Node)]);

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = FieldError;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, FieldError> {
        let key = self.0.first().map(|(key, _)| Field(key).read(seed));
        key.transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, FieldError> {
        let (_, value) = self.0.split_off_first().expect("serde reads the key first");
        Field(value).read(seed)
    }
}
