//! Macros that make both directions of a conversion from one list of fields or variants.
//!
//! Each direction builds a whole value, so a field that the list lacks, on either side, does not compile. The types of
//! the two fields select the [`Field`](super::Field) that converts and checks them.

/// Implements `From<&Type> for Message`, `TryFrom<Message> for Type` and [`Field`](super::Field).
///
/// ```text
/// convert_struct!(Example <=> v1::Example, before_decode = check_example {
///     lock,                             // has the same name in the message
///     is_closed: closed,                // has another name
///     claim: session + seq,             // is spread over several fields
///     wait_time: waited_us as micros;   // is converted by `micros::encode` and `micros::decode`
///     unset more, unknown;              // only the message has these
///     unsent renewed_at                 // only the type has this
/// });
/// ```
///
/// Fields are decoded in this order. `before_decode` is optional: a `fn(&mut Message) -> Result<(), ConvertError>` that
/// checks what the types do not, or fills in what earlier releases omit. So is `after_encode`: a
/// `fn(Message) -> Message` that fills in what the message repeats.
#[macro_export]
macro_rules! convert_struct {
    (
        $type:ident <=> $schema:ident::$message:ident
        $(, before_decode = $prepare:ident)? $(, after_encode = $complete:ident)? { $($fields:tt)* }
    ) => {
        impl From<&$type> for $schema::$message {
            fn from(value: &$type) -> Self {
                let $crate::convert_fields!(pattern($type) $($fields)*) = value;
                $($complete)?($crate::convert_fields!(encode($schema::$message) $($fields)*))
            }
        }

        impl TryFrom<$schema::$message> for $type {
            type Error = $crate::convert::ConvertError;

            fn try_from(message: $schema::$message) -> Result<Self, Self::Error> {
                $(
                    let mut message = message;
                    $prepare(&mut message)?;
                )?
                Ok($crate::convert_fields!(decode(message: $message => $type) $($fields)*))
            }
        }

        $crate::message_field!($type <=> $schema::$message);
    };
}

/// The same for an enum and a `oneof`. Errors name the message after `in`.
///
/// ```text
/// convert_oneof!(Change <=> v1::key_change::Change, in KeyChange {
///     Take(take) <=> Take,                            // one value, with the name of its field in the schema
///     Renew { id, ttl_ms } <=> Renew(v1::RenewKey),   // a list as in `convert_struct!`
/// } encode {
///     Change::Clear => Wire::Clear(true),
/// } decode {
///     Wire::Clear(_) => Change::Clear,
/// });
/// ```
///
/// `encode` and `decode` are optional. They have match arms that go before those of the list; `Wire` is the `oneof`.
#[macro_export]
macro_rules! convert_oneof {
    (
        $type:ident <=> $oneof:ty, in $parent:ident {$(
            $variant:ident
            $(($value:ident) <=> $value_case:ident)?
            $({ $($fields:tt)* } <=> $case:ident($schema:ident::$message:ident))?,
        )*}
        $(encode { $($encode_arms:tt)* } decode { $($decode_arms:tt)* })?
    ) => {
        impl From<&$type> for $oneof {
            fn from(value: &$type) -> Self {
                type Wire = $oneof;
                match value {
                    $($($encode_arms)*)?
                    $($($type::$variant($value) => Wire::$value_case($crate::convert::Field::encode($value)),)?)*
                    $($($crate::convert_fields!(pattern($type::$variant) $($fields)*) => {
                        Wire::$case($crate::convert_fields!(encode($schema::$message) $($fields)*))
                    })?)*
                }
            }
        }

        impl TryFrom<$oneof> for $type {
            type Error = $crate::convert::ConvertError;

            fn try_from(oneof: $oneof) -> Result<Self, Self::Error> {
                type Wire = $oneof;
                Ok(match oneof {
                    $($($decode_arms)*)?
                    $($(Wire::$value_case($value) => {
                        let field = concat!(stringify!($parent), ".", stringify!($value));
                        $type::$variant($crate::convert::Field::decode(field, $value)?)
                    })?)*
                    $($(Wire::$case(_message) => {
                        $crate::convert_fields!(decode(_message: $message => $type::$variant) $($fields)*)
                    })?)*
                })
            }
        }

        $crate::message_field!($type <=> $oneof);
    };
}

