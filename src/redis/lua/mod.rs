//! Lua scripts.

pub mod interpreter;
pub(crate) mod lua_values;
pub mod script_cache;
pub(crate) mod script_call;
