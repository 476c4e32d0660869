// Looks for pages that mislead, or that lead nowhere. The arguments are the address of a healthy
// service, the URL of its database for a superuser, and the addresses of three other services.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { browser, follow, open, press } from './browser.mjs';

const [address, database, withoutInbox, withoutDatabase, withoutTokens] = process.argv.slice(2);
const sql = (statement) => execFileSync('psql', ['-X', database, '-c', statement]);

await test('"Pause" says that the database cannot be reached', async () => {
  const page = await open({}, '', withoutDatabase);
  await press(page, '#pause', 'Nothing has changed', 'upgrade');
  assert.match(await page.textContent('#message'), /The database cannot be reached/);
});

await test('the pages for 401 and 403 link only to the health status', async () => {
  const wrongToken = { httpCredentials: { username: 'a', password: 'a-wrong-token' } };
  const viaProxy = { extraHTTPHeaders: { 'x-forwarded-for': '192.0.2.1' } };
  for (const [page, heading] of [
    [await open(wrongToken), 'Unauthorized'],
    [await open(viaProxy, '', withoutTokens), 'Forbidden'],
  ]) {
    assert.equal(await page.textContent('h1'), heading);
    assert.equal(await page.locator('a').count(), 1);
    await follow(page, 'a', '/healthz');
    assert.match(await page.textContent('body'), /"status"/);
  }
});

await test('a database without an inbox is not called unavailable', async () => {
  const page = await open({}, '', withoutInbox);
  assert.equal(await page.textContent('h1'), 'No inbox yet');
  assert.doesNotMatch(await page.textContent('main'), /unavailable|last known|not yet read/);
});

await test('a name at the start of a sentence keeps its spelling', async () => {
  const page = await open({});
  await page.goto(`${address}/history?inbox=nope`);
  assert.match(await page.textContent('.notice'), /^public\.nope is not an inbox/);
});

await test('a result shows commands as code, and has a close button', async () => {
  const page = await open({});
  await page.route('**/v1/pause*', (route) => route.fulfill({ body: 'Run `inboxd resume`.' }));
  await press(page, '#pause', 'inboxd resume', 'upgrade');
  assert.equal(await page.innerHTML('#result'), 'Run <code>inboxd resume</code>.');
  await page.click('#close');
  assert.ok(!(await page.isVisible('#message')));
});

await test('the history shows the present status, or none', async () => {
  const page = await open({});
  await follow(page, 'text=All events', '/history');
  const colour = () => page.$eval('.home .dot', (dot) => getComputedStyle(dot).backgroundColor);
  const green = await colour();

  await page.route('**/*', (route) => route.abort());
  await page.waitForSelector('#message:has-text("is not responding")');
  assert.notEqual(await colour(), green);

  sql('alter role app nologin');
  sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'");
  await page.unroute('**/*');
  await page.waitForSelector('.home .dot.failing');
  assert.ok(!(await page.isVisible('#message')));
  assert.equal(await page.textContent('h1'), 'History');
});

await browser.close();
