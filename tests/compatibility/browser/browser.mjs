// A real browser for the page whose address is the first argument. SCREENSHOTS names a folder for
// pictures of each view, and TOKEN is the default password. WINDOW opens a window on DISPLAY.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const require = createRequire('/var/tmp/inboxd-browser/');
const { chromium } = require('playwright-core');
const axe = require.resolve('axe-core');
const token = process.env.TOKEN;

const quiet = [
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
  '--no-first-run',
];
// A browser sends fewer headers to a site that is neither localhost nor served over TLS.
const remoteName = ['--host-resolver-rules=MAP inboxd.test 127.0.0.1', '--no-proxy-server'];
const onX11 = process.env.WINDOW ? ['--ozone-platform=x11'] : [];
export const browser = await chromium.launch({
  executablePath: '/usr/bin/chromium',
  headless: !process.env.WINDOW,
  args: ['--no-sandbox', '--disable-gpu', '--disable-quic', ...quiet, ...remoteName, ...onX11],
});

// Opens the page. With a `login` such as `user:password@`, that is a part of the address.
export async function open(options, login = '', address = process.argv[2]) {
  const context = await browser.newContext({
    httpCredentials: token && { username: 'anyone', password: token },
    ...options,
  });
  const page = await context.newPage();
  page.on('request', (request) => {
    assert.match(request.url().replace(login, ''), new RegExp(`^(${address}|data:)`));
  });
  page.on('pageerror', (error) => assert.fail(error));
  await page.goto(address.replace('//', `//${login}`));
  return page;
}

// The present view must be accessible and fit the window: light, dark and narrow.
export async function inspect(page, name) {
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
export async function press(page, button, answer, reason) {
  await page.press(button, 'Enter');
  await page.keyboard.type(`${reason}\n`);
  await page.waitForSelector(`#message:has-text("${answer}")`);
}

export async function follow(page, link, path) {
  await page.click(link);
  await page.waitForURL(({ pathname }) => pathname === path);
}
