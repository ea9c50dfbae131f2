// Entry point: creates the panels and passes each overview from the server to all of them.

import { setTraceUrl } from './claim-names.js';
import { subscribeToOverviews } from './overview-stream.js';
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
import { setForbidden } from './panels/status-line.js';
import { TimelinePanel } from './panels/timeline.js';
import { createWaitGraphPanel } from './panels/wait-graph.js';

const header = createHeader();
createSearch();
const panels = [
  header,
  createReplayBar(),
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
  setForbidden(overview.forbidden === true);
  for (const panel of panels) {
    try {
      panel.update(overview);
    } catch (error) {
      reportError(error); // An error in one panel must not stop the others.
    }
  }
}

subscribeToOverviews(updatePanels, header.setConnected);
