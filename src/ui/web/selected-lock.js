// The selected lock is part of the URL (#lock=orders%2F42), so that links, bookmarks and the back button work.

import { el, updateChildren } from './dom.js';
import { readUrlState } from './url-state.js';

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

/**
 * Fills the `.lock-list` of a paragraph with links, and hides the paragraph if there are none.
 * @param {HTMLElement} paragraph
 * @param {{lock: string}[]} items
 */
export function showLockList(paragraph, items) {
  paragraph.hidden = items.length === 0;
  updateChildren(paragraph.querySelector('.lock-list'), [...new Set(items.map(({ lock }) => lock))], String, lockLink, () => {});
}
