// The Break button and its dialog, which asks for a reason, and reports why a break was refused.

import { BASE_PATH, NotLeaderError, lockPath, post } from '../api.js';
import { byId, el, setText } from '../dom.js';
import { fromInert, inert } from '../inert-text.js';
import { lockHref, lockLink } from '../selected-lock.js';
import { readUrlState } from '../url-state.js';

/** `#view=operations&break=NAME` fills in the name of the lock. */
export function createBreakDialog() {
  const dialog = byId('break-dialog');
  const form = dialog.querySelector('form');
  const errorMessage = dialog.querySelector('.error');
  const submit = dialog.querySelector('[type=submit]');
  let lock;
  let cluster; // undefined if a sidecar serves the page

  const showError = (error) => {
    const link = error instanceof NotLeaderError ? leaderLink(cluster, lock) : [];
    errorMessage.replaceChildren(el('span', {}, error.message), ...link);
    errorMessage.hidden = false;
  };

  dialog.querySelector('.cancel').addEventListener('click', () => dialog.close());
  form.force.addEventListener('change', () => { byId('break-warning').hidden = !form.force.checked; });
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    submit.disabled = true;
    errorMessage.hidden = true;
    try {
      const body = { reason: form.reason.value, force: form.force.checked };
      const { detail } = await post(`${lockPath(lock)}/break`, body);
      dialog.close();
      byId('break-result').replaceChildren(el('span', {}, 'Result of the break of ', lockLink(lock), `: ${detail}.`));
    } catch (error) {
      showError(error);
    } finally {
      submit.disabled = false;
    }
  });

  byId('break-form').addEventListener('submit', (event) => {
    event.preventDefault();
    // Two names can look alike if one contains the text of an escape. The link has the exact one.
    const [linked = '', typed] = [readUrlState().break, byId('break-name').value];
    lock = typed === inert(linked) ? linked : fromInert(typed);
    form.reset();
    byId('break-warning').hidden = true;
    // A follower cannot break locks. The user learns this before typing a reason. `sidelock ui` passes a break on to the leader.
    const follower = !BASE_PATH && cluster?.leader !== undefined && cluster.leader !== cluster.node;
    submit.disabled = follower;
    errorMessage.hidden = true;
    if (follower) showError(new NotLeaderError());
    setText(byId('break-lock-name'), lock);
    dialog.showModal();
    form.reason.focus();
  });

  const followUrl = () => {
    const name = readUrlState().break;
    byId('break-name').value = inert(name ?? '');
    setText(byId('break-result'), '');
    if (name) byId('break').focus();
  };
  addEventListener('hashchange', followUrl);
  followUrl();

  return {
    update(overview) {
      cluster = overview.cluster;
      byId('interventions').hidden = overview.replay !== undefined;
    },
  };
}

/** Text and link to the same lock on the leader's page. */
function leaderLink(cluster, lock) {
  const leader = cluster?.members.find((member) => member.leader);
  if (!leader || BASE_PATH) return [];
  const href = `${location.protocol}//${leader.http}/ui${lockHref(lock)}`;
  return ['. ', el('a', { href, rel: 'noreferrer' }, `Open this lock on node ${leader.node}`)];
}
