// A table that updates its cells in place.

import { el, setText, updateChildren } from './dom.js';

/** Longer text may wrap. If all cells could, a narrow table would break short words too. */
const UNBROKEN_CHARS_MAX = 20;

/**
 * Returns the element and a function that shows new rows.
 *
 * `columns` is a list of {header, value(row), numeric}, where `value` returns text or a node. `keyOf(row)` identifies a
 * row across updates. `emptyText` replaces a table without rows, unless `update` gets another text. A column with `sort`
 * has a button with this value in `data-sort`; the caller sorts the rows, and reports their order with `showOrder`.
 */
export function createTable(caption, columns, keyOf, emptyText = '') {
  const headers = columns.map(({ header, numeric, sort }) => el('th', { scope: 'col', class: numeric && 'numeric' },
    sort ? el('button', { type: 'button', 'data-sort': sort }, header) : header));
  const body = el('tbody');
  const table = el('table', {}, el('caption', {}, caption), el('thead', {}, el('tr', {}, ...headers)), body);
  const scrollArea = el('div', { class: 'scroll', role: 'group', 'aria-label': caption, hidden: true }, table);
  const emptyMessage = el('p', { class: 'muted' }, emptyText);
  fitIntoArea(table, scrollArea);

  const createRow = () => el('tr', {}, ...columns.map(({ header, numeric }) => el('td', { class: numeric && 'numeric', 'data-header': header })));
  const updateRow = (tr, row) => {
    columns.forEach((column, index) => updateCell(tr.children[index], column.value(row)));
    for (const cell of tr.children) cell.classList.toggle('long', cell.textContent.length > UNBROKEN_CHARS_MAX);
  };
  const hideIfEmpty = (index) => {
    const cells = [...body.children].map((tr) => tr.children[index]);
    const empty = cells.every((cell) => cell.textContent === '');
    for (const cell of [headers[index], ...cells]) cell.hidden = empty;
  };
  const update = (rows, whenEmpty = emptyText) => {
    setText(emptyMessage, whenEmpty);
    scrollArea.hidden = rows.length === 0;
    emptyMessage.hidden = rows.length > 0;
    updateChildren(body, rows, keyOf, createRow, updateRow);
    columns.forEach((_, index) => hideIfEmpty(index));
  };
  /** @type {(sort: string, isDescending: boolean) => void} */
  const showOrder = (sort, isDescending) => {
    const direction = isDescending ? 'descending' : 'ascending';
    columns.forEach((column, index) => { headers[index].ariaSort = column.sort === sort ? direction : null; });
  };
  return { element: el('div', {}, emptyMessage, scrollArea), update, showOrder };
}

/**
 * Turns each row into a block of labelled values while the columns do not fit side by side. Makes the area
 * a tab stop while it scrolls, so that the keyboard reaches all rows.
 * @param {HTMLElement} table
 * @param {HTMLElement} area
 */
function fitIntoArea(table, area) {
  // An observer's call must not change the sizes that it observes.
  const observer = new ResizeObserver(() => requestAnimationFrame(() => {
    // The trial must not shorten the page, which would scroll it.
    area.style.minHeight = `${area.offsetHeight}px`;
    table.classList.remove('stacked');
    table.classList.toggle('stacked', table.offsetWidth > area.clientWidth);
    area.style.minHeight = '';
    if (area.scrollHeight > area.clientHeight) area.tabIndex = 0;
    else if (area !== document.activeElement) area.removeAttribute('tabindex');
  }));
  observer.observe(table);
  observer.observe(area);
}

function updateCell(cell, content) {
  if (!(content instanceof Node)) return setText(cell, String(content ?? ''));
  // An equal node stays, because replacing it would lose the focus.
  if (cell.childNodes.length !== 1 || !cell.firstChild.isEqualNode(content)) cell.replaceChildren(content);
}
