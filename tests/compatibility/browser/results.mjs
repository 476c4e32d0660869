// Presses buttons on a phone while others change the inbox too. The arguments are the page's address,
// the key of a message of 1 March, and the output of `inboxd hold --help` and `release --help`.
import assert from 'node:assert/strict';
import { browser, follow, inspect, open, press } from './browser.mjs';

const [address, key, help] = process.argv.slice(2);
const phone = { viewport: { width: 360, height: 800 } };
const firstDay = 'tr:has(th:has-text("Mon 1 Mar"))';
const oneLine = (text) => text.trim().replace(/\s+/g, ' ');

async function api(method, path, body) {
  const headers = {
    authorization: `Bearer ${process.env.TOKEN}`,
    'content-type': 'application/json',
  };
  const response = await fetch(address + path, { method, headers, body: JSON.stringify(body) });
  assert.ok(response.ok, path);
  return response.json().catch(() => undefined);
}

// Opens a button's dialog, which must describe the command as its help does.
async function openDialog(page, button) {
  await page.click(button);
  const effect = oneLine(await page.textContent('#effect'));
  assert.ok(effect && oneLine(help).includes(effect), effect);
}

async function confirm(page, reason, answer) {
  await page.fill('[name=reason]', reason);
  await page.click('#confirm');
  await page.waitForSelector(`#message:has-text('${answer}')`);
}

try {
  const page = await open(phone);

  // A double click opens one dialog, and a blank reason does not confirm it.
  await page.dblclick('#run');
  await page.fill('[name=reason]', '  ');
  await page.click('#confirm');
  assert.ok(await page.isVisible('dialog'));
  await confirm(page, 'deployment', 'without any steps');
  const { items: events } = await api('GET', '/v1/events');
  const starts = events.filter((event) => event.description.startsWith('start maintenance run'));
  assert.deepEqual(starts.map((event) => event.reason), ['deployment']);

  // The page shows a pause that begins while the user types, and keeps the text and the cursor.
  await page.click('[name=key]');
  await page.keyboard.type('ac');
  await page.keyboard.press('ArrowLeft');
  await api('PUT', '/v1/pause?reason=move', { until: '2027-03-03T12:00:00Z' });
  await page.waitForSelector('.notice:has-text("move")');
  await page.keyboard.type('b');
  assert.equal(await page.inputValue('[name=key]'), 'abc');

  await press(page, '#run', 'Maintenance is paused until Wed 3 Mar 12:00', 'try');
  await press(page, '#pause', 'This shortens an earlier pause', 'upgrade');
  assert.match(await page.textContent('#message'), /replaces the earlier one, which was "move"/);
  await press(page, '#resume', 'has resumed', 'upgraded');

  await follow(page, 'tbody a', '/inbox');
  assert.ok(await page.isVisible(`${firstDay} td:has-text("Mar 03:00")`), 'the removal date');
  await openDialog(page, `${firstDay} button`);
  await inspect(page, 'dialog');
  await api('PUT', '/v1/inboxes/inbox/partitions/2027-03-01/hold?reason=first');
  await confirm(page, 'second', 'which was "first"');

  const message = await open(phone);
  await message.goto(`${address}/message?key=${key}`);
  assert.ok(await message.isVisible('text=which has a retention hold'));
  assert.equal(await message.locator('text=Forget…').count(), 0);
  await inspect(message, 'held-message');

  await openDialog(page, 'text=Release…');
  await api('DELETE', '/v1/inboxes/inbox/partitions/2027-03-01/hold');
  await confirm(page, 'done', 'has no retention hold');
  assert.match(await page.textContent('#message'), /Nothing has changed/);

  // The error of a request that got no answer outlasts the next refreshes.
  await page.route('**/v1/**', (route) => route.abort(), { times: 1 });
  await press(page, '#pause', 'may have taken effect', 'upgrade');
  for (let refreshes = 0; refreshes < 2; refreshes += 1) await page.waitForResponse(page.url());
  assert.match(await page.textContent('#message'), /may have taken effect/);
} finally {
  await browser.close();
}
