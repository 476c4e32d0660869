// Refreshes the page, and sends button clicks to the API. All HTML is rendered on the server.
//
// A view is refreshed if it has an element with data-live. A button has these attributes:
//   data-request  the method and the path
//   data-title    the heading of a dialog that asks for a reason first
//   data-effect   the text of that dialog
//   data-hours    the dialog also asks for a duration
//   data-done     the text after a success. Without it, the outcome of the started run is shown
const REFRESH_MS = 3000;
const TIMEOUT_MS = 10000;
const RESULT_MS = 15000;
const NO_ANSWER = 'inboxd does not answer. This is its last known state.';

const byId = (id) => document.getElementById(id);
const message = byId('message');
const dialog = document.querySelector('dialog');
let currentContent = content(document);
let resultTimer;

// Returns a page's HTML for comparison, without the "as of" time, which changes on every refresh.
function content(page) {
  return page.getElementById('state').outerHTML.replace(page.getElementById('age')?.outerHTML, '');
}

function show(text) {
  clearTimeout(resultTimer);
  message.textContent = text;
}

async function call(method, url, body) {
  const headers = body && { 'content-type': 'application/json' };
  const response = await fetch(url, { method, headers, body: body && JSON.stringify(body) });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw new Error(problem.detail ?? `The request has failed with status ${response.status}.`);
}

async function refresh() {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const html = await (await fetch(location.href, { signal })).text();
  const page = new DOMParser().parseFromString(html, 'text/html');
  const isInUse = document.activeElement?.closest('form') || !getSelection().isCollapsed;
  document.title = page.title;
  if (content(page) === currentContent) {
    byId('age')?.replaceWith(page.getElementById('age'));
    return;
  }
  // While the user types or selects text, replace the page only if the health status has changed.
  if (isInUse && byId('state').className === page.getElementById('state').className) return;

  currentContent = content(page);
  const controls = () => [...document.querySelectorAll('#state :is(a, button, input)')];
  const focused = controls().indexOf(document.activeElement);
  for (const input of page.querySelectorAll('[name=key]')) {
    input.value = byId(input.id)?.value ?? '';
  }
  byId('state').replaceWith(page.getElementById('state'));
  controls()[focused]?.focus({ preventScroll: true });
}

// Asks for a reason in a dialog. Returns the request body, or undefined if the user cancels.
async function confirmWithReason(button) {
  const form = dialog.querySelector('form');
  const hasHours = 'hours' in button.dataset;
  form.reset();
  byId('question').textContent = button.dataset.title;
  byId('effect').textContent = button.dataset.effect;
  byId('confirm').textContent = button.textContent.replace('…', '');
  byId('hours').hidden = !hasHours;
  dialog.returnValue = '';
  dialog.showModal();
  await new Promise((resolve) => dialog.addEventListener('close', resolve, { once: true }));
  if (dialog.returnValue !== 'confirm') return;
  const { hours, reason } = Object.fromEntries(new FormData(form));
  // Count the pause from the database's time, because the browser's clock may be wrong.
  const until = new Date(Date.parse(byId('age')?.dateTime) + hours * 3600_000);
  return hasHours ? { reason, until } : { reason };
}

async function outcomeOfRun(location) {
  const path = `v1/runs/${location.split('/').pop()}`;
  for (;;) {
    const { id, state, steps, error } = await (await call('GET', path)).json();
    const done = steps.filter((step) => step.outcome === 'done').length;
    const failed = steps.filter((step) => step.outcome.failed).length;
    if (error) return `Run ${id} has failed: ${error}`;
    if (steps.length) return `Run ${id}: ${done} steps done, ${failed} failed.`;
    if (state !== 'running') return `Run ${id} had nothing to do.`;
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
}

async function act(button) {
  const [method, path] = button.dataset.request.split(' ');
  const url = new URL(path, location.href);
  const body = button.dataset.title && (await confirmWithReason(button));
  if (button.dataset.title && !body) return;
  if (body && method === 'DELETE') url.searchParams.set('reason', body.reason);
  show('Working…');
  const response = await call(method, url, method === 'DELETE' ? undefined : body);
  const result = button.dataset.done ?? (await outcomeOfRun(response.headers.get('location')));
  getSelection().removeAllRanges();
  await refresh();
  show(result);
  resultTimer = setTimeout(() => show(''), RESULT_MS);
}

document.addEventListener('click', ({ target }) => {
  if (target === message) show('');
  if (!target.dataset?.request) return;
  act(target).catch((error) => show(error instanceof TypeError ? NO_ANSWER : error.message));
});

setInterval(() => {
  if (document.hidden || !document.querySelector('[data-live]')) return;
  refresh().then(() => message.textContent === NO_ANSWER && show(''), () => show(NO_ANSWER));
}, REFRESH_MS);

document.documentElement.classList.add('script');
