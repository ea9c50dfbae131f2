// Says in words what the selected span is, and who blocked it or waited for it.

import { areIdsShown, processText, traceElement } from '../claim-names.js';
import { el, setText } from '../dom.js';
import { formatDuration, formatTime, pluralize } from '../format.js';
import { identityElement } from '../identity.js';
import { createTable } from '../table.js';
import { durationText } from './coverage.js';
import { findBlocker, partyOf } from './lanes.js';
import { isBlocked, isStandby, spanId } from './spans.js';

/**
 * @typedef {import('./spans.js').Span} Span
 * @typedef {{role: string, span: Span, ms: number}} Row
 */

const COUNTERPARTS_MAX = 6;

/** @type {Record<string, string | undefined>} */
const ENDINGS = {
  released: 'released it',
  'lease-expired': 'its lease expired',
  'session-expired': 'the session of its sidecar expired',
  'session-closed': 'its sidecar stopped',
  'stream-closed': 'its connection closed',
  'cluster-restored': 'the cluster was restored',
  'max-hold': 'a policy ended the hold',
  broken: 'an operator broke the lock',
  deadlock: 'was refused to end a deadlock',
};

/**
 * @param {Span} span
 * @param {number} now
 */
const durationOf = ({ duration, start, end }, now) => duration ?? Math.max(0, Math.min(end, now) - start);

/**
 * @param {Span} span
 * @param {number} now
 * @param {boolean} isConfirmed whether a quorum confirms that open spans go on
 */
export function describeSpan(span, now, isConfirmed) {
  const { kind, lock, count = 0, cause, note } = span;
  const { name } = partyOf(span);
  const ms = durationOf(span, now);
  const time = span.beganEarlier && ms === 0 ? 'an unknown time' : durationText(ms, span.beganEarlier);
  if (kind === 'tries') return `${name} was refused ${lock} ${count === 1 ? 'once' : `${pluralize(count, 'time')} in ${time}`}.`;
  const known = kind === 'wait' && cause === 'released' ? undefined : ENDINGS[cause ?? ''];
  const ending = `${known ?? 'timed out or gave up'}${note ? ` (${note})` : ''}`;
  if (kind === 'counted') {
    if (count) return `The sidecar ${name} granted ${lock} ${pluralize(count, 'time')} by itself. History has only this count.`;
    return cause
      ? `The sidecar ${name} granted ${lock} by itself, and had not reported to whom when ${ending}.`
      : `The sidecar ${name} grants ${lock} by itself. It reports to whom when it returns the delegation.`;
  }
  if (span.end === Infinity) {
    if (!isConfirmed) return `${name} had ${kind === 'hold' ? `held ${lock} for ${time}` : `waited ${time} for ${lock}`} when the quorum was lost.`;
    if (isStandby(span)) return `${name} has stood by for ${time} in the election ${lock}.`;
    if (kind === 'wait') return `${name} has waited ${time} for ${lock}, and still waits.`;
    return `${name} has held ${lock} for ${time}, and still holds it.${note ? ` A break was requested (${note}).` : ''}`;
  }
  if (kind === 'hold') return `${name} held ${lock} for ${time}, then ${ending}.`;
  if (cause === 'deadlock' && ms === 0) return `${name} asked for ${lock}, and ${ending}.`;
  return `${name} waited ${time} for ${lock}, then ${cause ? ending : 'got it'}.`;
}

/**
 * Empty if the wait took no time.
 * @param {import('./lanes.js').Blocker} blocker
 * @param {number} waited
 */
function describeBlocker({ span, ms, service, serviceMs, holds }, waited) {
  if (ms === 0) return '';
  const share = (/** @type {number} */ part) => `${formatDuration(part)} (${Math.round((100 * part) / waited)}\u00a0%)`;
  if (span.kind === 'counted') return `The sidecar ${service} granted the lock by itself for ${share(serviceMs)} of this wait.`;
  const total = `${service} held the lock for ${share(serviceMs)} of this wait, in ${pluralize(holds, 'hold')}.`;
  return holds === 1 ? total : `${total} The one listed first took ${share(ms)}.`;
}

/** @param {Element} parent */
export function createDetails(parent) {
  // The claim of a counted stretch is only the first of many.
  const claimOf = (/** @type {Row} */ { span }) => (span.kind === 'counted' ? undefined : span.claim);
  /** @type {{header: string, value: (row: Row) => Node | string | undefined, numeric?: boolean}[]} */
  const columns = [
    { header: 'Role', value: ({ role }) => role },
    { header: 'Who', value: ({ span }) => el('strong', {}, partyOf(span).name) },
    { header: 'For', value: ({ span, ms }) => el('data', { value: ms }, durationText(ms, span.beganEarlier)), numeric: true },
    { header: 'Since (UTC)', value: ({ span }) => `${span.beganEarlier ? 'before ' : ''}${formatTime(span.start).slice(11)}` },
    { header: 'Sidecar', value: ({ span }) => identityElement(span.claim.identity) },
    { header: 'Process', value: (row) => claimOf(row) && processText(row.span.claim) },
    { header: 'Claim', value: (row) => (row.span.kind !== 'tries' && areIdsShown() ? el('code', {}, claimOf(row)?.claim_id) : '') },
    { header: 'Trace', value: (row) => traceElement(claimOf(row)?.trace_id) },
  ];
  const table = createTable('The selected claim and its counterparts', columns, (/** @type {Row} */ row) => spanId(row.span));
  const remark = el('p', { class: 'muted' });
  const blame = el('p', { id: 'timeline-blocker' });
  parent.append(blame, table.element, remark);

  /** @type {(selected: Span, others: {span: Span, ms: number}[], now: number) => void} */
  return (selected, others, now) => {
    const [own, role] = isStandby(selected) ? ['Standby', 'Leader'] : isBlocked(selected) ? ['Waiter', 'Blocked by'] : ['Holder', 'Kept waiting'];
    const blocker = isBlocked(selected) ? findBlocker(selected, others, now) : undefined;
    // Shares of a wait need its whole length.
    setText(blame, blocker && !isStandby(selected) && !selected.beganEarlier ? describeBlocker(blocker, durationOf(selected, now)) : '');
    const ordered = blocker ? [blocker, ...others.filter(({ span }) => span !== blocker.span)] : others;
    const shown = ordered.slice(0, COUNTERPARTS_MAX).map((other) => ({ ...other, role: isStandby(other.span) ? 'Standby' : role }));
    table.update([{ role: own, span: selected, ms: durationOf(selected, now) }, ...shown]);
    const alone = isBlocked(selected)
      ? 'The loaded records have no holder for this time. A lock-delay, or another lock of the claim, may have blocked it.'
      : 'No wait is recorded for this time.';
    const more = others.length - shown.length;
    remark.textContent = others.length === 0 ? alone : more > 0 ? `And ${pluralize(more, 'other')}.` : '';
  };
}