/// Extends a [`convert_oneof!`] to the message that has only this `oneof`. The problem is that of an unknown case.
#[macro_export]
macro_rules! convert_wrapper {
    ($type:ident <=> $schema:ident::$message:ident.$oneof:ident, else $problem:ident) => {
        impl From<&$type> for $schema::$message {
            fn from(value: &$type) -> Self {
                Self {
                    $oneof: Some(value.into()),
                }
            }
        }

        impl TryFrom<$schema::$message> for $type {
            type Error = $crate::convert::ConvertError;

            fn try_from(message: $schema::$message) -> Result<Self, Self::Error> {
                match message.$oneof {
                    Some(oneof) => Self::try_from(oneof),
                    None => Err(Self::Error {
                        field: concat!(stringify!($message), ".", stringify!($oneof)),
                        problem: $crate::convert::FieldProblem::$problem,
                    }),
                }
            }
        }

        $crate::message_field!($type <=> $schema::$message);
    };
}

/// Implements [`Field`](super::Field) for an enum without data whose variants have the same names in the schema. The
/// problem is that of any other number.
#[macro_export]
macro_rules! convert_enum {
    ($type:ident <=> $wire:ty, else $problem:ident { $($variant:ident),+ $(,)? }) => {
        impl From<$type> for $wire {
            fn from(value: $type) -> Self {
                match value {
                    $($type::$variant => Self::$variant,)+
                }
            }
        }

        impl $crate::convert::Field<i32> for $type {
            fn encode(&self) -> i32 {
                <$wire>::from(*self).into()
            }

            fn decode(field: &'static str, raw: i32) -> Result<Self, $crate::convert::ConvertError> {
                let problem = $crate::convert::FieldProblem::$problem;
                match <$wire>::try_from(raw) {
                    $(Ok(<$wire>::$variant) => Ok(Self::$variant),)+
                    _ => Err($crate::convert::ConvertError { field, problem }),
                }
            }
        }
    };
}

/// Lets a type that has `From` and `TryFrom` be a field of other messages. The field is required unless it is an `Option`.
#[macro_export]
macro_rules! message_field {
    ($type:ident <=> $message:ty) => {
        const _: () = {
            use $crate::convert::{ConvertError, Field, FieldProblem};

            impl Field<$message> for $type {
                #[inline]
                fn encode(&self) -> $message {
                    self.into()
                }

                #[inline]
                fn decode(_: &'static str, message: $message) -> Result<Self, ConvertError> {
                    Self::try_from(message)
                }
            }

            impl Field<Option<$message>> for $type {
                #[inline]
                fn encode(&self) -> Option<$message> {
                    Some(self.into())
                }

                #[inline]
                fn decode(
                    field: &'static str,
                    message: Option<$message>,
                ) -> Result<Self, ConvertError> {
                    let problem = FieldProblem::Missing;
                    match message {
                        Some(message) => Self::try_from(message),
                        None => Err(ConvertError { field, problem }),
                    }
                }
            }
        };
    };
}

/// Turns a list of fields into a `pattern` that binds them, a message from these bindings (`encode`), or a value from a
/// message (`decode`).
#[doc(hidden)]
#[macro_export]
macro_rules! convert_fields {
    // Appends the default name and the default converter to those of each field. The rules below use the first ones.
    (
        $rule:ident $arguments:tt
        $($field:ident $(: $name:ident $(+ $more:ident)*)? $(as $converter:ident)?),* $(,)?
        $(; unset $($unset:ident),+)? $(; unsent $($unsent:ident),+)?
    ) => {
        $crate::convert_fields!(@$rule $arguments [$($($unset)+)?] [$($($unsent)+)?] $(
            $field [$(($name $($more)*))? ($field)] [$(($converter))? ($crate::convert::Field)]
        )*)
    };
    (@pattern ($($type:tt)+) $unset:tt [$($unsent:ident)*] $($field:ident $names:tt $converters:tt)*) => {
        $($type)+ { $($field,)* $($unsent: _,)* }
    };
    (
        @encode ($($message:tt)+) [$($unset:ident)*] $unsent:tt
        $($field:ident [($($name:ident)+) $($_name:tt)?] [($($converter:tt)+) $($_converter:tt)?])*
    ) => {{
        #[allow(unused_parens, reason = "most fields have one name")]
        let ($(($($name),+),)*) = ($($($converter)+::encode($field),)*);
        $($message)+ { $($($name,)+)* $($unset: Default::default(),)* }
    }};
    (
        @decode ($value:ident: $message:ident => $($type:tt)+) $unset:tt [$($unsent:ident)*]
        $($field:ident [($name:ident $($more:ident)*) $($_name:tt)?] [($($converter:tt)+) $($_converter:tt)?])*
    ) => {
        $($type)+ {
            $($field: $($converter)+::decode(
                concat!(stringify!($message), ".", stringify!($name)),
                ($value.$name $(, $value.$more)*),
            )?,)*
            $($unsent: Default::default(),)*
        }
    };
}
