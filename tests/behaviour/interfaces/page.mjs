// Uses the page as an operator does. The arguments are its address, the URL of the database, and
// the key of a stored message. SCREENSHOTS names a folder for pictures of each view.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const require = createRequire('/var/tmp/inboxd-browser/');
const { chromium } = require('playwright-core');
const axe = require.resolve('axe-core');
const [address, database, key] = process.argv.slice(2);

const quiet = [
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
  '--no-first-run',
];
const browser = await chromium.launch({
  executablePath: '/usr/bin/chromium',
  args: ['--no-sandbox', '--disable-gpu', '--disable-quic', ...quiet],
});

async function open(options) {
  const context = await browser.newContext(options);
  const page = await context.newPage();
  page.on('request', (request) => assert.match(request.url(), new RegExp(`^(${address}|data:)`)));
  page.on('pageerror', (error) => assert.fail(error));
  await page.goto(address);
  return page;
}

// The present view must be accessible and fit the window: light, dark and narrow.
async function inspect(page, name) {
  // A hidden page does not refresh itself under the checker.
  await page.evaluate(() => {
    Object.defineProperty(document, 'hidden', { value: true, configurable: true });
  });
  await page.evaluate(readFileSync(axe, 'utf8'));
  for (const [colorScheme, width] of [['light', 360], ['dark', 1200], ['light', 1200]]) {
    const look = `${name}-${colorScheme}-${width}`;
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    const { violations } = await page.evaluate(() => window.axe.run({ preload: false }));
    assert.deepEqual(violations.map(({ id, nodes }) => [look, id, nodes[0].html]), []);
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(overflow <= 0, `${look} is ${overflow} pixels too wide`);
    const folder = process.env.SCREENSHOTS;
    if (folder) await page.screenshot({ path: `${folder}/${look}.png`, fullPage: true });
  }
  await page.evaluate(() => delete document.hidden);
}

// Presses a button with the keyboard alone, and waits for the answer.
async function press(page, button, answer, reason) {
  await page.press(button, 'Enter');
  if (reason) await page.keyboard.type(`${reason}\n`);
  await page.waitForSelector(`#message:has-text("${answer}")`);
}

async function follow(page, link, path) {
  await page.click(link);
  await page.waitForURL(({ pathname }) => pathname === path);
}

try {
  const still = await open({ javaScriptEnabled: false });
  assert.equal(await still.textContent('h1'), 'Healthy');
  assert.ok(await still.isVisible('tbody .strip .today'));
  assert.ok(!(await still.isVisible('button')), 'a button without a script');

  const unanswered = await open({});
  await unanswered.route('**/*', () => {});

  const page = await open({});
  await press(page, '#run', 'had nothing to do');
  await press(page, '#pause', 'is paused', 'upgrade');
  await page.waitForSelector('.notice:has-text("upgrade")');
  await press(page, '#resume', 'is resumed');

  await page.fill('[name=key]', key);
  await follow(page, 'text=Find message', '/message');
  await page.waitForSelector('dd:has-text("2027-03-01")');
  await inspect(page, 'message');
  await press(page, 'text=Forget…', 'is forgotten', 'replay');
  await page.waitForSelector('.notice:has-text("unknown")');

  await follow(page, '.home', '/');
  const incident = 'alter table inbox disable trigger inboxd_guard; truncate inbox';
  execFileSync('psql', ['-X', database, '-c', incident]);
  await page.waitForSelector('h1:has-text("Failing")');
  await inspect(page, 'overview');

  await follow(page, 'tbody a', '/inbox');
  await press(page, 'tr:has-text("Mon 1 Mar") button', 'is on hold', 'audit');
  await page.waitForSelector('td:has-text("held audit")');
  await inspect(page, 'inbox');
  await press(page, 'text=Release…', 'may expire', 'done');
  await press(page, 'text=Acknowledge…', 'is accepted', 'only tests');
  await page.waitForSelector('.hero.healthy');

  await follow(page, 'text=its history', '/history');
  for (const text of ['processed twice', 'Tue 2 Mar are gone', 'Ended after', 'local: “replay”']) {
    await page.waitForSelector(`li:has-text("${text}")`);
  }
  await inspect(page, 'history');
  await follow(page, 'li:has-text("Repaired") a', '/run');
  await page.waitForSelector('td:has-text("repair the guard")');
  await inspect(page, 'run');

  await unanswered.waitForSelector('#message:has-text("does not answer")');
} finally {
  await browser.close();
}
