// Logs in through the browser's own password prompt. The prompt is not a part of the page, so the
// browser gets a window on a private X server, and xdotool presses the keys. The arguments are the
// page's address, a token that reads, and one that changes.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';

const [address, readToken, adminToken] = process.argv.slice(2);

// The server chooses a free display.
const xServer = spawn('Xvfb', ['-displayfd', '1', '-nolisten', 'tcp']);
process.on('exit', () => xServer.kill());
const [display] = await once(xServer.stdout, 'data');
process.env.DISPLAY = `:${Number(display)}`;
process.env.WINDOW = 'yes';
const { browser, follow, open, press } = await import('./browser.mjs');

// Does something that loads a page. A prompt is open once the blank page behind it has loaded.
async function loading(page, action) {
  await Promise.all([page.waitForEvent('load'), action()]);
}
const hasPrompt = async (page) => (await page.innerText('body')) === '';
// Playwright reports a navigation that ends at a prompt as an error.
const visit = (page) => loading(page, () => page.goto(address).catch(() => {}));
// Nothing shows when the prompt has got the focus.
const xdotool = (...command) => execFileSync('xdotool', ['sleep', '2', ...command]);
const type = (page, keys) => loading(page, () => xdotool('type', '--', keys));
const cancel = (page) => loading(page, () => xdotool('key', 'Escape'));

try {
  const page = await browser.newPage();
  await visit(page);
  assert.ok(await hasPrompt(page));
  await cancel(page);
  assert.equal(await page.textContent('h1'), 'Unauthorized');
  assert.match(await page.textContent('.notice'), /reload the page, and enter the token/);

  await visit(page);
  await type(page, 'anyone\ta-wrong-token\n');
  assert.ok(await hasPrompt(page), 'the browser asks again');

  // The user name may stay empty.
  await type(page, `\t${adminToken}\n`);
  assert.equal(await page.title(), 'inboxd: healthy');
  await press(page, '#run', 'without any steps', 'a test');
  await follow(page, 'tbody a', '/inbox');
  assert.equal(await page.textContent('h1'), 'inbox');

  // Playwright answers the challenge with these, and shows no prompt.
  const reader = await open({ httpCredentials: { username: 'anyone', password: readToken } });
  assert.equal(await reader.title(), 'inboxd: healthy');
  assert.equal(await reader.locator('button:visible').count(), 0);

  const bookmark = await open({ httpCredentials: undefined }, `anyone:${adminToken}@`);
  await press(bookmark, '#run', 'without any steps', 'a test');
} finally {
  await browser.close();
  xServer.kill();
}
