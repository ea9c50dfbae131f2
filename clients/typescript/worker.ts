/** The program of the worker thread, with a renewer for each sidecar. `npm run build` packs it into worker-code.ts. */
import { BroadcastChannel, type MessagePort, parentPort, workerData } from "node:worker_threads";
import { monotonic } from "./clock.js";
import { type Command, Renewer } from "./renewer.js";
import { type Credentials, Sidecar } from "./sidecar.js";

export interface Start {
  /** Whether this copy of the package has had no thread before. */
  isFirst: boolean;
}

/** A message to the app's thread. */
export type Notice = { kind: "started" } | { kind: "new copy" } | { kind: "failure"; text: string };

/** Asks for a renewer that talks through `port`, and ends when that closes. */
export interface Attachment {
  url: string;
  credentials: Credentials;
  port: MessagePort;
}

export interface Envelope {
  command: Command;
  /** By the `performance.now()` of the app's thread. */
  sentAt: number;
}

function attach({ url, credentials, port }: Attachment): void {
  // The clocks of two threads may have different origins. A message takes time, so this is a lower bound: early is safe.
  let appClockAhead = -Infinity;
  const renewer = new Renewer(new Sidecar(url, credentials), true, (report) => {
    port.postMessage(report.kind === "extended" ? { ...report, asked: report.asked + appClockAhead } : report);
  });
  port.on("message", ({ command, sentAt }: Envelope) => {
    appClockAhead = Math.max(appClockAhead, sentAt - monotonic());
    renewer.handle(command);
  });
  port.on("close", () => renewer.stop());
}

const notify = (notice: Notice): void => parentPort?.postMessage(notice);

// Jest loads the package anew for each test file. Without this, each file would leave its thread for the whole idle time.
// Only a first thread announces itself, so that two copies that are both in use do not end each other's threads for ever.
const copies = new BroadcastChannel("sidelock.copies");
copies.onmessage = () => notify({ kind: "new copy" });
if ((workerData as Start).isFirst) copies.postMessage(null);

// The end of this thread would close the streams, and so free locks under work that still trusts its deadline.
process.on("uncaughtException", (error) => notify({ kind: "failure", text: String(error?.stack ?? error) }));
parentPort?.on("message", attach);
notify({ kind: "started" });
