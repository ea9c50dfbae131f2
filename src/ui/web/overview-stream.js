// Receives an overview from the server every second, as Server-Sent Events from /ui/live.

import { BASE_PATH } from './api.js';

/** The server sends an event every second, so a longer silence means that the connection is broken. */
const SILENCE_MAX_MS = 5_000;
const RETRY_DELAYS_MS = [500, 1_000, 2_000, 5_000];
/** The server has not heard from a leader since it started. */
const UNKNOWN_AGE_MS = 2 ** 32 - 1;

/** Calls `onOverview(overview)` for each event, and `onConnection(connected)` with the state of the connection. */
export function subscribeToOverviews(onOverview, onConnection) {
  let source;
  let lastEventAt;
  let failures = 0;
  let retryTimer;

  const connect = () => {
    retryTimer = undefined;
    lastEventAt = performance.now();
    source = new EventSource(`${BASE_PATH}/ui/live`);
    source.addEventListener('overview', (event) => {
      lastEventAt = performance.now();
      failures = 0;
      onConnection(true);
      onOverview(JSON.parse(event.data));
    });
    // EventSource reconnects after some errors and gives up after others. Reconnecting here covers both.
    source.addEventListener('error', reconnect);
  };
  const reconnect = () => {
    if (retryTimer !== undefined) return;
    source.close();
    onConnection(false);
    const delay = RETRY_DELAYS_MS[Math.min(failures, RETRY_DELAYS_MS.length - 1)];
    failures += 1;
    // The random factor keeps all open pages from reconnecting at the same moment after a restart.
    retryTimer = setTimeout(connect, delay * (0.5 + Math.random()));
  };

  connect();
  setInterval(() => {
    if (performance.now() - lastEventAt > SILENCE_MAX_MS) reconnect();
  }, 1_000);
}

/**
 * Unix time in milliseconds, by the server's clock. In a replay, the time of its revision, or 0 if that is unknown.
 * @param {{unix_ms: number, replay?: {current: {time?: string}}}} overview
 */
export function timeOfOverview({ unix_ms: now, replay }) {
  return replay ? Date.parse(replay.current.time ?? '') || 0 : now;
}

/** @param {number} ms the age of some data in an overview */
export function isKnownAge(ms) {
  return ms > 0 && ms < UNKNOWN_AGE_MS;
}
