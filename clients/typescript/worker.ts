/** The program of the worker thread, with a renewer for each sidecar. `npm run build` packs it into worker-code.ts. */
import { type MessagePort, parentPort } from "node:worker_threads";
import { type Command, Renewer } from "./renewer.js";
import { Sidecar } from "./sidecar.js";

/** Asks for a renewer that talks through `port`. */
export interface Attachment {
  url: string;
  tokenFile: string | undefined;
  port: MessagePort;
}

export interface Envelope {
  command: Command;
  /** By the `performance.now()` of the app's thread. */
  sentAt: number;
}

function attach({ url, tokenFile, port }: Attachment): void {
  // The clocks of two threads may have different origins. A message takes time, so this is a lower bound: early is safe.
  let appClockAhead = -Infinity;
  const renewer = new Renewer(new Sidecar(url, tokenFile), true, (report) => {
    port.postMessage(report.kind === "extended" ? { ...report, asked: report.asked + appClockAhead } : report);
  });
  port.on("message", ({ command, sentAt }: Envelope) => {
    appClockAhead = Math.max(appClockAhead, sentAt - performance.now());
    renewer.handle(command);
  });
}

// The end of this thread would close the streams, and so free locks under work that still trusts its deadline.
process.on("uncaughtException", (error) => parentPort?.postMessage(error.stack));
parentPort?.on("message", attach).postMessage(undefined);
