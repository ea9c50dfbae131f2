/** The limit on the open files of this process. */
import { readFileSync } from "node:fs";
import { monotonic } from "./clock.js";

const READ_EVERY_MS = 1000;

/** Only Linux shows the limit. Node raises it to at least this on macOS. */
let limit = 10_240;
let readAt = -Infinity;

export function fileLimit(): number {
  if (monotonic() - readAt < READ_EVERY_MS) return limit;
  readAt = monotonic();
  try {
    limit = Number(/^Max open files +(\d+)/m.exec(readFileSync("/proc/self/limits", "latin1"))?.[1] ?? limit);
  } catch {
    // The last value stands.
  }
  return limit;
}

export const isOutOfFiles = (error: unknown): boolean => ["EMFILE", "ENFILE"].includes((error as NodeJS.ErrnoException)?.code ?? "");
