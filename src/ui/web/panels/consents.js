// The claims that await a decision of this sidecar's identity, and the dialog for the decision.

import { post } from '../api.js';
import { byId, el, setText } from '../dom.js';
import { createTable } from '../table.js';
import { setTabNote } from '../views.js';

/** The panel is hidden while there is nothing to decide. Nodes have no identity of their own, so they never show it. */
export function createConsentsPanel() {
  const openDialog = createConsentDialog();
  let items = [];
  const table = createTable('Claims that await your decision', [
    { header: 'Locks', value: (claim) => claim.locks.join(', ') },
    { header: 'Requested by', value: (claim) => claim.claimant },
    { header: 'Metadata', value: (claim) => formatMetadata(claim.metadata) },
    { header: 'Agreed', value: (claim) => `${claim.given.length} of ${claim.needed}` },
    { header: 'Decision', value: decisionButtons },
  ], (claim) => claim.claim_id);
  table.element.addEventListener('click', ({ target }) => {
    const button = target.closest('button');
    const claim = items.find(({ claim_id: id }) => id === button?.dataset.claim);
    if (claim) openDialog(claim, button.dataset.decision === 'approve');
  });
  byId('consents-table').append(table.element);
  return {
    update({ consents }) {
      // Without an answer of the cluster, the panel keeps the last known list.
      if (consents === undefined) return;
      items = consents.items;
      byId('consents').hidden = items.length === 0;
      setTabNote('operations', items.length > 0 ? `${items.length} to decide` : '');
      table.update(items);
    },
  };
}

function formatMetadata(metadata) {
  return Object.entries(metadata).map(([key, value]) => `${key}: ${value}`).join(', ');
}

function decisionButtons({ claim_id: id, locks }) {
  const button = (decision, label, style) => {
    const attributes = { type: 'button', class: style, 'data-claim': id, 'data-decision': decision };
    return el('button', { ...attributes, 'aria-label': `${label} the claim for ${locks.join(', ')}` }, `${label}…`);
  };
  return el('span', { class: 'actions' }, button('approve', 'Approve'), button('deny', 'Deny', 'danger'));
}

/** Returns a function that opens the dialog for a claim. Each decision is final, so the user must confirm it. */
function createConsentDialog() {
  const dialog = byId('consent-dialog');
  const form = dialog.querySelector('form');
  const errorMessage = dialog.querySelector('.error');
  const submit = dialog.querySelector('[type=submit]');
  let claim;
  let approve;

  dialog.querySelector('.cancel').addEventListener('click', () => dialog.close());
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    submit.disabled = true;
    errorMessage.hidden = true;
    try {
      const path = `/v1/claims/${encodeURIComponent(claim.claim_id)}/consent`;
      await post(path, approve ? { approve } : { approve, reason: form.reason.value });
      dialog.close();
    } catch (error) {
      setText(errorMessage, error.message);
      errorMessage.hidden = false;
    } finally {
      submit.disabled = false;
    }
  });

  return (selected, approves) => {
    claim = selected;
    approve = approves;
    form.reset();
    errorMessage.hidden = true;
    setText(byId('consent-title'), approve ? 'Approve a claim' : 'Deny a claim');
    setText(byId('consent-claimant'), claim.claimant);
    setText(byId('consent-locks'), claim.locks.join(', '));
    byId('consent-reason-field').hidden = approve;
    form.reason.required = !approve;
    submit.classList.toggle('danger', !approve);
    setText(submit, approve ? 'Approve' : 'Deny');
    dialog.showModal();
    (approve ? submit : form.reason).focus();
  };
}
