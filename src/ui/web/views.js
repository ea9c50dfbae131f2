// The page shows one view at a time. The URL selects it: `#lock=NAME`, `#view=NAME`, or else the first view.

import { setText } from './dom.js';
import { fragmentWith, readUrlState } from './url-state.js';

const FIRST_VIEW = 'waits';
const NAMED_VIEWS = ['locks', 'deadlocks', 'operations'];

/** @param {string} view */
const tabOf = (view) => /** @type {HTMLAnchorElement} */ (document.getElementById(`tab-${view}`));

export function currentView() {
  const { lock, view = '' } = readUrlState();
  if (lock) return 'lock';
  return NAMED_VIEWS.includes(view) ? view : FIRST_VIEW;
}

/**
 * Whether the current view has this panel. The others should not cause work for the cluster.
 * @param {string} panelId
 */
export function isInCurrentView(panelId) {
  return document.getElementById(panelId)?.closest(`[data-views~=${currentView()}]`) !== null;
}

/**
 * Points to something in another view that needs attention. An empty text removes the note.
 * @param {string} view
 * @param {string} text
 */
export function setTabNote(view, text) {
  setText(tabOf(view).querySelector('.count'), text);
}

/**
 * Call this before the panels listen to the URL, because they can measure and focus only what is visible.
 * @param {() => void} onSwitch
 */
export function startNavigation(onSwitch) {
  const place = () => `${currentView()} ${readUrlState().lock}`;
  let shown = place();
  showCurrentView();
  addEventListener('hashchange', () => {
    showCurrentView();
    if (shown === place()) return;
    shown = place();
    scrollTo(0, 0);
    onSwitch();
  });
}

function showCurrentView() {
  const current = currentView();
  for (const part of document.querySelectorAll('[data-views]')) {
    part.toggleAttribute('hidden', !part.matches(`[data-views~=${current}]`));
  }
  for (const view of [FIRST_VIEW, ...NAMED_VIEWS]) {
    // The timeline keeps its prefix and its range.
    tabOf(view).href = fragmentWith({ view: view === FIRST_VIEW ? undefined : view, lock: undefined, span: undefined, break: undefined });
    tabOf(view).ariaCurrent = view === current ? 'page' : null;
  }
  tabOf('lock').href = location.hash;
  setText(tabOf('lock'), readUrlState().lock);
}
