// Removes a partition with "Run maintenance". The arguments are the page's address, and the URL of
// the database. The removal of 1 March is due, and the schedule would make it tomorrow.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { browser, follow, inspect, open, press } from './browser.mjs';

const [address, database] = process.argv.slice(2);
const sql = (statement) => String(execFileSync('psql', ['-XAt', database, '-c', statement])).trim();
const row = (day) => `tr:has(th:has-text("${day}"))`;
const tablesIn = (text) => text.match(/inbox_2027_\d\d_\d\d/g);

const page = await open({});
const watcher = await open({});
await follow(watcher, 'tbody a', '/inbox');
await watcher.focus(`${row('Wed 3 Mar')} button`);

await test('a long dialog opens at its beginning on a phone', async () => {
  const phone = await open({ viewport: { width: 360, height: 280 } });
  await phone.click('#run');
  const { scrollTop, isLong } = await phone.$eval('dialog', (dialog) => ({
    scrollTop: dialog.scrollTop,
    isLong: dialog.scrollHeight > dialog.clientHeight,
  }));
  await phone.close();
  assert.deepEqual({ scrollTop, isLong }, { scrollTop: 0, isLong: true });
});

await test('a pause that ends while the dialog is open lets the run remove nothing', async () => {
  await press(page, '#pause', 'Inserts are not affected', 'upgrade');
  await page.click('#run');
  assert.equal(await page.textContent('#outlook'), 'It will remove no partition.');

  sql('update inboxd.pause set until = now()');
  await page.waitForSelector('#resume', { state: 'detached' });
  await page.fill('[name=reason]', 'a test');
  await page.click('#confirm');
  await page.waitForSelector('#message:has-text("has finished")');
  assert.doesNotMatch(await page.textContent('#message'), /Dropped/);
  assert.equal(await page.textContent('#outlook'), 'It will remove no partition.');
  assert.equal(sql("select count(*) from inbox where inbox_day = '2027-03-01'"), '1');
});

await test('the result and the history name a failed drop and the detached partition', async () => {
  sql('create view report as table inbox_2027_03_01');
  await press(page, '#run', 'FAILED', 'a test');
  const result = await page.textContent('#message');
  assert.match(result, /Detached \w+\.inbox_2027_03_01, but did not finish/);
  assert.match(result, /drop \w+\.inbox_2027_03_01: FAILED: .*view public\.report depends/);
  await inspect(page, 'failed-step');

  // The only step of the second attempt fails.
  await page.click('#close');
  await press(page, '#run', 'FAILED', 'a test');
  await follow(page, 'text=All events', '/history');
  const failures = page.locator('li:has-text("could not drop inbox_2027_03_01")');
  const [second, first] = await failures.allInnerTexts();
  assert.match(first, /detached inbox_2027_03_01 of inbox; could not drop[^]*report depends/);
  assert.match(second, /run \d+: could not drop[^]*report depends/);
  await inspect(page, 'failed-history');

  await failures.last().locator('a').click();
  await page.waitForSelector('.notice:has-text("Detached inboxd_partitions.inbox_2027_03_01")');
  await inspect(page, 'failed-run');
  await follow(page, '.home', '/');
  sql('drop view report');
});

await test('the dialog names the partitions that the run will remove', async () => {
  await page.click('#run');
  assert.deepEqual(tablesIn(await page.textContent('dialog')), ['inbox_2027_03_01']);
  await inspect(page, 'run-dialog');
});

await test('the result names the partitions that the run has removed', async () => {
  await page.fill('[name=reason]', 'a test');
  await page.click('#confirm');
  await page.waitForSelector('#message:has-text("has finished")');
  assert.deepEqual(tablesIn(await page.textContent('#message')), ['inbox_2027_03_01']);
  await inspect(page, 'run-result');
});

await test('the focus stays on its day when an earlier row goes', async () => {
  await watcher.waitForSelector(row('Mon 1 Mar'), { state: 'detached' });
  const subject = await watcher.evaluate(() => document.activeElement.dataset.subject);
  assert.match(subject, /inbox_2027_03_03/);
});

await test('the page of a run cites only a pause that the run has met', async () => {
  const runWithoutSteps = async () => {
    await press(page, '#run', 'without any steps', 'a test');
    return (await page.textContent('#message')).match(/run (\d+)/)[1];
  };
  const earlier = await runWithoutSteps();
  await press(page, '#pause', 'Inserts are not affected', 'upgrade');
  const later = await runWithoutSteps();
  for (const id of [earlier, later]) {
    await page.goto(`${address}/run?id=${id}`);
    assert.equal((await page.textContent('.notice')).includes('paused'), id === later);
  }
});

await browser.close();
