// Keeps the page current, and sends the request that a button names. The server renders all views.
const REFRESH_MS = 3000;
const ANSWER_MS = 15000;
const NO_ANSWER = 'inboxd does not answer. This is its last known state.';

const byId = (id) => document.getElementById(id);
const message = byId('message');
const dialog = document.querySelector('dialog');
let shown = content(document);
let hideAnswer;

// A view without the time of its observation, which changes even if nothing else does.
function content(page) {
  return page.getElementById('state').outerHTML.replace(page.getElementById('age')?.outerHTML, '');
}

function say(text) {
  clearTimeout(hideAnswer);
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
  const html = await (await fetch(location.href)).text();
  const page = new DOMParser().parseFromString(html, 'text/html');
  const isInUse = document.activeElement?.closest('form') || !getSelection().isCollapsed;
  document.title = page.title;
  if (content(page) === shown) return byId('age')?.replaceWith(page.getElementById('age'));
  if (isInUse && byId('state').className === page.getElementById('state').className) return;

  shown = content(page);
  const controls = () => [...document.querySelectorAll('#state :is(a, button, input)')];
  const focused = controls().indexOf(document.activeElement);
  for (const input of page.querySelectorAll('[name=key]')) {
    input.value = byId(input.id)?.value ?? '';
  }
  byId('state').replaceWith(page.getElementById('state'));
  controls()[focused]?.focus({ preventScroll: true });
}

// Returns the body of the request, or nothing if the operator cancels.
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
  await new Promise((closed) => dialog.addEventListener('close', closed, { once: true }));
  if (dialog.returnValue !== 'confirm') return;
  const { hours, reason } = Object.fromEntries(new FormData(form));
  // The database's clock decides, and the browser's may differ.
  const until = new Date(Date.parse(byId('age')?.dateTime) + hours * 3600_000);
  return hasHours ? { reason, until } : { reason };
}

async function outcomeOfRun(path) {
  for (;;) {
    const { id, state, steps, error } = await (await call('GET', `.${path}`)).json();
    const failed = steps.filter((step) => step.outcome !== 'done').length;
    if (error) return `Run ${id} has failed: ${error}`;
    if (steps.length) return `Run ${id}: ${steps.length - failed} steps done, ${failed} failed.`;
    if (state !== 'running') return `Run ${id} had nothing to do.`;
    await new Promise((later) => setTimeout(later, 500));
  }
}

async function act(button) {
  const [method, path] = button.dataset.request.split(' ');
  const url = new URL(path, location.href);
  const body = button.dataset.title && (await confirmWithReason(button));
  if (button.dataset.title && !body) return;
  if (body && method === 'DELETE') url.searchParams.set('reason', body.reason);
  say('Working…');
  const response = await call(method, url, method === 'DELETE' ? undefined : body);
  const answer = button.dataset.done ?? (await outcomeOfRun(response.headers.get('location')));
  getSelection().removeAllRanges();
  await refresh();
  say(answer);
  hideAnswer = setTimeout(() => say(''), ANSWER_MS);
}

document.addEventListener('click', ({ target }) => {
  if (target === message) say('');
  if (!target.dataset?.request) return;
  act(target).catch((error) => say(error instanceof TypeError ? NO_ANSWER : error.message));
});

setInterval(() => {
  if (document.hidden || !document.querySelector('[data-live]')) return;
  refresh().then(() => message.textContent === NO_ANSWER && say(''), () => say(NO_ANSWER));
}, REFRESH_MS);

document.documentElement.classList.add('script');
