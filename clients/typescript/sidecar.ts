/** HTTP to the sidecar, without dependencies. */
import { readFileSync } from "node:fs";
import * as http from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { errorOf, isRetryable, LockError, NoAnswer } from "./errors.js";

/** Until an answer begins; the sidecar holds none back for longer than 3 s. */
export const ANSWER_MAX_MS = 5_000;
/** Between two requests about one claim, at least. */
export const RETRY_MS = 50;
/** `setTimeout` fires at once for a longer time. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

export const claimPath = (id: string) => `/v1/claims/${encodeURIComponent(id)}`;

interface Call {
  body?: unknown;
  headers?: http.OutgoingHttpHeaders;
  timeoutMs?: number;
  /** Closes the connection. */
  signal?: AbortSignal;
}

/** Requests to one sidecar. Its methods reject with LockError. */
export class Sidecar {
  readonly #url: string;
  readonly #tokenFile: string | undefined;
  readonly #place: http.RequestOptions;
  // Busy connections have no limit, because each waiting claim occupies one.
  readonly #pool = new http.Agent({ keepAlive: true, maxFreeSockets: 64 });

  constructor(url: string, tokenFile: string | undefined) {
    this.#url = url;
    this.#tokenFile = tokenFile;
    if (/^http:\/\/./.test(url) && URL.canParse(url)) {
      const { hostname, port } = new URL(url);
      this.#place = { hostname: hostname.replace(/^\[|\]$/g, ""), port: port || 80 };
    } else if (/^unix:./.test(url)) {
      this.#place = { socketPath: url.slice("unix:".length), headers: { host: "localhost" } };
    } else {
      throw new LockError("invalid-request", `the sidecar's address must be http://HOST:PORT or unix:PATH, not '${url}'`);
    }
  }

  /** The request must be safe to repeat: a kept connection may turn out to be dead. */
  async request<T>(method: string, path: string, call: Call = {}): Promise<T> {
    const [, text] = await this.#send(method, path, call, false);
    try {
      return text ? JSON.parse(text) : ({} as T);
    } catch {
      throw new NoAnswer(this.#url, "the answer is not JSON");
    }
  }

  /** Repeats a request for some seconds: the sidecar may be restarting. */
  async insist(method: string, path: string): Promise<void> {
    for (const until = performance.now() + ANSWER_MAX_MS; ; await sleep(RETRY_MS)) {
      try {
        return void (await this.request(method, path));
      } catch (error) {
        if (!isRetryable(error) || performance.now() >= until) throw error;
      }
    }
  }

  /** Resolves when the stream begins. It has a connection of its own. */
  async openStream(path: string, call: Call = {}): Promise<http.IncomingMessage> {
    return (await this.#send("GET", path, call, true))[0];
  }

  #send(method: string, path: string, call: Call, isStream: boolean): Promise<[http.IncomingMessage, string]> {
    const { body, signal, timeoutMs = ANSWER_MAX_MS } = call;
    const headers: http.OutgoingHttpHeaders = { accept: isStream ? "text/event-stream" : "application/json" };
    Object.assign(headers, this.#place.headers, call.headers, this.#authorization());
    const content = body === undefined ? undefined : JSON.stringify(body);
    if (content) headers["content-type"] = "application/json";
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const { hostname, port, socketPath } = this.#place;
      const request = http.request({ hostname, port, socketPath, method, path, headers, agent: isStream ? false : this.#pool });
      let isSettled = false;
      const settle = () => {
        isSettled = true;
        clearTimeout(timer);
        signal?.removeEventListener("abort", abort);
      };
      const fail = (error: unknown) => {
        if (isSettled) return;
        settle();
        request.destroy();
        reject(error);
      };
      const abort = () => fail(signal?.reason);
      // After a blocked event loop, timers run before the answer that has long arrived is read.
      const giveUp = () => setImmediate(fail, new NoAnswer(this.#url, "timed out", true));
      const timer = timeoutMs > TIMER_MAX_MS ? undefined : setTimeout(giveUp, timeoutMs);
      signal?.addEventListener("abort", abort);
      request.on("error", (error) => {
        if (isSettled || !request.reusedSocket) return fail(new NoAnswer(this.#url, error.message));
        settle();
        resolve(Promise.resolve().then(() => this.#send(method, path, call, isStream)));
      });
      request.on("response", (answer) => {
        const status = answer.statusCode ?? 0;
        let text = "";
        const finish = () => {
          settle();
          if (status >= 300) reject(errorOf(status, text));
          else resolve([answer, text]);
        };
        answer.setEncoding("utf8").on("error", (error) => fail(new NoAnswer(this.#url, error.message)));
        if (isStream && status === 200) finish();
        else answer.on("data", (part) => (text += part)).on("end", finish);
      });
      request.end(content);
    });
  }

  #authorization(): http.OutgoingHttpHeaders {
    try {
      return this.#tokenFile ? { authorization: `Bearer ${readFileSync(this.#tokenFile, "utf8").trim()}` } : {};
    } catch (error) {
      throw new LockError("unauthorized", `cannot read the token file: ${error}`);
    }
  }
}

/** The data of each event until the connection ends. */
export async function* eventsOf<T>(answer: http.IncomingMessage): AsyncGenerator<Partial<T>> {
  let rest = "";
  try {
    for await (const part of answer) {
      const lines = (rest + part).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) {
        if (line.startsWith("data:")) yield JSON.parse(line.slice(5)) ?? {};
      }
    }
  } catch {
    // The connection broke.
  }
}
