/** Who asks for a lock: program, call site, and trace. */
import { executionAsyncId, executionAsyncResource } from "node:async_hooks";
import { basename } from "node:path";
import { types } from "node:util";
import { threadId } from "node:worker_threads";

export type Callee = (...args: never[]) => unknown;

/**
 * Whether the caller runs directly in a timer, a signal handler or an event handler, and so beside the code that holds a
 * lock. False where the runtime cannot say.
 */
export function isInCallback(): boolean {
  return executionAsyncId() > 1 && !types.isPromise(executionAsyncResource());
}

/** V8's frames below `callee`. Empty where the runtime does not offer them. */
function framesBelow(callee: Callee, limit: number): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  const holder: { stack?: unknown } = {};
  try {
    // An assignment would throw under --frozen-intrinsics.
    Reflect.set(Error, "stackTraceLimit", limit);
    Reflect.set(Error, "prepareStackTrace", (_: unknown, frames: unknown) => frames);
    Error.captureStackTrace(holder, callee);
    return Array.isArray(holder.stack) ? holder.stack : [];
  } finally {
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
    Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  }
}

const program = basename(process.argv[1] && !process.execArgv.some(isInlineScript) ? process.argv[1] : process.execPath);

/** Then `argv[1]` is an argument, which may be secret. */
function isInlineScript(option: string): boolean {
  return /^(-e|-p|-pe|--eval|--print)(=|$)/.test(option);
}

/** The field `app` of a claim, for the caller of `callee`. */
export function holderInfo(callee: Callee): Record<string, unknown> {
  const [frame] = framesBelow(callee, 1);
  const file = frame?.getFileName();
  return {
    service: process.env.OTEL_SERVICE_NAME,
    program,
    pid: process.pid,
    thread: threadId ? `worker-${threadId}` : "main",
    call_site: file && !file.startsWith("data:") ? `${basename(file)}:${frame?.getLineNumber()}` : undefined,
  };
}

interface Span {
  spanContext(): { traceId: string; spanId: string; traceFlags: number; traceState?: { serialize(): string } };
}

// Through these symbols, all copies of @opentelemetry/api 1.x in a process share their state.
const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");

/** The W3C headers of the current OpenTelemetry span. */
export function traceHeaders(): Record<string, string> | undefined {
  const span: Span | undefined = Reflect.get(globalThis, API)?.context?.active().getValue(SPAN);
  if (!span) return undefined;
  const { traceId, spanId, traceFlags, traceState } = span.spanContext();
  const traceparent = `00-${traceId}-${spanId}-${(traceFlags & 0xff).toString(16).padStart(2, "0")}`;
  const tracestate = traceState?.serialize() ?? "";
  return /^[ -~]+$/.test(tracestate) ? { traceparent, tracestate } : { traceparent };
}
