// Reads pages without changing anything. The arguments are the page's address, and the key of a
// message whose topic has two lines. The partition of 1 March has a hold with a long reason.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { browser, follow, inspect, open } from './browser.mjs';

const [address, key] = process.argv.slice(2);

async function openOnPhone(path) {
  const page = await open({ viewport: { width: 360, height: 800 } });
  await page.goto(address + path);
  return page;
}

// The dates in a table that take more than one line.
function brokenDates(table) {
  const broken = [];
  const texts = document.createTreeWalker(table, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const date = texts.currentNode.data.match(/\w{3} \d+ Mar( \d\d:\d\d)?|2027-\d\d-\d\d/);
    if (!date) continue;
    const range = new Range();
    range.setStart(texts.currentNode, date.index);
    range.setEnd(texts.currentNode, date.index + date[0].length);
    if (range.getClientRects().length > 1) broken.push(date[0]);
  }
  return broken;
}

await test('the time in the header advances only with the content of the page', async () => {
  const advances = async (path) => {
    const page = await openOnPhone(path);
    const time = () => page.getAttribute('#age', 'datetime');
    const first = await time();
    // The second request shows that the first answer has been applied.
    for (let refreshes = 0; refreshes < 2; refreshes += 1) await page.waitForRequest(/^http/);
    const result = [path, (await time()) !== first, await page.isVisible('#age')];
    assert.match(await page.textContent('#age'), /as of .*\d\d:\d\d:\d\d UTC/);
    await page.close();
    return result;
  };
  const paths = ['/', `/message?key=${key}`, '/history', '/run?id=1'];
  const expected = paths.map((path) => [path, path === '/', true]);
  assert.deepEqual(await Promise.all(paths.map(advances)), expected);
});

await test('a value keeps its line breaks', async () => {
  const page = await openOnPhone(`/message?key=${key}`);
  assert.equal(await page.innerText('dd:has-text("first line")'), 'first line\n  second line');
  await inspect(page, 'lines');
});

const page = await open({});
await follow(page, 'tbody a', '/inbox');

await test('the page of an inbox names the next run', async () => {
  assert.match(await page.innerText('main'), /Next scheduled run: Wed 3 Mar 03:00/);
});

await test('a long reason breaks no date', async () => {
  await inspect(page, 'long-reason');
  const atEachWidth = async () => {
    const broken = {};
    for (const width of [360, 800, 1200]) {
      await page.setViewportSize({ width, height: 800 });
      broken[width] = await page.$eval('tbody', brokenDates);
    }
    return broken;
  };
  // A phone is too narrow for some dates anyway. No refresh may bring the reason back.
  await page.route('**/*', () => {});
  const withReason = await atEachWidth();
  await page.$eval('td :text("The auditors")', (reason) => reason.remove());
  assert.deepEqual(withReason, await atEachWidth());
  assert.deepEqual(withReason[1200], []);
});

await browser.close();
