// Client for the HTTP API of the server that delivered this page.

/** `sidelock ui` puts a secret before each path. Empty at a sidecar or node. */
export const BASE_PATH = location.pathname.replace(/\/ui(\/.*)?$/, '');

/** A failed request. The message can be shown to the user. */
export class ApiError extends Error {
  constructor(title, detail) {
    super(detail ? `${title}: ${detail}` : title);
  }
}

/** A follower received a change. Followers answer with a redirect to the leader, which has another origin. */
export class NotLeaderError extends ApiError {
  constructor() {
    super('This node is not the leader', 'only the leader accepts changes');
  }
}

export function get(path, signal) {
  return send(path, { signal, headers: { accept: 'application/json' } });
}

/**
 * Any other read of a lock would take its delegation back, and slow its apps down.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export function getCached(path, signal) {
  return get(`${path}${path.includes('?') ? '&' : '?'}consistency=cached`, signal);
}

export function post(path, body) {
  if (body === undefined) return send(path, { method: 'POST' });
  const headers = { 'content-type': 'application/json' };
  return send(path, { method: 'POST', headers, body: JSON.stringify(body) });
}

export function lockPath(name) {
  return `/v1/locks/${encodeURIComponent(name)}`;
}

async function send(path, options) {
  let response;
  try {
    response = await fetch(BASE_PATH + path, { redirect: 'manual', cache: 'no-store', ...options });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new ApiError('No response', `${location.host} cannot be reached`);
  }
  if (response.type === 'opaqueredirect') throw new NotLeaderError();
  const body = await response.json().catch(() => undefined);
  if (response.ok) return body;
  const error = new ApiError(body?.title ?? `HTTP status ${response.status}`, body?.detail);
  throw Object.assign(error, { status: response.status });
}
