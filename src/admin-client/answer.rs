//! Reads the body of a response into the type from which the server has written it. Callers keep the JSON for `--json`, so
//! that the fields of later releases are not lost.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::{Error, Value};

use crate::error::ClientError;

/// Any list, with its items as they came.
#[derive(Default, Serialize, Deserialize)]
pub struct Page {
    pub items: Vec<Value>,
    #[serde(skip_serializing)]
    pub next_cursor: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_clusters: Vec<String>,
}

/// Ignores unknown fields, also in types that deny them because requests contain them too.
pub fn parse<'a, T: Deserialize<'a>>(answer: &'a Value) -> Result<T, ClientError> {
    T::deserialize(KnownFields(answer))
        .map_err(|error| ClientError::WrongServer(format!("unexpected response: {error}")))
}

pub fn parse_all<'a, T: Deserialize<'a>>(items: &'a [Value]) -> Result<Vec<T>, ClientError> {
    items.iter().map(parse).collect()
}

/// Shows each struct only the fields that it has.
struct KnownFields<'a>(&'a Value);

impl<'a> KnownFields<'a> {
    fn visit<V: Visitor<'a>>(self, known: Option<&[&str]>, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(Self))),
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, it)| (name.as_str(), Self(it)));
                let fields = fields.filter(|(name, _)| known.is_none_or(|it| it.contains(name)));
                visitor.visit_map(MapDeserializer::new(fields))
            }
            other => other.deserialize_any(visitor),
        }
    }
}

type Names = &'static [&'static str];

impl<'a> Deserializer<'a> for KnownFields<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit(None, visitor)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _name: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.visit(Some(fields), visitor)
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

impl<'a> IntoDeserializer<'a, Error> for KnownFields<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
