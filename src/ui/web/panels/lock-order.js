// In which order apps take locks of different classes, and where two orders contradict each other.

import { claimName, joinNames, nameElement } from '../claim-names.js';
import { byId, el, setText, updateChildren } from '../dom.js';
import { formatInteger, integerElement, pluralize } from '../format.js';
import { drawGraph } from '../graph.js';
import { identityElement, splitIdentity } from '../identity.js';
import { lockLink } from '../selected-lock.js';
import { createTable } from '../table.js';
import { createStatusLine } from './status-line.js';

const DRAWN_EDGES_MAX = 120;

export function createLockOrderPanel() {
  const statusLine = createStatusLine('lock-order');
  const table = createEdgeTable();
  byId('lock-order-table').append(table.element);
  return {
    update({ lock_order: order }) {
      const complete = order === undefined || order.items.length <= DRAWN_EDGES_MAX;
      statusLine.update(order, complete ? '' : 'The graph is incomplete. The table shows all edges.');
      if (order === undefined) return;
      const edges = order.items.toSorted((a, b) => isWrong(b) - isWrong(a) || b.count - a.count);
      const isEmpty = edges.length + order.declared.length === 0;
      byId('lock-order-empty').hidden = !isEmpty;
      byId('lock-order-content').hidden = isEmpty;
      drawOrderGraph(edges.slice(0, DRAWN_EDGES_MAX), order.declared.slice(0, DRAWN_EDGES_MAX));
      updateInversions(order.inversions, order.items);
      table.update(edges);
      setText(byId('lock-order-count'), pluralize(edges.length, 'edge'));
    },
  };
}

function isWrong({ inverted, violated_policy: policy }) {
  return inverted || policy !== undefined;
}

/** An order that was both declared and observed has one arrow. */
function drawOrderGraph(items, declared) {
  const observed = new Set(items.map(({ before, after }) => `${before}\n${after}`));
  const classOf = (prefix) => prefix.replace(/\/+$/, '') || prefix;
  const declaredEdges = declared
    .map(({ before, after, order }) => ({
      from: classOf(before),
      to: classOf(after),
      kind: 'declared',
      tooltip: `The policy of ${after} says that locks of ${before} are taken first (${order})`,
    }))
    .filter(({ from, to }) => !observed.has(`${from}\n${to}`));
  const ends = [...items.flatMap(({ before, after }) => [before, after]), ...declaredEdges.flatMap(({ from, to }) => [from, to])];
  const classes = [...new Set(ends)].sort();
  const nodes = classes.map((name) => ({ id: name, kind: 'class', label: name, tooltip: `class ${name}` }));
  // Rounded counts change less often, so a busy graph is not drawn again every second.
  const compact = new Intl.NumberFormat('en', { notation: 'compact' });
  const edges = items.map((item) => ({
    from: item.before,
    to: item.after,
    kind: isWrong(item) ? 'inverted' : 'consistent',
    label: compact.format(item.count),
    tooltip: `Example: ${item.sample.taken} was taken while ${item.sample.held} was held`,
  }));
  drawGraph(byId('lock-order-svg'), nodes, [...edges, ...declaredEdges]);
}

/**
 * @typedef {{before: string, after: string, count: number,
 *   sample: import('../claim-names.js').Claim & {held: string, taken: string}}} Edge
 * @typedef {Pick<Edge, 'count' | 'sample'> & {classes: string[]}} Inversion
 */

/**
 * @param {Inversion[]} inversions
 * @param {Edge[]} edges
 */
function updateInversions(inversions, edges) {
  const create = () => el('li', {}, el('strong', { class: 'bad' }), el('span'));
  const keyOf = ({ classes }) => classes.join('\n');
  updateChildren(byId('inversions'), inversions, keyOf, create, (item, inversion) => {
    const { classes } = inversion;
    const [{ before, after, count, sample }, next] = ordersOf(inversion, edges);
    const { identity, taken, held } = sample;
    setText(item.firstChild, [...classes, classes[0]].join(' → '));
    const order = next?.count > count
      ? `The rarer order is ${before} → ${after} (${pluralize(count, 'time')}, against ${formatInteger(next.count)})`
      : `The order ${before} → ${after} occurred ${pluralize(count, 'time')}`;
    const example = `${joinNames([claimName(sample), splitIdentity(identity).pod])} took ${taken} while it held ${held}`;
    setText(item.lastChild, `. ${order}. Example: ${example}.`);
  });
}

/**
 * The orders of a cycle, the rarest first, which is probably the mistake. The order that closed the cycle can be the usual one.
 * @param {Inversion} inversion
 * @param {Edge[]} edges
 * @returns {Edge[]}
 */
function ordersOf({ classes, count, sample }, edges) {
  const [closing, ...others] = classes.map((before, index) => ({ before, after: classes[(index + 1) % classes.length] }));
  const known = others.flatMap(({ before, after }) => edges.find((edge) => edge.before === before && edge.after === after) ?? []);
  return [{ ...closing, count, sample }, ...known].sort((a, b) => a.count - b.count);
}

function createEdgeTable() {
  return createTable('Lock order', [
    { header: 'Class held', value: (edge) => edge.before },
    { header: 'Class taken', value: (edge) => edge.after },
    { header: 'Times', value: (edge) => integerElement(edge.count), numeric: true },
    { header: 'Inverted', value: (edge) => (edge.inverted ? el('strong', { class: 'bad' }, 'yes') : '') },
    { header: 'Example: lock held', value: ({ sample }) => lockLink(sample.held) },
    { header: 'Lock taken', value: ({ sample }) => lockLink(sample.taken) },
    { header: 'Who', value: ({ sample }) => nameElement(sample) },
    { header: 'Sidecar', value: ({ sample }) => identityElement(sample.identity) },
    { header: 'Contradicts the policy of', value: (edge) => edge.violated_policy ?? '' },
  ], (edge) => `${edge.before}\n${edge.after}`);
}
