// What the page shows is in the fragment of its URL (#lock=orders%2F42&from=…), so that it can be shared.

/** @returns {Record<string, string | undefined>} */
export function readUrlState() {
  // URLSearchParams would turn the `+` in a name into a space.
  const pairs = [...location.hash.matchAll(/[#&](\w+)=([^&]+)/g)];
  try {
    return Object.fromEntries(pairs.map(([, name, value]) => [name, decodeURIComponent(value)]));
  } catch {
    return {}; // invalid percent-encoding
  }
}

/**
 * The fragment after some changes. An empty or undefined value is removed.
 * @param {Record<string, string | undefined>} changes
 */
export function fragmentWith(changes) {
  const pairs = Object.entries({ ...readUrlState(), ...changes });
  return `#${pairs.flatMap(([name, value]) => (value ? [`${name}=${encodeURIComponent(value)}`] : [])).join('&')}`;
}

/** @param {Record<string, string | undefined>} changes */
export function changeUrlState(changes) {
  history.pushState(null, '', fragmentWith(changes));
  // Unlike a click on a link, `pushState` sends no event.
  dispatchEvent(new HashChangeEvent('hashchange'));
}
