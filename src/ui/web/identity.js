// Shortens the identity of a sidecar. With TLS, it is `POD (PRINCIPAL)`: the name that the sidecar has chosen, and the
// one that its certificate or token proves.

import { el } from './dom.js';

/**
 * `account` is the short form of `principal`. Both are empty without TLS.
 * @param {string} identity
 */
export function splitIdentity(identity) {
  const [, pod = identity, principal = ''] = /^(.+) \((.+)\)$/s.exec(identity) ?? [];
  return { pod, principal, ...accountOf(principal) };
}

/**
 * `shop/cart` for the Kubernetes service account `cart` in the namespace `shop`.
 * @param {string} principal
 */
function accountOf(principal) {
  const found = /^spiffe:\/\/[^/]+\/ns\/([^/]+)\/sa\/(.+)$/.exec(principal) ?? /^system:serviceaccount:([^:]+):(.+)$/.exec(principal);
  if (found) return { account: `${found[1]}/${found[2]}`, namespace: found[1] };
  return { account: principal.replace(/^spiffe:\/\/[^/]+\//, ''), namespace: '' };
}

/**
 * Pod and account, with the whole identity as tooltip.
 * @param {string} identity
 * @returns {HTMLElement}
 */
export function identityElement(identity) {
  const { pod, account } = splitIdentity(identity);
  const namespace = `${pod.split('/')[0]}/`; // An injected sidecar has it in its name.
  const proven = account ? [' ', el('small', {}, account.startsWith(namespace) ? account.slice(namespace.length) : account)] : [];
  return el('span', { class: 'identity', title: identity, 'data-id': identity }, el('bdi', {}, pod), ...proven);
}
