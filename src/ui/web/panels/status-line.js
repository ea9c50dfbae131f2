// The line below the title of a panel. It warns when the data may be out of date, and when a list is incomplete.

import { byId, setText } from '../dom.js';
import { formatDuration } from '../format.js';
import { isKnownAge } from '../overview-stream.js';

const FORBIDDEN = 'This panel needs the right to read locks. The access rules do not give it to this identity.';

let isForbidden = false;
let isServerCurrent = true;

/**
 * Notes whether the access rules hide the data about all locks, and whether a quorum confirms the server's data.
 * @param {{forbidden?: boolean, sessions?: {consistency: string}}} overview
 */
export function recordOverview({ forbidden, sessions }) {
  isForbidden = forbidden === true;
  isServerCurrent = sessions?.consistency === 'linearizable';
}

export function createStatusLine(panelId) {
  const panel = byId(panelId);
  const line = panel.querySelector('.status-line');
  const show = (text, stale, forbidden = false) => {
    setText(line, text);
    line.hidden = text === '';
    panel.classList.toggle('stale', stale);
    panel.classList.toggle('forbidden', forbidden);
  };
  return {
    /** Shows how fresh `data` is; `undefined` means that the server could not read it. Shows `hint` if all is well. */
    update(data, hint = '') {
      if (data === undefined && isForbidden) return show(FORBIDDEN, false, true);
      const missing = (data?.missing_clusters ?? []).map((name) => `Not shown: the locks of cluster ${name}.`);
      const warning = freshnessWarning(data);
      show([...missing, warning || hint].join(' ').trim(), warning !== '');
    },
    /** The same for the result of `getCached`, which needs a warning only while the overview does. */
    updateCached(data, hint = '') {
      this.update(isServerCurrent ? { ...data, consistency: 'linearizable' } : data, hint);
    },
    showForbidden: () => show(FORBIDDEN, false, true),
    showError: (error) => show(error.message, true, error.status === 403),
    clear: () => show('', false),
  };
}

function freshnessWarning(data) {
  if (data === undefined) return 'This data is not available at the moment. The panel shows the last known state.';
  // A replay shows the past on purpose.
  if (data.consistency === 'linearizable' || data.sidelock_mode === 'replay') return '';
  const age = isKnownAge(data.age_ms) ? ` It is at most ${formatDuration(data.age_ms)} old.` : '';
  return `This data is not confirmed by a quorum and may be out of date.${age}`;
}
