// The selected lock is part of the URL (#lock=orders%2F42), so that links, bookmarks and the back button work.

import { el } from './dom.js';
import { changeUrlState, readUrlState } from './url-state.js';

export function lockHref(name) {
  return `#lock=${encodeURIComponent(name)}`;
}

export function lockLink(name) {
  return el('a', { href: lockHref(name), class: 'lock' }, name);
}

/** The name of the selected lock, or undefined. */
export function selectedLock() {
  return readUrlState().lock;
}

export function clearSelectedLock() {
  changeUrlState({ lock: undefined });
}
