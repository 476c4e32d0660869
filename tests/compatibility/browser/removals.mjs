// Removes a partition with "Run maintenance". The argument is the page's address. The removal of
// 1 March is due, and the schedule would make it tomorrow.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { browser, follow, inspect, open, press } from './browser.mjs';

const [address] = process.argv.slice(2);
const row = (day) => `tr:has(th:has-text("${day}"))`;
const tablesIn = (text) => text.match(/inbox_2027_\d\d_\d\d/g);

const page = await open({});
const watcher = await open({});
await follow(watcher, 'tbody a', '/inbox');
await watcher.focus(`${row('Wed 3 Mar')} button`);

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
