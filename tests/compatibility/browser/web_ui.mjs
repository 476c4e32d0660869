// Uses the page as an operator does. The arguments are its address, the URL of the database, and
// the key of a stored message.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { browser, follow, inspect, open, press } from './browser.mjs';

const [database, key] = process.argv.slice(3);

try {
  const still = await open({ javaScriptEnabled: false });
  assert.equal(await still.textContent('h1'), 'Healthy');
  assert.ok(await still.isVisible('tbody .strip .today'));
  assert.ok(!(await still.isVisible('button')), 'a button without a script');

  const unanswered = await open({});
  await unanswered.route('**/*', () => {});

  const loggedOut = await open({});
  await loggedOut.route('**/*', (route) => route.fulfill({ status: 401, body: 'Sign in' }));

  const page = await open({});
  await press(page, '#run', 'without any steps', 'a test');
  await press(page, '#pause', 'is paused', 'upgrade');
  await page.waitForSelector('.notice:has-text("upgrade")');
  await press(page, '#resume', 'has resumed', 'upgraded');

  await page.fill('[name=key]', key);
  await follow(page, 'text=Find message', '/message');
  await page.waitForSelector('dd:has-text("2027-03-01")');
  await inspect(page, 'message');
  await press(page, 'text=Forget…', 'Deleted the message', 'replay');
  await page.waitForSelector('.notice:has-text("no message with this key")');

  await follow(page, '.home', '/');
  const incident = 'alter table inbox disable trigger inboxd_guard; truncate inbox';
  execFileSync('psql', ['-X', database, '-c', incident]);
  await page.waitForSelector('h1:has-text("Failing")');
  await inspect(page, 'overview');

  await follow(page, 'tbody a', '/inbox');
  await press(page, 'tr:has(th:has-text("Mon 1 Mar")) button', 'is kept until you release', 'audit');
  await page.waitForSelector('tr:has-text("held") + tr:has-text("Reason: audit")');
  await inspect(page, 'inbox');
  await press(page, 'text=Release…', 'Released the retention hold', 'done');
  await press(page, 'text=Acknowledge…', 'Acknowledged', 'only tests');
  await page.waitForSelector('.hero.healthy');

  await follow(page, 'text=history of this inbox', '/history');
  const events = [
    'processed twice',
    'Tue 2 Mar are gone',
    'Problem ended after',
    'admin: “replay”',
  ];
  for (const text of events) {
    await page.waitForSelector(`li:has-text("${text}")`);
  }
  await inspect(page, 'history');
  await follow(page, 'li:has-text("Repaired") a', '/run');
  await page.waitForSelector('li:has-text("repair the guard")');
  await inspect(page, 'run');

  await unanswered.waitForSelector('#message:has-text("is not responding")');
  await loggedOut.waitForSelector('#message:has-text("reload the page")');
} finally {
  await browser.close();
}
