// Parts of a proxy that tests put in front of a sidecar.
import { once } from "node:events";
import { type IncomingMessage, request as send, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

/** `onAnswer` can delay the response. */
export function forward(target: string, request: IncomingMessage, response: ServerResponse, onAnswer?: (answer: IncomingMessage) => unknown): void {
  const upstream = send(target + request.url, { method: request.method, headers: request.headers, agent: false }, async (answer) => {
    await onAnswer?.(answer);
    delete answer.headers.connection; // only the upstream connection closes
    response.writeHead(answer.statusCode!, answer.headers).flushHeaders();
    pipeline(answer, response, () => upstream.destroy());
  });
  request.pipe(upstream).on("error", () => response.destroy());
}

/** Resolves with the port. That stays taken after the test, so that no later test gets the state of this one's clients. */
export async function listen(t: TestContext, proxy: Server): Promise<number> {
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.unref().closeAllConnections());
  return (proxy.address() as AddressInfo).port;
}

export async function until(condition: () => unknown): Promise<void> {
  for (const end = performance.now() + 60_000; !(await condition()); await sleep(10)) {
    if (performance.now() > end) throw new Error(`this has not happened: ${condition}`);
  }
}

/** Returns a function that counts the package's warnings that contain all its arguments. */
export function captureWarnings(t: TestContext): (...parts: string[]) => number {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  return (...parts) => mock.calls.filter((call) => parts.every((part) => String(call.arguments[0]).includes(part))).length;
}
