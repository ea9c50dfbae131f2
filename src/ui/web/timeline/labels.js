// Labels for parties that stand side by side. Where space is short, a label keeps what differs from the others.

import { joinNames } from '../claim-names.js';
import { shorten } from '../format.js';
import { splitIdentity } from '../identity.js';

/** @typedef {import('./lanes.js').Party} Party */

/** About one line each. A label that must be longer wraps. */
const NAME_CHARS = 32;
const PLACE_CHARS = 42;
const PART_CHARS_MIN = 16;

/**
 * @param {Party} party
 * @param {Party[]} all the parties in view, including this one
 */
export function labelOf(party, all) {
  const own = placeParts(party, all);
  const namesakes = all.filter(({ name }) => name === party.name).map((other) => placeParts(other, all));
  const parts = own.map((text, index) => ({ text, others: namesakes.map((other) => other[index]).filter((other) => other !== text) }))
    .filter(({ text }) => text);
  const fits = joinNames(own).length <= PLACE_CHARS;
  const differing = parts.filter(({ others }) => others.length > 0);
  const kept = fits || differing.length === 0 ? parts : differing;
  const chars = fits ? PLACE_CHARS : Math.max(PART_CHARS_MIN, Math.floor(PLACE_CHARS / kept.length) - 2);
  return {
    name: abbreviate(party.name, all.map(({ name }) => name).filter((name) => name !== party.name), NAME_CHARS),
    place: joinNames(kept.map(({ text, others }) => abbreviate(text, others, chars))),
    tooltip: joinNames([party.name, party.identity, party.process, party.thread]),
  };
}

/**
 * The principal appears only where pods of one name have different ones.
 * @param {Party} party
 * @param {Party[]} all
 */
function placeParts({ name, identity, process = '', thread = '' }, all) {
  const { pod, principal, account } = splitIdentity(identity);
  const twins = all.map((other) => splitIdentity(other.identity)).filter((other) => other.pod === pod && other.principal !== principal);
  const proven = twins.some((other) => other.account === account) ? principal : account;
  return [pod === name ? '' : pod, twins.length > 0 ? proven : '', process, thread];
}

/**
 * Cuts out the middle, or else the beginning that all share. Returns the whole text if both would look like another one.
 * @param {string} text
 * @param {string[]} others
 * @param {number} chars
 */
function abbreviate(text, others, chars) {
  const short = shorten(text, chars);
  const alike = others.filter((other) => shorten(other, chars) === short).map((other) => [...other]);
  if (alike.length === 0) return short;
  const difference = [...text].findIndex((char, index) => alike.some((other) => other[index] !== char));
  const fromDifference = (/** @type {string[]} */ all) => shorten(`…${all.slice(Math.max(0, difference - 6)).join('')}`, chars);
  const cut = fromDifference([...text]);
  return difference < 0 || alike.some((other) => fromDifference(other) === cut) ? text : cut;
}
