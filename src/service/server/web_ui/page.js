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
const RUN_POLL_MS = 500;
const HOUR_MS = 3600_000;
const NO_ANSWER =
  'inboxd is not responding. This page shows the last known state. ' +
  'If your login at a proxy has expired, reload the page.';

const byId = (id) => document.getElementById(id);
const message = byId('message');
const dialog = document.querySelector('dialog');
let currentContent = content(document);
let resultTimer;

// Returns a page's HTML for comparison, without the "as of" time, which changes on every refresh.
function content(page) {
  const html = page.getElementById('state').outerHTML;
  const age = page.getElementById('age');
  return age ? html.replace(age.outerHTML, '') : html;
}

function show(text) {
  clearTimeout(resultTimer);
  message.textContent = text;
}

// Resolves a path against the page's address. That address may have a user name and a password,
// with which fetch would refuse it. The browser adds them to the request by itself.
function urlOf(path) {
  const url = new URL(path, location.href);
  url.username = '';
  url.password = '';
  return url;
}

// Sends a request to the API. Throws an error with the API's explanation if it fails.
async function call(method, url, body) {
  const request = { method };
  if (body) {
    request.headers = { 'content-type': 'application/json' };
    request.body = JSON.stringify(body);
  }

  const response = await fetch(url, request);
  if (response.ok) return response;

  const problem = await response.json().catch(() => ({}));
  throw new Error(problem.detail ?? `The request failed with HTTP status ${response.status}.`);
}

async function refresh() {
  const response = await fetch(urlOf(''), { signal: AbortSignal.timeout(TIMEOUT_MS) });
  const page = new DOMParser().parseFromString(await response.text(), 'text/html');
  document.title = page.title;

  if (content(page) === currentContent) {
    byId('age')?.replaceWith(page.getElementById('age'));
    return;
  }

  // While the user types or selects text, replace the page only if the health status has changed.
  const isInUse = document.activeElement?.closest('form') || !getSelection().isCollapsed;
  const hasSameStatus = byId('state').className === page.getElementById('state').className;
  if (isInUse && hasSameStatus) return;

  replaceState(page);
}

// Shows the content of a newly loaded page. Keeps the focus, and the text in the search form.
function replaceState(page) {
  currentContent = content(page);
  const focused = controls().indexOf(document.activeElement);
  for (const input of page.querySelectorAll('[name=key]')) {
    input.value = byId(input.id)?.value ?? '';
  }

  byId('state').replaceWith(page.getElementById('state'));
  controls()[focused]?.focus({ preventScroll: true });
}

function controls() {
  return [...document.querySelectorAll('#state :is(a, button, input)')];
}

// Asks for a reason in a dialog. Returns it with any request body, or undefined if cancelled.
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
  const until = new Date(Date.parse(byId('age')?.dateTime) + hours * HOUR_MS);
  return hasHours ? { reason, body: { until } } : { reason };
}

async function outcomeOfRun(location) {
  const url = urlOf(`v1/runs/${location.split('/').pop()}`);
  for (;;) {
    const { id, state, steps, error } = await (await call('GET', url)).json();
    const done = steps.filter((step) => step.outcome === 'done').length;
    const failed = steps.filter((step) => step.outcome.failed).length;
    if (error) return `Maintenance run ${id} failed: ${error.message}`;
    if (steps.length) return `Maintenance run ${id}. Steps done: ${done}, failed: ${failed}.`;
    if (state !== 'running') return `Maintenance run ${id} has finished without any steps.`;

    await new Promise((resolve) => setTimeout(resolve, RUN_POLL_MS));
  }
}

// Sends the request of a button, and shows its result.
async function act(button) {
  const [method, path] = button.dataset.request.split(' ');
  const url = urlOf(path);

  let body;
  if (button.dataset.title) {
    const confirmation = await confirmWithReason(button);
    if (!confirmation) return;
    url.searchParams.set('reason', confirmation.reason);
    body = confirmation.body;
  }

  show('Working…');
  const response = await call(method, url, body);
  const result = button.dataset.done ?? (await outcomeOfRun(response.headers.get('location')));

  getSelection().removeAllRanges();
  await refresh();
  show(result);
  resultTimer = setTimeout(() => show(''), RESULT_MS);
}

async function refreshIfLive() {
  if (document.hidden || !document.querySelector('[data-live]')) return;
  try {
    await refresh();
    if (message.textContent === NO_ANSWER) show('');
  } catch {
    show(NO_ANSWER);
  }
}

document.addEventListener('click', ({ target }) => {
  if (target === message) show('');
  if (!target.dataset?.request) return;
  // fetch throws a TypeError if it cannot reach the service.
  act(target).catch((error) => show(error instanceof TypeError ? NO_ANSWER : error.message));
});

setInterval(refreshIfLive, REFRESH_MS);

document.documentElement.classList.add('script');
