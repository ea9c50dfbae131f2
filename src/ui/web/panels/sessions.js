// The sidecars that have a session with the cluster.

import { byId } from '../dom.js';
import { durationElement, integerElement } from '../format.js';
import { identityElement } from '../identity.js';
import { createTable } from '../table.js';
import { createStatusLine } from './status-line.js';

export function createSessionsPanel() {
  const statusLine = createStatusLine('sessions');
  const table = createTable('Sidecars', [
    { header: 'Sidecar', value: (session) => identityElement(session.identity) },
    { header: 'Session', value: (session) => integerElement(session.session), numeric: true },
    { header: 'Claims', value: (session) => integerElement(session.claims), numeric: true },
    { header: 'Waiting', value: (session) => integerElement(session.waiting), numeric: true },
    { header: 'Delegations', value: (session) => integerElement(session.delegations), numeric: true },
    { header: 'Session TTL', value: (session) => durationElement(session.ttl_ms), numeric: true },
  ], (session) => session.session, 'No sidecar has a session.');
  byId('session-table').append(table.element);
  return {
    update({ sessions }) {
      statusLine.update(sessions, sessions?.truncated ? 'This list is incomplete: there are too many claims.' : '');
      if (sessions !== undefined) table.update(sessions.items);
    },
  };
}
