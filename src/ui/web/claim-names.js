// Names the party behind a claim for people, and links to its trace.

import { el } from './dom.js';
import { splitIdentity } from './identity.js';

/**
 * @typedef {{service?: string, program?: string, pid?: number, thread?: string, call_site?: string, candidate?: boolean}} App
 * @typedef {{claim_id: string, owner: string, identity: string, trace_id?: string, app?: App}} Claim
 */

/** Random digits or a UUID. An id such as `nightly-1` is a name. */
const GENERATED_ID = /[0-9a-f]{12}/i;

let traceUrl = '';

export function areIdsShown() {
  return document.querySelector('#show-ids:checked') !== null;
}

/**
 * A candidate in an election is a standby while it waits, which is not contention.
 * @param {Claim} claim
 */
export function isCandidate({ app }) {
  return app?.candidate === true;
}

/**
 * A claim id is unique only within its sidecar.
 * @param {Claim} claim
 */
export const claimKey = ({ identity, claim_id: id }) => `${id} ${identity}`;

/** @param {Claim} claim */
function isRedisClaim({ claim_id: id }) {
  return /^redis-([0-9a-f]{2}~|[0-9a-f]{32}$)/.test(id);
}

/**
 * Most apps state no service, and are named by their program. Empty if the claim names neither.
 * @param {Claim} claim
 */
export function serviceName({ app }) {
  return app?.service ?? app?.program ?? '';
}

/** @param {(string | undefined)[]} parts */
export function joinNames(parts) {
  return [...new Set(parts.filter(Boolean))].join(' · ');
}

/**
 * The owner, if the app has chosen one.
 * @param {Claim} claim
 */
export function namedOwner(claim) {
  const { claim_id: id, owner, app } = claim;
  if (owner === id || owner.startsWith('~auto.')) return undefined;
  // Each key of a Redis client has an owner of its own: the name of the connection and a random suffix.
  if (!isRedisClaim(claim)) return owner;
  return app?.service ? undefined : owner.replace(/\.[0-9a-f]{8}$/, '');
}

/**
 * Service and owner; empty if the claim names neither.
 * @param {Claim} claim
 */
export function partyName(claim) {
  return joinNames([serviceName(claim), namedOwner(claim)]);
}

/**
 * `worker.py[4242] Thread-1 at jobs.py:17`, as far as it is known.
 * @param {Claim} claim
 */
export function processText({ app: { program = '', pid, thread, call_site: site } = {} }) {
  return [pid ? `${program}[${pid}]` : program, thread, site && `at ${site}`].filter(Boolean).join(' ');
}

/**
 * The party, or else an id that the app has chosen, or else the sidecar.
 * @param {Claim} claim
 */
export function claimName(claim) {
  return partyName(claim) || (GENERATED_ID.test(claim.claim_id) ? splitIdentity(claim.identity).pod : claim.claim_id);
}

/**
 * The name of a claim and, on request, its whole id for copying.
 * @param {Claim} claim
 * @returns {HTMLElement}
 */
export function nameElement(claim) {
  const [name, id] = [claimName(claim), claim.claim_id];
  const shownId = areIdsShown() && name !== id ? [' ', el('code', {}, id)] : [];
  return el('span', { title: `claim ${id}`, 'data-id': id }, el('strong', {}, name), ...shownId);
}

/**
 * Takes generated ids and principals out of a sentence of the server, which calls a claim `NAME (ID)` or just `ID`.
 * @param {string} sentence
 * @param {Claim[]} claims those that the sentence may mention
 */
export function withoutIds(sentence, claims) {
  if (areIdsShown()) return sentence;
  return claims.reduce((text, { claim_id: id, identity }) => {
    const short = text.replaceAll(identity, () => splitIdentity(identity).pod);
    return GENERATED_ID.test(id) ? short.replaceAll(` (${id})`, '').replaceAll(` ${id}`, ' a claim') : short;
  }, sentence);
}

/** @param {string | undefined} template the server's `--trace-url` */
export function setTraceUrl(template) {
  traceUrl = template ?? '';
}

/**
 * @param {string | undefined} traceId
 * @returns {Node | string}
 */
export function traceElement(traceId) {
  if (!traceId) return '';
  const id = areIdsShown() ? el('code', {}, traceId) : '';
  if (!traceUrl) return id;
  const href = traceUrl.replaceAll('{trace_id}', encodeURIComponent(traceId));
  return el('a', { href, class: 'trace', target: '_blank', rel: 'noreferrer' }, id || 'Open trace');
}
