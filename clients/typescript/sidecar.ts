/** HTTP to the sidecar, without dependencies. */
import { readFileSync } from "node:fs";
import * as http from "node:http";
import type { Reply } from "./answer.js";
import { monotonic, sleep, TIMER_MAX_MS } from "./clock.js";
import { errorOf, failedConnection, isRetryable, LockError, NoAnswer } from "./errors.js";
import { fileLimit, isOutOfFiles } from "./file-limit.js";
import { Gate } from "./gate.js";
import { rareWarning } from "./outage.js";
import { Broken, openSocket, Pool } from "./pool.js";
import { endedTestServers } from "./test-servers.js";
import { TlsConnector } from "./tls.js";
import { watch } from "./watch.js";

/** Until an answer begins; the sidecar holds none back for over 3 s unless the nodes' disks are slow. */
export const ANSWER_MAX_MS = 5_000;
/** Between two requests about one claim, at least. */
export const RETRY_MS = 50;

/** The most connections for each kind of request that comes in bursts. With a limit each, a holder never waits behind new claims. */
const CONNECTIONS_MAX = { claim: 256, deadline: 256, release: 1024, withdrawal: 16 };
type Burst = keyof typeof CONNECTIONS_MAX;

const NO_STREAM = "it accepts connections, but its event stream does not begin";
const NO_PROXY = "the sidecar hangs, or a proxy buffers the stream. Connect to the sidecar without a proxy";

/** For a timer that fires at `time` of `performance.now()`. */
export const delayUntil = (time: number): number => Math.min(Math.max(Math.ceil(time - monotonic()), 1), TIMER_MAX_MS);

export const claimPath = (id: string) => `/v1/claims/${encodeURIComponent(id)}`;

type Headers = Record<string, string>;

interface Call {
  body?: unknown;
  headers?: Headers;
  timeoutMs?: number;
  /** Closes the connection. */
  signal?: AbortSignal;
}

/** How to authenticate to a sidecar, and how to verify it. `tokenFile` takes precedence over `apiToken`. */
export interface Credentials {
  tokenFile?: string;
  apiToken?: string;
  caFile?: string;
}

/** Requests to one sidecar. Its methods reject with LockError. */
export class Sidecar {
  readonly url: string;
  readonly credentials: Credentials;
  /** Whether the address has a path, which no request uses. */
  readonly ignoresPath: boolean = false;
  readonly #host: string;
  readonly #place: { host: string; port: number } | { path: string };
  readonly #pool: Pool;
  readonly #tls: TlsConnector | undefined;
  readonly #gates: Partial<Record<Burst, Gate>> = {};
  readonly #warnOfBreak = rareWarning();
  /** From the token file. */
  #lastToken: string | undefined;

  constructor(url: string, credentials: Credentials) {
    this.url = url;
    this.credentials = credentials;
    if (/^https?:\/\/./.test(url) && URL.canParse(url)) {
      const { protocol, host, hostname, port, pathname } = new URL(url);
      this.ignoresPath = pathname !== "/";
      if (this.ignoresPath && protocol === "https:") {
        throw new LockError("invalid-request", `the sidecar's address must be https://HOST[:PORT], without a path, not '${url}'`);
      }
      const name = hostname.replace(/^\[|\]$/g, "");
      if (protocol === "https:") this.#tls = new TlsConnector(url, name, credentials.caFile);
      this.#host = host;
      this.#place = { host: name, port: Number(port || (this.#tls ? 443 : 80)) };
    } else if (/^unix:./.test(url)) {
      this.#host = "localhost";
      this.#place = { path: url.slice("unix:".length) };
    } else {
      throw new LockError("invalid-request", `the sidecar's address must be http://HOST:PORT, https://HOST[:PORT] or unix:PATH, not '${url}'`);
    }
    this.#pool = new Pool(this.#place, this.#tls);
  }

  /** The request must be safe to repeat: a kept connection may turn out to be dead. */
  async request<T>(method: string, path: string, call: Call = {}): Promise<T> {
    return this.bodyOf(await this.exchange(method, path, call));
  }

  /** As `request`, but also resolves with a refusal. */
  async exchange(method: string, path: string, call: Call): Promise<Reply> {
    const request = this.#encode(method, path, call);
    const { timeoutMs = ANSWER_MAX_MS, signal } = call;
    for (;;) {
      signal?.throwIfAborted();
      const connection = this.#pool.take();
      const stopWatching = watch(this.url, { timeoutMs, signal }, (reason) => connection.close(reason));
      try {
        return await connection.send(request);
      } catch (error) {
        if (!(error instanceof Broken)) throw error;
        if (!error.wasStale) throw failedConnection(this.url, error.cause);
      } finally {
        stopWatching();
        this.#pool.giveBack(connection);
      }
    }
  }

  /** Throws if the reply is a refusal. */
  bodyOf<T>({ status, text }: Reply): T {
    if (status >= 300) throw errorOf(status, text);
    try {
      return text ? JSON.parse(text) : ({} as T);
    } catch {
      throw new NoAnswer(this.url, "the answer is not JSON");
    }
  }

