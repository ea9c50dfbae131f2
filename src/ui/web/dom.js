// Creates and updates DOM elements. Text from the server becomes text nodes and attributes, never markup.

import { inert } from './inert-text.js';

/** People read these. Other attributes, such as keys and links, must keep their exact values. */
const SHOWN_ATTRIBUTES = new Set(['title', 'aria-label']);

export function byId(id) {
  return document.getElementById(id);
}

/** Creates an HTML element. Skips attributes that are undefined or false, and children that are undefined. */
export function el(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Like `el`, for SVG elements. */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === false) continue;
    const text = value === true ? '' : String(value);
    node.setAttribute(name, SHOWN_ATTRIBUTES.has(name) ? inert(text) : text);
  }
  node.append(...children.filter((child) => child !== undefined).map((child) => (typeof child === 'string' ? inert(child) : child)));
  return node;
}

/** Leaves unchanged text alone, because screen readers announce every change in a live region. */
export function setText(node, text) {
  const shown = inert(String(text ?? ''));
  if (node.textContent !== shown) node.textContent = shown;
}

/**
 * Makes the children of `parent` match `items`. An item keeps its element as long as `keyOf(item)` is the same, so
 * that focus, selection and scroll position survive the updates.
 */
export function updateChildren(parent, items, keyOf, create, update) {
  const focused = parent.contains(document.activeElement) ? document.activeElement : undefined;
  const oldNodes = new Map([...parent.children].map((node) => [node.dataset.key, node]));
  const newNodes = items.map((item) => {
    const key = String(keyOf(item));
    const node = oldNodes.get(key) ?? create(item);
    oldNodes.delete(key); // Two items may have the same key: each needs a node of its own.
    node.dataset.key = key;
    update(node, item);
    return node;
  });
  const kept = new Set(newNodes);
  for (const node of [...parent.children]) if (!kept.has(node)) node.remove();
  newNodes.forEach((node, index) => {
    if (parent.children[index] !== node) parent.insertBefore(node, parent.children[index] ?? null);
  });
  // An element that is moved loses the focus.
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
}
