// The holders that made others wait longest.

import { el, setText, updateChildren } from '../dom.js';
import { formatDuration, triesText } from '../format.js';
import { labelOf } from './labels.js';

/** @typedef {import('./lanes.js').Lane} Lane */

const RANKS_MAX = 6;

/**
 * Each item has the key of its holder in `data-key`.
 * @param {Element} list
 * @param {Lane[]} holders the worst first
 */
export function drawRanking(list, holders) {
  const shown = holders.slice(0, RANKS_MAX);
  const create = (/** @type {Lane} */ holder) => el('li', {},
    el('button', { type: 'button', title: `Select the longest hold of ${labelOf(holder, shown).tooltip}` },
      el('strong'), el('data'), el('span', { class: 'share' }), el('small')));
  const update = (/** @type {Element} */ item, /** @type {Lane} */ holder) => {
    const { caused, refused } = holder;
    const { name, place } = labelOf(holder, shown);
    const [who, time, share, remark] = /** @type {HTMLElement[]} */ ([...item.children[0].children]);
    setText(who, name);
    time.setAttribute('value', String(Math.round(caused)));
    setText(time, caused >= 1 ? formatDuration(Math.round(caused)) : '');
    share.style.width = `${(100 * caused) / Math.max(holders[0].caused, 1)}%`;
    setText(remark, [place, refused > 0 && triesText(Math.max(1, Math.round(refused)))].filter(Boolean).join(', '));
  };
  updateChildren(list, shown, (/** @type {Lane} */ { key }) => key, create, update);
}
