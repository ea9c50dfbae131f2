/** Kept connections for requests. They are bare sockets, because `node:http` would double the processor time of a lock. */
import { connect, type NetConnectOpts, type Socket } from "node:net";
import { type Answer, AnswerReader } from "./answer.js";
import { clearTimeout, setTimeout } from "./clock.js";
import type { TlsConnector } from "./tls.js";

const IDLE_MAX = 64;
/** A pool closes its connections if nobody has used it for so long, or at most twice that. */
const UNUSED_MS = 10_000;
/** After this silence, Node has the kernel send ten probes, one each second. So a dead peer shows after 20 s. */
const KEEP_ALIVE_IDLE_MS = 10_000;

/** For requests and for streams. Throws LockError if the CA file is invalid. */
export function openSocket(address: NetConnectOpts, tls: TlsConnector | undefined): Socket {
  return (tls?.connect(address) ?? connect(address)).setNoDelay().setKeepAlive(true, KEEP_ALIVE_IDLE_MS);
}

/** The connection has failed before the end of the answer. */
export class Broken extends Error {
  /** Whether a kept connection gave no sign of life, so that a new one may work. */
  readonly wasStale: boolean;
  override readonly cause: Error;

  constructor(cause: Error, wasStale: boolean) {
    super(cause.message);
    this.cause = cause;
    this.wasStale = wasStale;
  }
}

interface Exchange {
  reader: AnswerReader;
  resolve(answer: Answer): void;
  reject(reason: unknown): void;
}

/** Carries one request at a time. */
export class Connection {
  readonly #socket: Socket;
  #exchange: Exchange | undefined;
  #wasUsed = false;

  constructor(address: NetConnectOpts, tls: TlsConnector | undefined) {
    this.#socket = openSocket(address, tls)
      .unref() // until its first request
      .on("data", (bytes: Buffer) => this.#read(bytes))
      .on("end", () => this.#end())
      .on("error", (error) => {
        const refusal = tls?.refusal(error, this.#socket);
        if (refusal) this.close(refusal);
        else this.#break(error);
      })
      .on("close", () => this.#break());
  }

  get isOpen(): boolean {
    return !this.#socket.destroyed;
  }

  /** Rejects with Broken, with a LockError about TLS, or with the reason of `close`. */
  send(request: string): Promise<Answer> {
    return new Promise((resolve, reject) => {
      this.#exchange = { reader: new AnswerReader(), resolve, reject };
      this.#socket.ref().write(request);
    });
  }

  close(reason?: unknown): void {
    this.#exchange?.reject(reason);
    this.#exchange = undefined;
    this.#socket.destroy();
  }

  #read(bytes: Buffer): void {
    if (!this.#exchange) return this.close(); // these bytes must not count as the next answer
    try {
      const answer = this.#exchange.reader.push(bytes);
      if (answer) this.#finish(answer);
    } catch (error) {
      this.#break(error as Error);
    }
  }

  #end(): void {
    const answer = this.#exchange?.reader.end();
    if (answer) this.#finish(answer);
    else this.#break();
  }

  #finish(answer: Answer): void {
    this.#exchange?.resolve(answer);
    this.#exchange = undefined;
    this.#wasUsed = true;
    if (answer.keepsConnection) this.#socket.unref(); // an idle connection does not keep the process alive
    else this.close();
  }

  #break(cause = new Error("the connection was closed")): void {
    this.close(this.#exchange && new Broken(cause, this.#wasUsed && !this.#exchange.reader.hasBegun));
  }
}

/** The idle connections to one address. */
export class Pool {
  /** Of new connections. */
  address: NetConnectOpts;
  readonly #tls: TlsConnector | undefined;
  readonly #idle: Connection[] = [];
  /** Those that were opened since `closeIdle`. Earlier ones may lead to another sidecar. */
  #current = new WeakSet<Connection>();
  #wasUsed = false;
  #isReserved = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(address: NetConnectOpts, tls?: TlsConnector) {
    this.address = address;
    this.#tls = tls;
  }

  /** The connection that was used last, or a new one. */
  take(): Connection {
    for (let kept; (kept = this.#idle.pop()); ) if (kept.isOpen) return kept;
    const connection = new Connection(this.address, this.#tls);
    this.#current.add(connection);
    return connection;
  }

  giveBack(connection: Connection): void {
    if (connection.isOpen && this.#current.has(connection) && this.#idle.length < IDLE_MAX) this.#idle.push(connection);
    else connection.close();
    this.#wasUsed = true;
    this.#timer ??= setTimeout(() => this.#closeIfUnused(), UNUSED_MS).unref();
  }

  /** Opens a connection ahead of its use, and from now on keeps unused ones. */
  reserve(): void {
    this.#isReserved = true;
    this.giveBack(this.take());
  }

  /** Also closes the connections that are in use, after their responses. */
  closeIdle(): void {
    this.#current = new WeakSet();
    clearTimeout(this.#timer);
    this.#timer = undefined;
    for (const connection of this.#idle.splice(0)) connection.close();
  }

  #closeIfUnused(): void {
    if (this.#isReserved) return;
    if (!this.#wasUsed) return this.closeIdle();
    this.#wasUsed = false;
    this.#timer?.refresh();
  }
}
