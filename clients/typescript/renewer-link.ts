/** The app's side of a renewer, which runs in the worker thread, or else in the app's event loop. */
import { MessageChannel, type MessagePort, receiveMessageOnPort, type Worker } from "node:worker_threads";
import { TableWriter } from "./claim-table.js";
import { monotonic } from "./clock.js";
import { fromPlain, LockLost } from "./errors.js";
import { IdleWatch } from "./idle.js";
import { type Command, Renewer, type Report } from "./renewer.js";
import { Sidecar } from "./sidecar.js";
import { RenewalThread, type ThreadUser } from "./thread.js";
import type { Attachment, Envelope } from "./worker.js";

interface Listener {
  extended(claimId: string, asked: number, safeForMs: number): void;
  ended(claimId: string, lost: LockLost): void;
  retired(clientId: string): void;
}

interface Opening {
  command: Command;
  resolve(clientId: string | undefined): void;
  reject(error: Error): void;
}

/** The renewer starts with the first stream, and ends when `idle` says so. */
export class RenewerLink implements ThreadUser {
  readonly idle = new IdleWatch(() => this.#stop());
  /** The claims that the renewer keeps. */
  table = this.#newTable();
  readonly #sidecar: Sidecar;
  readonly #listener: Listener;
  readonly #openings = new Map<number, Opening>();
  #calls = 0;
  #clientId: string | undefined;
  #thread: RenewalThread | undefined;
  /** One of these two, after the start. */
  #port: MessagePort | undefined;
  #inLoop: Renewer | undefined;

  constructor(sidecar: Sidecar, listener: Listener) {
    this.#sidecar = sidecar;
    this.#listener = listener;
  }

  /** The id of the process's stream, if that is open. */
  get clientId(): string | undefined {
    return this.#clientId;
  }

  /**
   * Resolves with the id of the stream, or with undefined if the sidecar has no such streams. The renewer runs by then, so the
   * app may block its event loop from the first grant on.
   */
  openForClient(): Promise<string | undefined> {
    return this.#open(undefined);
  }

  async openForClaim(claimId: string): Promise<void> {
    await this.#open(claimId);
  }

  /** A sidecar does not know this stream. */
  retire(clientId: string): void {
    if (this.#clientId === clientId) this.#clientId = undefined;
    this.#sidecar.closeIdle(); // they may lead to another sidecar than new connections do
    this.send({ kind: "retire", clientId });
  }

  send(command: Command): void {
    this.#inLoop?.handle(command);
    this.#port?.postMessage({ command, sentAt: monotonic() } satisfies Envelope);
  }

  /** Takes the reports that have arrived, without a turn of the event loop. */
  catchUp(): void {
    for (let next; this.#port && (next = receiveMessageOnPort(this.#port)); ) this.#receive(next.message);
  }

  renewIn(worker: Worker | undefined): void {
    if (worker) this.#renewInThread(worker);
    else if (!this.#inLoop) this.#renewInLoop();
  }

  onNewCopy(): void {
    void this.idle.closeIfUnused();
  }

  #newTable(): TableWriter {
    return new TableWriter((words) => this.send({ kind: "scan", words }));
  }

  /** No claim is left. A stream that is still opening has no caller any more. */
  async #stop(): Promise<void> {
    const thread = this.#thread;
    this.#port?.removeAllListeners("message").close();
    this.#inLoop?.stop();
    this.#thread = this.#port = this.#inLoop = this.#clientId = undefined;
    this.#openings.clear();
    this.table = this.#newTable();
    this.#sidecar.closeIdle();
    await thread?.leave(this);
  }

  #open(claimId: string | undefined): Promise<string | undefined> {
    this.#thread ??= RenewalThread.join(this);
    return new Promise((resolve, reject) => {
      const command: Command = { kind: "open", call: (this.#calls += 1), claimId };
      this.#openings.set(command.call, { command, resolve, reject });
      this.#port?.ref();
      this.send(command);
    });
  }

  #renewInThread(worker: Worker): void {
    const { port1, port2 } = new MessageChannel();
    const { url, credentials } = this.#sidecar;
    worker.postMessage({ url, credentials, port: port2 } satisfies Attachment, [port2]);
    this.#port = port1.on("message", (report) => this.#receive(report));
    for (const { command } of this.#openings.values()) this.send(command);
  }

  /** The app can block these renewals, so the sidecar must not require them. Also takes over from a thread that has ended. */
  #renewInLoop(): void {
    this.catchUp();
    this.#port?.close();
    this.#port = this.#clientId = undefined;
    const ownSidecar = new Sidecar(this.#sidecar.url, this.#sidecar.credentials); // `stayWith` must not affect the app's requests
    const renewer: Renewer = new Renewer(ownSidecar, false, (report) => this.#inLoop === renewer && this.#receive(report));
    this.#inLoop = renewer;
    this.send({ kind: "scan", words: this.table.words });
    this.send({ kind: "rebind" });
    for (const { command } of this.#openings.values()) this.send(command);
  }

  #receive(report: Report): void {
    switch (report.kind) {
      case "stream":
        this.#clientId = report.clientId;
        break;
      case "retired":
        this.#sidecar.closeIdle();
        this.#listener.retired(report.clientId);
        break;
      case "extended":
        for (const [claimId, safeForMs] of Object.entries(report.safeForMs)) this.#listener.extended(claimId, report.asked, safeForMs);
        break;
      case "ended":
        this.#listener.ended(report.claimId, new LockLost(report.reason, report.problem));
        break;
      case "opened": {
        const opening = this.#openings.get(report.call);
        this.#openings.delete(report.call);
        if (!this.#openings.size) this.#port?.unref(); // the timers of held locks keep the process alive
        if (report.error) opening?.reject(fromPlain(report.error));
        else opening?.resolve(report.clientId);
      }
    }
  }
}