  /** No kind gets more than a quarter of the limit on open files. */
  gate(kind: Burst): Gate {
    return (this.#gates[kind] ??= new Gate(this.url, () => Math.min(fileLimit() / 4, CONNECTIONS_MAX[kind])));
  }

  async delete(kind: Burst, path: string, headers?: Headers): Promise<void> {
    await this.gate(kind).pass({ timeoutMs: ANSWER_MAX_MS }, (timeoutMs) => this.request("DELETE", path, { headers, timeoutMs }));
  }

  /** Repeats the request for some seconds: the sidecar may be restarting. */
  async release(path: string, headers?: Headers): Promise<void> {
    for (const until = monotonic() + ANSWER_MAX_MS; ; await sleep(RETRY_MS)) {
      try {
        return await this.delete("release", path, headers);
      } catch (error) {
        if (!isRetryable(error) || monotonic() >= until) throw error;
      }
    }
  }

  /** Resolves when the stream begins. It has a connection of its own. */
  openStream(path: string, call: Pick<Call, "headers" | "signal">): Promise<http.IncomingMessage> {
    return new Promise((resolve, reject) => {
      call.signal?.throwIfAborted();
      const headers = { host: this.#host, accept: "text/event-stream", ...call.headers, ...this.#commonHeaders() };
      const socket = openSocket(this.#place, this.#tls);
      const place = "port" in this.#place ? this.#place : { socketPath: this.#place.path };
      const request = http.get({ ...place, path, headers, createConnection: () => socket });
      let hasBegun = false;
      const fail = (error: unknown) => {
        if (hasBegun) return; // the stream's reader handles its end
        stopWatching();
        request.destroy();
        reject(error);
      };
      const stopWatching = watch(this.url, { timeoutMs: ANSWER_MAX_MS, signal: call.signal }, (reason) => {
        const isStalled = reason instanceof NoAnswer && request.socket?.connecting === false;
        fail(isStalled ? new NoAnswer(this.url, NO_STREAM, true, NO_PROXY) : reason);
      });
      const broke = (error: Error) => fail(this.#tls?.refusal(error, socket) ?? failedConnection(this.url, error));
      request.on("error", broke).on("response", (answer) => {
        answer.setEncoding("utf8").on("error", broke);
        if (answer.statusCode === 200) {
          hasBegun = true;
          stopWatching();
          return resolve(answer);
        }
        let text = "";
        answer.on("data", (part) => (text += part)).on("end", () => fail(errorOf(answer.statusCode ?? 0, text)));
      });
    });
  }

  /**
   * Sends further requests to the address of this stream, and opens their connection now. Later, the process may have no file
   * left, and a name lookup would wait in the thread pool, which the app can fill.
   */
  stayWith(stream: http.IncomingMessage): void {
    const host = stream.socket?.remoteAddress;
    if (host && "port" in this.#place) this.#pool.address = { ...this.#place, host };
    try {
      this.#pool.reserve();
    } catch {
      // The CA file is unreadable now. The next request tries again.
    }
  }

  closeIdle(): void {
    this.#pool.closeIdle();
  }

  /** For a stream that the package has not closed itself. Call this in the app's thread: nobody reads the worker's warnings. */
  warnOfBreak(cause: string): void {
    if (!endedTestServers.has(this.url)) this.#warnOfBreak(`an event stream from the sidecar at ${this.url} broke (${cause})`);
  }

  #encode(method: string, path: string, { body, headers }: Call): string {
    const head = `${method} ${path} HTTP/1.1\r\nhost: ${this.#host}\r\naccept: application/json\r\n`;
    const stated = headerLines(headers) + headerLines(this.#commonHeaders());
    if (body === undefined) return `${head}${stated}\r\n`;
    const content = JSON.stringify(body);
    return `${head}${stated}content-type: application/json\r\ncontent-length: ${Buffer.byteLength(content)}\r\n\r\n${content}`;
  }

  #commonHeaders(): Headers {
    // A TLS tunnel adds no header, and the sidecar would take a stream that it cuts for the death of this process.
    const headers: Headers = this.#tls ? { "x-forwarded-proto": "https" } : {};
    const { tokenFile, apiToken } = this.credentials;
    const token = (tokenFile ? this.#readToken(tokenFile) : apiToken)?.trim();
    if (!token) return headers;
    if (/[^ -~\xa0-\xff]/.test(token)) {
      throw new LockError("unauthorized", "the API token contains a control character, or another one that HTTP does not allow");
    }
    return { ...headers, authorization: `Bearer ${token}` };
  }

  /** Returns the last token if the process is out of files, because a renewal needs no other file. */
  #readToken(file: string): string {
    try {
      return (this.#lastToken = readFileSync(file, "utf8"));
    } catch (error) {
      if (!isOutOfFiles(error)) throw new LockError("unauthorized", `cannot read the token file: ${error}`);
      if (this.#lastToken === undefined) throw failedConnection(this.url, error as Error);
      return this.#lastToken;
    }
  }
}

/** Throws if a value has a line break. */
function headerLines(headers: Headers | undefined): string {
  if (!headers) return "";
  let lines = "";
  for (const [name, value] of Object.entries(headers)) {
    http.validateHeaderValue(name, value);
    lines += `${name}: ${value}\r\n`;
  }
  return lines;
}

/** Why a stream has ended. Only the socket has the code of a reset, or of a keep-alive that got no reply. */
export const breakCause = (stream: http.IncomingMessage): string => stream.socket?.errored?.message ?? "the connection was closed";

/** Returns a function that takes the next part of a stream, and returns the data of the events that this part completes. */
export function eventParser<T>(): (part: string) => Partial<T>[] {
  let rest = "";
  return (part) => {
    const lines = (rest + part).split("\n");
    rest = lines.pop() ?? "";
    return lines.filter((line) => line.startsWith("data:")).map((line) => parseEvent<T>(line.slice(5)));
  };
}

/** The data of each event until the connection ends. */
export async function* eventsOf<T>(answer: http.IncomingMessage): AsyncGenerator<Partial<T>> {
  const parse = eventParser<T>();
  try {
    for await (const part of answer) yield* parse(part);
  } catch {
    // The connection broke.
  }
}

/** Empty unless the data is JSON. An exception would drop the events beside this one. */
function parseEvent<T>(data: string): Partial<T> {
  try {
    return JSON.parse(data) ?? {};
  } catch {
    return {};
  }
}
