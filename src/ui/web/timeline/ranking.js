// The holders that made others wait longest.

import { el, setText, updateChildren } from '../dom.js';
import { formatDuration, triesText } from '../format.js';

/** @typedef {import('./lanes.js').Lane} Lane */

const RANKS_MAX = 6;

/**
 * Each item has the key of its holder in `data-key`.
 * @param {Element} list
 * @param {Lane[]} holders the worst first
 */
export function drawRanking(list, holders) {
  const create = (/** @type {Lane} */ { name }) => el('li', {},
    el('button', { type: 'button', title: `Select the longest hold of ${name}` },
      el('strong', {}, name), el('data'), el('span', { class: 'share' }), el('small')));
  const update = (/** @type {Element} */ item, /** @type {Lane} */ { place, caused, refused }) => {
    const [, time, share, remark] = /** @type {HTMLElement[]} */ ([...item.children[0].children]);
    time.setAttribute('value', String(Math.round(caused)));
    setText(time, caused >= 1 ? formatDuration(Math.round(caused)) : '');
    share.style.width = `${(100 * caused) / Math.max(holders[0].caused, 1)}%`;
    setText(remark, [place, refused > 0 && triesText(Math.max(1, Math.round(refused)))].filter(Boolean).join(', '));
  };
  updateChildren(list, holders.slice(0, RANKS_MAX), (/** @type {Lane} */ { key }) => key, create, update);
}
