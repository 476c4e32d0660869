// Refreshes the page, and sends button clicks to the API. All HTML is rendered on the server, which
// also words what each command does and what it has done.
//
// A view is refreshed if it has an element with data-live. Otherwise only its header is, which has
// the health status, and the time there stays that of the view. A button has these attributes:
//   data-request  the method and the path
//   data-title    the heading of the dialog that asks for a reason
//   data-effect   the text of that dialog
//   data-outlook  what the command would do at present
//   data-body     the body of the request, which keeps the command to that outlook
//   data-subject  what the command applies to, unless that is the whole database
//   data-hours    the dialog also asks for a duration
//   data-obstacle why the end of that duration cannot be determined
const REFRESH_MS = 3000;
const TIMEOUT_MS = 10000;
const RUN_POLL_MS = 500;
const HOUR_MS = 3600_000;
const AS_TEXT = { accept: 'text/plain' };
const NO_ANSWER =
  'inboxd is not responding. If your login at a proxy has expired, reload the page.';

const byId = (id) => document.getElementById(id);
const dialog = document.querySelector('dialog');

// Shows the result of a button, until the user closes it or presses another button. Text between
// backticks is code.
function show(text) {
  const asCode = (textContent) => Object.assign(document.createElement('code'), { textContent });
  const parts = text.split('`').map((part, index) => (index % 2 ? asCode(part) : part));
  byId('result').replaceChildren(...parts.filter(Boolean));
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
async function call(url, request) {
  const response = await fetch(url, request).catch(() => undefined);
  if (response?.ok) return response;

  const problem = await response?.json().catch(() => undefined);
  const error = new Error(problem?.detail ?? NO_ANSWER);
  error.hasNoEffect = response?.status < 500 || problem?.nothing_changed;
  throw error;
}

// Loads a part of the page again, or else says why what it shows is out of date.
async function refresh(part = '#state', path = '') {
  const request = { headers: { accept: 'text/html' }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const html = await fetch(urlOf(path), request).then((answer) => answer.text()).catch(() => '');
  const page = new DOMParser().parseFromString(html, 'text/html');

  let outage = '';
  if (page.getElementById('state')) {
    document.title = page.title;
    if (part === 'header') {
      const { dateTime, textContent } = byId('age');
      Object.assign(page.getElementById('age'), { dateTime, textContent });
    }
    keepingInput(() => update(document.querySelector(part), page.querySelector(part)));
  } else {
    const cause = page.getElementById('refusal')?.textContent ?? NO_ANSWER;
    outage = `This page shows the last known state. ${cause}`;
  }
  // A screen reader would repeat the alert at each assignment.
  if (byId('outage').textContent !== outage) byId('outage').textContent = outage;
}

// Replaces only the parts that have changed, so that the user can type and select text meanwhile.
function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  const [oldParts, freshParts] = [[...old.childNodes], [...fresh.childNodes]];
  if (old.cloneNode().isEqualNode(fresh.cloneNode()) && oldParts.length === freshParts.length) {
    oldParts.forEach((part, index) => update(part, freshParts[index]));
  } else {
    old.replaceWith(fresh);
  }
}

// Makes a change that may replace the search form or the focused control, and restores both.
function keepingInput(change) {
  const focused = document.activeElement;
  const inputs = [...document.querySelectorAll('[name=key]')];
  change();

  for (const input of inputs.filter((input) => !input.isConnected)) {
    byId(input.id)?.replaceWith(input);
  }
  (focused.isConnected ? focused : successorOf(focused))?.focus({ preventScroll: true });
}

// The control that has replaced another: an equal one, or else one for the same thing. The position
// says nothing, because rows come and go.
function successorOf(old) {
  const controls = [...document.querySelectorAll('#state :is(a, button, input)')];
  const purpose = (control) => control.id || control.dataset.subject;
  return (
    controls.find((control) => control.isEqualNode(old)) ??
    controls.find((control) => purpose(old) && purpose(control) === purpose(old))
  );
}

// Asks for a reason in a dialog. Returns it with any request body, or undefined if there is no
// request to send. The open dialog never changes, so that the user confirms what they have read.
async function confirmWithReason(button) {
  const form = dialog.querySelector('form');
  const hasHours = 'hours' in button.dataset;
  const { outlook, body } = button.dataset;
  form.reset();
  byId('question').textContent = button.dataset.title;
  byId('subject').textContent = button.dataset.subject ?? '';
  byId('effect').textContent = button.dataset.effect;
  byId('outlook').textContent = outlook ?? '';
  byId('confirm').textContent = button.textContent.replace('…', '');
  byId('hours').hidden = !hasHours;

  dialog.returnValue = '';
  dialog.showModal();
  // The field for the reason is at the end, so its focus would scroll past a long text.
  if (dialog.scrollHeight > dialog.clientHeight) {
    byId('question').focus();
    dialog.scrollTop = 0;
  }
  await new Promise((resolve) => dialog.addEventListener('close', resolve, { once: true }));
  if (dialog.returnValue !== 'confirm') return;

  const { hours, reason } = Object.fromEntries(new FormData(form));
  if (!hasHours) return { reason, body };

  // Count the pause from the database's present time, because the browser's clock may be wrong.
  await refresh();
  const { obstacle } = byId(button.id)?.dataset ?? {};
  if (obstacle) return show(`${obstacle}.\nNothing has changed.`);
  const until = new Date(Date.parse(byId('age').dataset.checked) + hours * HOUR_MS);
  return { reason, body: JSON.stringify({ until }) };
}

// Waits for the end of the run that a request has started, and returns its result.
async function resultOfRun(location) {
  const url = urlOf(`v1/runs/${location.split('/').pop()}`);
  while ((await (await call(url)).json()).state === 'running') {
    await new Promise((resolve) => setTimeout(resolve, RUN_POLL_MS));
  }
  return (await call(url, { headers: AS_TEXT })).text();
}

// Sends the request of a button, and returns its result or its error in words.
async function send(request, { reason, body }) {
  const [method, path] = request.split(' ');
  const url = urlOf(path);
  url.searchParams.set('reason', reason);
  const headers = { ...AS_TEXT, 'content-type': 'application/json' };

  let response;
  try {
    response = await call(url, { method, headers, body });
    const run = response.headers.get('location');
    return await (run ? resultOfRun(run) : response.text());
  } catch (error) {
    const outcome =
      error.hasNoEffect && !response
        ? 'Nothing has changed.'
        : 'The change may have taken effect, in whole or in part.';
    return `The request failed: ${error.message}\n${outcome}`;
  }
}

async function act(button) {
  const confirmation = await confirmWithReason(button);
  if (!confirmation) return;

  show('Working…');
  const result = await send(button.dataset.request, confirmation);
  await refresh();
  show(result);
}

document.addEventListener('click', ({ target }) => {
  if (target === byId('close')) show('');
  if (target.dataset?.request && !dialog.open) act(target);
});

// One refresh follows another, so that a slow answer cannot replace a later one.
async function keepRefreshing() {
  // The overview has the same header, and needs no connection to the database.
  const isLive = document.querySelector('[data-live]');
  if (!document.hidden) await (isLive ? refresh() : refresh('header', './'));
  setTimeout(keepRefreshing, REFRESH_MS);
}
setTimeout(keepRefreshing, REFRESH_MS);

document.documentElement.classList.add('script');
