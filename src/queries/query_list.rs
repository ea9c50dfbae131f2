//! Makes the enum `Kind`, and its conversion to protobuf messages, from the list of queries.

/// The matches are exhaustive, so a field of the messages without a query does not compile.
macro_rules! list_queries {
    (
        plain { $($plain:ty: $request:ident => $reply:ident,)* }
        diagnostic { $($diagnostic:ty: $field:ident,)* }
    ) => {
        use $crate::any_output::AnyOutput;
        use $crate::name_prefix::NamePrefix;
        use sidelock_wire::convert::Field;
        use sidelock_wire::convert::error::{ConvertResult, require};
        use sidelock_wire::v1::diagnostic_query::Query as DiagnosticField;
        use sidelock_wire::v1::diagnostic_result::View as ViewField;
        use sidelock_wire::v1::query::Query as RequestField;
        use sidelock_wire::v1::query_reply::Reply as ReplyField;
        use sidelock_wire::v1::{DiagnosticQuery, DiagnosticResult};

        list_queries!(@kinds $($request($plain))* $($field($diagnostic))*);

        impl Kind {
            pub(crate) fn encode(&self, name_prefix: &NamePrefix) -> RequestField {
                let query = match self {
                    $(Self::$request(it) => return RequestField::$request(it.encode()),)*
                    $(Self::$field(it) => DiagnosticField::$field(it.encode()),)*
                };
                RequestField::Diagnostic(DiagnosticQuery {
                    query: Some(query),
                    name_prefix: name_prefix.own().to_string(),
                    shared_prefixes: name_prefix.shared().to_vec(),
                })
            }

            pub(crate) fn decode(request: RequestField) -> ConvertResult<Option<(Self, NamePrefix)>> {
                let mut prefix = NamePrefix::default();
                let kind = match request {
                    $(RequestField::$request(it) => Self::$request(Field::decode("Query.query", it)?),)*
                    RequestField::Diagnostic(it) => {
                        let shared = NamePrefix::new(&it.name_prefix).sharing(&it.shared_prefixes);
                        prefix = require("DiagnosticQuery.shared_prefixes", shared.ok())?;
                        let field = "DiagnosticQuery.query";
                        match require(field, it.query)? {
                            $(DiagnosticField::$field(it) => Self::$field(Field::decode(field, it)?),)*
                        }
                    }
                    RequestField::BreakLock(_) | RequestField::Durable(_) => return Ok(None),
                };
                Ok(Some((kind, prefix)))
            }

            pub(crate) fn encode_output(&self, output: &AnyOutput) -> ReplyField {
                let view = match self {
                    $(Self::$request(it) => return ReplyField::$reply(output.reply_to(it)),)*
                    $(Self::$field(it) => ViewField::$field(output.reply_to(it)),)*
                };
                ReplyField::Diagnostic(DiagnosticResult { view: Some(view) })
            }
        }

        /// `None` for a refusal, and for the reply to a call.
        #[allow(unreachable_patterns, reason = "queries can share a field of the reply")]
        pub fn decode_output(reply: ReplyField) -> ConvertResult<Option<AnyOutput>> {
            let field = "QueryReply.reply";
            Ok(Some(match reply {
                $(ReplyField::$reply(it) => AnyOutput::new::<$plain>(Field::decode(field, it)?),)*
                ReplyField::Diagnostic(it) => match require("DiagnosticResult.view", it.view)? {
                    $(ViewField::$field(it) => AnyOutput::new::<$diagnostic>(Field::decode(field, it)?),)*
                },
                ReplyField::Broken(_)
                | ReplyField::Durable(_)
                | ReplyField::Moved(_)
                | ReplyField::Error(_) => return Ok(None),
            }))
        }
    };
    (@kinds $($name:ident($type:ty))*) => {
        /// One of the queries. A variant has the name of its field in the request.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Kind {
            $($name($type),)*
        }

        $(impl From<$type> for Kind {
            fn from(query: $type) -> Self {
                Self::$name(query)
            }
        })*

        /// A `match` with the same arm for every kind of query.
        macro_rules! with_query {
            ($kind:expr, $query:ident => $body:expr) => {
                match $kind {
                    $(Kind::$name($query) => $body,)*
                }
            };
        }
        pub(crate) use with_query;
    };
}

pub(crate) use list_queries;
