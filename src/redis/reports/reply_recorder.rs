//! Records the reply to a command in metrics, traces and the log.

use crate::connections::caller::Caller;
use crate::protocol::reply::Reply;
use crate::transactions::executor::Executor;

/// Records the reply to a command that Sidelock has.
pub fn record(executor: &Executor, caller: &Caller, command: &'static str, reply: &Reply) {
    if let (Some(span), Reply::Error(text)) = (&caller.span, reply) {
        span.set_error(error_code(text));
    }
    count(executor, command, reply);
    executor.refusals.inspect(command, caller.label(), reply);
}

pub fn count(executor: &Executor, command: &'static str, reply: &Reply) {
    let outcome = match reply {
        Reply::Error(_) => "error",
        Reply::Null | Reply::NullArray => "null",
        _ => "ok",
    };
    let metrics = executor.sidecar.metrics();
    metrics.record_redis_command(command, outcome);
}

/// The first word of an error, for traces. The rest can quote values, and scripts can choose the first word too.
fn error_code(text: &str) -> &'static str {
    let codes = [
        "CROSSSLOT",
        "EXECABORT",
        "NOAUTH",
        "NOPERM",
        "NOPROTO",
        "NOQUORUM",
        "NOSCRIPT",
        "OOM",
        "TRYAGAIN",
        "WRONGPASS",
        "WRONGTYPE",
    ];
    let code = codes.into_iter().find(|code| text.starts_with(code));
    code.unwrap_or("ERR")
}
