// The search field for locks, with suggestions from the API.

import { getCached } from '../api.js';
import { byId, el } from '../dom.js';
import { fromInert, inert } from '../inert-text.js';
import { lockHref } from '../selected-lock.js';

export function createSearch() {
  const input = byId('lock-name');
  byId('search').addEventListener('submit', (event) => {
    event.preventDefault();
    location.hash = lockHref(fromInert(input.value));
  });
  input.addEventListener('input', async () => {
    const prefix = input.value;
    if (prefix === '') return;
    // Without suggestions, the whole name can still be typed: errors are ignored.
    const locks = await getCached(`/v1/locks?limit=20&prefix=${encodeURIComponent(fromInert(prefix))}`).catch(() => undefined);
    if (locks === undefined || prefix !== input.value) return;
    byId('lock-suggestions').replaceChildren(...locks.items.map(({ name }) => el('option', { value: inert(name) })));
  });
}
