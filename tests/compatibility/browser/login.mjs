// Logs in through the browser's own challenge, which a header set by a test would skip. The
// arguments are the page's address, a token that reads, and one that changes.
import assert from 'node:assert/strict';
import { browser, follow, open, press } from './browser.mjs';

const [readToken, adminToken] = process.argv.slice(3);

// Playwright fills in the browser's dialog with these, if the browser shows one.
const dialog = (password) => ({ httpCredentials: { username: 'anyone', password } });

try {
  const admin = await open(dialog(adminToken));
  assert.equal(await admin.title(), 'inboxd: healthy');
  await press(admin, '#run', 'without any steps', 'a test');
  await follow(admin, 'tbody a', '/inbox');
  assert.equal(await admin.textContent('h1'), 'inbox');

  const reader = await open(dialog(readToken));
  assert.equal(await reader.title(), 'inboxd: healthy');
  assert.equal(await reader.locator('button:visible').count(), 0);

  const bookmark = await open({ httpCredentials: undefined }, `anyone:${adminToken}@`);
  await press(bookmark, '#run', 'without any steps', 'a test');
} finally {
  await browser.close();
}
