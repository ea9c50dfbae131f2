// Formats numbers, sizes, durations and ids. Functions that end in `Element` are for table cells: the exact value is in an
// attribute, and an undefined value becomes an empty string.

import { el } from './dom.js';

const integerFormat = new Intl.NumberFormat('en');

/** `90 ms`, `1.2 s`, `3 min 4 s`, `2 h 5 min`, `3 d 4 h`. Rounds down, as the command line does. */
export function formatDuration(ms) {
  if (ms < 1_000) return `${Math.floor(ms)} ms`;
  if (ms < 60_000) return `${(Math.floor(ms / 100) / 10).toFixed(1)} s`;
  const seconds = Math.floor(ms / 1_000);
  if (seconds < 3_600) return inTwoUnits(seconds, 60, 'min', 's');
  const minutes = Math.floor(seconds / 60);
  return minutes < 1_440 ? inTwoUnits(minutes, 60, 'h', 'min') : inTwoUnits(Math.floor(minutes / 60), 24, 'd', 'h');
}

function inTwoUnits(value, factor, largeUnit, smallUnit) {
  const rest = value % factor;
  return `${Math.floor(value / factor)} ${largeUnit}` + (rest ? ` ${rest} ${smallUnit}` : '');
}

/** `2026-02-03 03:12:07.250`, in UTC like the logs and the command line. */
export function formatTime(time) {
  return new Date(time).toISOString().replace('T', ' ').slice(0, -1);
}

export function triesText(count) {
  return `${formatInteger(count)} refused ${count === 1 ? 'try' : 'tries'}`;
}

export function formatInteger(number) {
  return integerFormat.format(number);
}

/**
 * `512 B`, `3.5 KiB`, `80 MiB`. Rounds down, as the command line does.
 * @param {number} bytes
 */
function formatBytes(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB'];
  const power = Math.max(0, units.findLastIndex((_, index) => bytes >= 1024 ** index));
  return `${Math.floor((bytes * 10) / 1024 ** power) / 10} ${units[power]}`;
}

/** `1 edge`, `2 edges`. */
export function pluralize(count, noun) {
  return `${formatInteger(count)} ${noun}${count === 1 ? '' : 's'}`;
}

/** Cuts out the middle, because ids often share their beginning and differ at the end. */
export function shorten(text, maxLength) {
  const chars = [...text];
  if (chars.length <= maxLength) return text;
  const tail = Math.floor(maxLength / 3);
  return `${chars.slice(0, maxLength - tail - 1).join('')}…${chars.slice(-tail).join('')}`;
}

export function durationElement(ms) {
  return ms === undefined ? '' : el('data', { value: ms }, formatDuration(ms));
}

export function integerElement(number) {
  return number === undefined ? '' : el('data', { value: number }, formatInteger(number));
}

/**
 * Without separators, so that it can be pasted into a search of the logs.
 * @param {number | undefined} token
 */
export function tokenElement(token) {
  return token === undefined ? '' : el('data', { value: token }, String(token));
}

/**
 * `durable, expires in 22 min`. Empty for a claim that ends with the session of its sidecar.
 * @param {{durable?: boolean, expires_in_ms?: number}} holder
 */
export function leaseText({ durable, expires_in_ms: left }) {
  if (!durable) return '';
  return left === undefined ? 'durable' : `durable, expires in ${formatDuration(left)}`;
}

/**
 * With a limit, adds how much of it is used: `20 MiB (25 %)`.
 * @param {number | undefined} bytes
 * @param {number} [limit]
 */
export function bytesElement(bytes, limit) {
  if (bytes === undefined) return '';
  const share = limit ? ` (${Math.floor((100 * bytes) / limit)} %)` : '';
  return el('data', { value: bytes }, formatBytes(bytes) + share);
}

/** A shortened id, with the full id as tooltip. */
export function idElement(id, maxLength = 22) {
  return id === undefined ? '' : el('code', { title: id, 'data-id': id }, shorten(id, maxLength));
}
