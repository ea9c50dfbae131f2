// Entry point: creates the panels and passes each overview from the server to all of them.

import { setTraceUrl } from './claim-names.js';
import { byId } from './dom.js';
import { subscribeToOverviews } from './overview-stream.js';
import { createBreakDialog } from './panels/break-dialog.js';
import { createClusterPanel } from './panels/cluster.js';
import { createConsentsPanel } from './panels/consents.js';
import { createContentionPanel } from './panels/contention.js';
import { createDeadlocksPanel } from './panels/deadlocks.js';
import { createDrainDialog } from './panels/drain-dialog.js';
import { createHeader } from './panels/header.js';
import { HeldLocksPanel } from './panels/held-locks.js';
import { createLockPanel } from './panels/lock.js';
import { createLockOrderPanel } from './panels/lock-order.js';
import { createReplayBar } from './panels/replay.js';
import { createSearch } from './panels/search.js';
import { createSessionsPanel } from './panels/sessions.js';
import { createSidecarPanel } from './panels/sidecar.js';
import { recordOverview } from './panels/status-line.js';
import { TimelinePanel } from './panels/timeline.js';
import { createWaitGraphPanel } from './panels/wait-graph.js';
import { startNavigation } from './views.js';

let latest; // the overview that the panels show

startNavigation(redraw);
byId('show-ids').addEventListener('change', redraw);
const header = createHeader();
const replayBar = createReplayBar();
createSearch();
const panels = [
  createBreakDialog(),
  createDrainDialog(header.showDrainStarted),
  new TimelinePanel(),
  createLockPanel(),
  createConsentsPanel(),
  new HeldLocksPanel(),
  createClusterPanel(),
  createSidecarPanel(),
  createSessionsPanel(),
  createDeadlocksPanel(),
  createLockOrderPanel(),
  createContentionPanel(),
  createWaitGraphPanel(),
];

function updatePanels(overview) {
  if (header.isPaused()) return;
  setTraceUrl(overview.trace_url);
  recordOverview(overview);
  latest = overview;
  callEach([header, replayBar, ...panels], (panel) => panel.update(overview));
}

/** Shows the same data again, also while updates are paused. A panel that loads data of its own has a method for this. */
function redraw() {
  if (latest) callEach(panels, (panel) => (panel.redraw ? panel.redraw() : panel.update(latest)));
}

/** @type {<Panel>(some: Panel[], call: (panel: Panel) => void) => void} */
function callEach(some, call) {
  for (const panel of some) {
    try {
      call(panel);
    } catch (error) {
      reportError(error); // An error in one panel must not stop the others.
    }
  }
}

subscribeToOverviews(updatePanels, header.setConnected);
