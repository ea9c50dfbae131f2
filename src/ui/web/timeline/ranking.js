// The services that made others wait longest.

import { el, setText, updateChildren } from '../dom.js';
import { formatInteger, pluralize, shorten, triesText } from '../format.js';
import { durationText } from './coverage.js';

/** @typedef {import('./lanes.js').Rank} Rank */

const RANKS_MAX = 6;

/**
 * Each item has the key of its service in `data-key`.
 * @param {Element} list
 * @param {Rank[]} ranks the worst first
 */
export function drawRanking(list, ranks) {
  const create = (/** @type {Rank} */ { name }) => el('li', {},
    el('button', { type: 'button', title: `Select the longest hold of ${name}` },
      el('strong', {}, name), el('data'), el('span', { class: 'share' }), el('small')));
  const update = (/** @type {Element} */ item, /** @type {Rank} */ rank) => {
    const { caused } = rank;
    const [, time, share, remark] = /** @type {HTMLElement[]} */ ([...item.children[0].children]);
    time.setAttribute('value', String(Math.round(caused)));
    setText(time, caused >= 1 ? durationText(Math.round(caused), rank.isLowerBound) : '');
    share.style.width = `${(100 * caused) / Math.max(ranks[0].caused, 1)}%`;
    setText(remark, remarkOn(rank));
  };
  updateChildren(list, ranks.slice(0, RANKS_MAX), (/** @type {Rank} */ { key }) => key, create, update);
}

/** @param {Rank} rank */
function remarkOn({ locks, sidecars, refused }) {
  return [
    shorten(locks[0], 40) + (locks.length > 1 ? ` and ${formatInteger(locks.length - 1)} more` : ''),
    sidecars > 1 && `on ${pluralize(sidecars, 'sidecar')}`,
    refused > 0 && triesText(Math.max(1, Math.round(refused))),
  ].filter(Boolean).join(', ');
}
