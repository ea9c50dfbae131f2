// Names the party behind a claim for people, and links to its trace.

import { el } from './dom.js';
import { idElement, shorten } from './format.js';

/**
 * @typedef {{service?: string, program?: string, pid?: number, thread?: string, call_site?: string}} App
 * @typedef {{claim_id: string, owner: string, identity: string, trace_id?: string, app?: App}} Claim
 */

let traceUrl = '';

/** @param {(string | undefined)[]} parts */
export function joinNames(parts) {
  return [...new Set(parts.filter(Boolean))].join(' · ');
}

/**
 * The owner, if the app has chosen one.
 * @param {Claim} claim
 */
export function namedOwner({ claim_id: id, owner, app }) {
  if (owner === id || owner.startsWith('~auto.')) return undefined;
  // Each key of a Redis client has an owner of its own: the name of the connection and a random suffix.
  if (!/^redis-[0-9a-f]{2}~/.test(id)) return owner;
  return app?.service ? undefined : owner.replace(/\.[0-9a-f]{8}$/, '');
}

/**
 * Service and owner; empty if the claim names neither.
 * @param {Claim} claim
 */
export function partyName(claim) {
  return joinNames([claim.app?.service ?? claim.app?.program, namedOwner(claim)]);
}

/**
 * `worker.py[4242] Thread-1 at jobs.py:17`, as far as it is known.
 * @param {Claim} claim
 */
export function processText({ app: { program = '', pid, thread, call_site: site } = {} }) {
  return [pid ? `${program}[${pid}]` : program, thread, site && `at ${site}`].filter(Boolean).join(' ');
}

/**
 * The party, then the claim id.
 * @param {Claim} claim
 * @returns {(Node | string)[]}
 */
export function claimNodes(claim) {
  const name = partyName(claim);
  const party = name ? [el('strong', { title: name }, shorten(name, 48)), ' '] : [];
  return [...party, idElement(claim.claim_id, name ? 12 : undefined)];
}

/**
 * The party, or else the claim id.
 * @param {Claim} claim
 * @returns {Node | string}
 */
export function nameElement(claim) {
  const [name, id] = [partyName(claim), claim.claim_id];
  return name ? el('strong', { title: `claim ${id}`, 'data-id': id }, name) : idElement(id);
}

/** @param {string | undefined} template the server's `--trace-url` */
export function setTraceUrl(template) {
  traceUrl = template ?? '';
}

/**
 * @param {string | undefined} traceId
 * @param {string} [label] the text of the link, in place of the id
 * @returns {Node | string}
 */
export function traceElement(traceId, label) {
  if (!traceId || !traceUrl) return idElement(traceId, 12);
  const href = traceUrl.replaceAll('{trace_id}', encodeURIComponent(traceId));
  return el('a', { href, class: 'trace', target: '_blank', rel: 'noreferrer' }, label ?? idElement(traceId, 12));
}
