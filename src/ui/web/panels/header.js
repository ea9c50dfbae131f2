// The bar at the top: the server that sends the data, its state, the state of the connection, and the Pause button.
// Banners below it report a lost connection and a lost quorum.

import { byId, setText } from '../dom.js';
import { formatDuration } from '../format.js';
import { outageOf } from '../outage.js';

export function createHeader() {
  let connected; // undefined until the first event or error
  let paused = false;
  let drainMessage = ''; // stays in the banner when the drained sidecar stops and the connection is lost
  let updatedAt;
  let outage;

  const showConnection = () => {
    if (paused) showBadge('connection', 'paused', 'warn');
    else if (connected) showBadge('connection', 'live', outage ? '' : 'good');
    else showBadge('connection', 'disconnected', 'bad');
    document.body.classList.toggle('disconnected', connected === false);
    const connectionMessage = connected === false ? `No connection to ${location.host}. Trying again.` : '';
    const banner = `${drainMessage} ${connectionMessage}`.trim();
    setText(byId('banner-text'), banner);
    byId('banner').hidden = banner === '';
    setText(byId('outage-title'), outage?.title);
    setText(byId('outage-effects'), outage?.effects);
    byId('outage').hidden = !outage || !connected;
  };
  // In an element of its own, because screen readers announce every change of the banner's text.
  const showAge = () => {
    const outdated = connected === false && updatedAt !== undefined;
    const age = outdated ? formatDuration(performance.now() - updatedAt) : '';
    setText(byId('banner-age'), outdated ? `The data on this page is ${age} old.` : '');
  };

  setInterval(showAge, 1_000);
  byId('pause').addEventListener('click', () => {
    paused = !paused;
    setText(byId('pause'), paused ? 'Resume updates' : 'Pause updates');
    showConnection();
  });
  byId('skip').addEventListener('click', (event) => {
    event.preventDefault(); // The URL fragment is reserved for the state of the page.
    byId('main').focus();
  });

  return {
    isPaused: () => paused,
    showDrainStarted(message) {
      drainMessage = message;
      showConnection();
    },
    setConnected(now) {
      if (now === connected) return;
      if (now && connected === false) drainMessage = '';
      connected = now;
      showConnection();
    },
    update(overview) {
      updatedAt = performance.now();
      outage = outageOf(overview);
      showConnection();
      const { text, level } = serverState(overview);
      showBadge('server-state', text, level);
      const server = serverName(overview);
      setText(byId('server'), `${server} at ${location.host}`);
      setText(byId('version'), overview.version);
      document.title = `${level === 'good' ? '' : `${text} · `}Sidelock ${server}`;
    },
  };
}

function showBadge(id, text, level) {
  setText(byId(id), text);
  byId(id).dataset.level = level;
}

function serverName({ cluster, replay }) {
  if (replay) return 'replay';
  return cluster ? `node ${cluster.node}` : 'sidecar';
}

/** A node sends `cluster`, a sidecar sends `mode`, and a server that shows a backup sends `replay`. */
function serverState({ cluster, mode, replay }) {
  if (replay) return { text: 'the past, from a backup', level: 'warn' };
  return cluster ? clusterState(cluster) : sidecarState(mode);
}

function clusterState({ state, leader, members }) {
  if (state !== 'formed') return { text: `cluster: ${state}`, level: 'warn' };
  if (leader === undefined) return { text: 'no leader', level: 'bad' };
  const unreachable = members.filter((member) => !member.reachable).length;
  return unreachable === 0
    ? { text: `leader: node ${leader}`, level: 'good' }
    : { text: `leader: node ${leader}, ${unreachable} of ${members.length} nodes unreachable`, level: 'warn' };
}

function sidecarState({ mode, reason }) {
  const text = `mode: ${mode}${reason ? ` (${reason})` : ''}`;
  if (mode === 'jeopardy') return { text, level: 'bad' };
  return { text, level: mode === 'normal' && !reason ? 'good' : 'warn' };
}
