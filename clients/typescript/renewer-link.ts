/** The app's side of a renewer, which runs in the worker thread, or else in the app's event loop. */
import { MessageChannel, type MessagePort, receiveMessageOnPort, type Worker } from "node:worker_threads";
import { Cancellations } from "./cancellations.js";
import { TableWriter } from "./claim-table.js";
import { monotonic, setTimeout } from "./clock.js";
import { fromPlain, LockLost, NoAnswer } from "./errors.js";
import { IdleWatch } from "./idle.js";
import { ClientStream } from "./outcomes.js";
import { type Command, Renewer, type Report } from "./renewer.js";
import { RETRY_MS, Sidecar } from "./sidecar.js";
import { RenewalThread, type ThreadUser } from "./thread.js";
import type { Attachment, Envelope } from "./worker.js";

interface Listener {
  extended(claimId: string, asked: number, safeForMs: number): void;
  ended(claimId: string, lost: LockLost): void;
  retired(stream: ClientStream): void;
}

/** All calls that need a stream share one request for it. */
interface Opening {
  done: Promise<void>;
  settle(error: Error | undefined): void;
}

/** The renewer starts with the first stream, and ends when `idle` says so. */
export class RenewerLink implements ThreadUser {
  readonly idle = new IdleWatch(() => this.#stop());
  readonly cancellations = new Cancellations();
  /** The ids of cancelled waits that the renewer has yet to get. */
  readonly #unsent: string[] = [];
  /** The claims that the renewer keeps. */
  table = this.#newTable();
  readonly #sidecar: Sidecar;
  readonly #listener: Listener;
  /** By client id, with the retired ones. */
  readonly #streams = new Map<string, ClientStream>();
  #stream: ClientStream | undefined;
  #opening: Opening | undefined;
  #thread: RenewalThread | undefined;
  /** One of these two, after the start. */
  #port: MessagePort | undefined;
  #inLoop: Renewer | undefined;

  constructor(sidecar: Sidecar, listener: Listener) {
    this.#sidecar = sidecar;
    this.#listener = listener;
  }

  /** The stream for new claims, if that is open. */
  get stream(): ClientStream | undefined {
    return this.#stream;
  }

  /** Resolves with `stream`. The renewer runs by then, so the app may block its event loop from the first grant on. */
  async open(): Promise<ClientStream> {
    this.#thread ??= RenewalThread.join(this);
    await (this.#opening ?? this.#beginOpening()).done;
    if (!this.#stream) throw new NoAnswer(this.#sidecar.url, "the event stream has ended");
    return this.#stream;
  }

  /** A sidecar does not know this stream. */
  retire(clientId: string): void {
    if (this.#stream?.clientId === clientId) this.#stream = undefined;
    this.#sidecar.closeIdle(); // they may lead to another sidecar than new connections do
    this.send({ kind: "retire", clientId });
  }

  close(clientId: string): void {
    this.#endStream(clientId);
    this.send({ kind: "close", clientId });
  }

  /** Without a 202, the closed connection has most likely cancelled the wait, so the command can share a wake-up of the worker. */
  cancelWait(claimId: string, locks: string[], isAccepted: boolean): void {
    if (this.#streams.size) this.cancellations.add(claimId, locks);
    this.#unsent.push(claimId);
    if (isAccepted) this.#sendCancellations();
    else if (this.#unsent.length === 1) setTimeout(() => this.#sendCancellations(), RETRY_MS).unref();
  }

  /** For a release or a try, which must not overtake the cancelled waits for its locks. Undefined if it need not wait. */
  whenCancelled(locks: string[]): Promise<unknown> | undefined {
    if (this.cancellations.pause(locks)) {
      this.#sendCancellations();
      this.send({ kind: "hurry" });
    }
    return this.cancellations.whenResumed(locks);
  }

  /** For a release by id, which does not name its locks. */
  whenAllCancelled(): Promise<unknown> | undefined {
    const pause = this.whenCancelled(this.cancellations.locks());
    if (pause) this.cancellations.pauseTries(pause);
    return pause;
  }

  #sendCancellations(): void {
    for (const claimId of this.#unsent.splice(0)) this.send({ kind: "abandon", claimId });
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
    this.#thread = this.#port = this.#inLoop = this.#opening = undefined;
    this.#endStreams();
    this.table = this.#newTable();
    this.#sidecar.closeIdle();
    await thread?.leave(this);
  }

  #beginOpening(): Opening {
    let settle: Opening["settle"] = () => {};
    const done = new Promise<void>((resolve, reject) => (settle = (error) => (error ? reject(error) : resolve())));
    this.#opening = { done, settle };
    this.#port?.ref();
    this.send({ kind: "open" });
    return this.#opening;
  }

  /** The calls that wait on this stream repeat their requests. */
  #endStream(clientId: string): void {
    if (this.#stream?.clientId === clientId) this.#stream = undefined;
    this.#streams.get(clientId)?.end();
    this.#streams.delete(clientId);
  }

  #endStreams(): void {
    for (const clientId of this.#streams.keys()) this.#endStream(clientId);
    this.cancellations.settleAll();
  }

  #renewInThread(worker: Worker): void {
    const { port1, port2 } = new MessageChannel();
    const { url, credentials } = this.#sidecar;
    worker.postMessage({ url, credentials, port: port2 } satisfies Attachment, [port2]);
    this.#port = port1.on("message", (report) => this.#receive(report));
    if (this.#opening) this.send({ kind: "open" });
  }

  /** The app can block these renewals, so the sidecar must not require them. Also takes over from a thread that has ended. */
  #renewInLoop(): void {
    this.catchUp();
    this.#port?.close();
    this.#port = undefined;
    this.#endStreams();
    const ownSidecar = new Sidecar(this.#sidecar.url, this.#sidecar.credentials); // `stayWith` must not affect the app's requests
    const renewer: Renewer = new Renewer(ownSidecar, false, (report) => this.#inLoop === renewer && this.#receive(report));
    this.#inLoop = renewer;
    this.send({ kind: "scan", words: this.table.words });
    this.send({ kind: "rebind" });
    if (this.#opening) this.send({ kind: "open" });
  }

  #receive(report: Report): void {
    switch (report.kind) {
      case "outcome":
        this.#streams.get(report.clientId)?.deliver(report.requestId, report);
        break;
      case "stream":
        this.#stream = new ClientStream(this.#sidecar.url, report.clientId, report.sendsOutcomes);
        this.#streams.set(report.clientId, this.#stream);
        break;
      case "retired": {
        const stream = this.#streams.get(report.clientId);
        if (stream === this.#stream) this.#stream = undefined;
        this.#sidecar.closeIdle();
        if (stream) this.#listener.retired(stream);
        break;
      }
      case "broke":
        this.#endStream(report.clientId);
        this.#sidecar.closeIdle(); // they may be dead too
        this.#sidecar.warnOfBreak(report.cause);
        break;
      case "abandoned":
        this.cancellations.settle(report.claimIds);
        break;
      case "extended":
        for (const [claimId, safeForMs] of Object.entries(report.safeForMs)) this.#listener.extended(claimId, report.asked, safeForMs);
        break;
      case "ended":
        this.#listener.ended(report.claimId, new LockLost(report.reason));
        break;
      case "opened":
        this.#port?.unref(); // the timers of held locks and of waits keep the process alive
        this.#opening?.settle(report.error && fromPlain(report.error));
        this.#opening = undefined;
    }
  }
}
