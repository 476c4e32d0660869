// Uses the page of a service without tokens. The arguments are its address, and the key of a
// stored message.
import assert from 'node:assert/strict';
import { browser, follow, inspect, open } from './browser.mjs';

const [address, key] = process.argv.slice(2);
const refusal = '.notice:has-text("Messages and the history need a token")';

try {
  const page = await open({ httpCredentials: undefined });
  assert.equal(await page.textContent('h1'), 'Healthy');
  assert.ok(await page.isVisible(refusal));
  assert.equal(await page.locator('li, [name=key]').count(), 0, 'events or the search');
  await inspect(page, 'anonymous-overview');

  await follow(page, 'tbody a', '/inbox');
  assert.ok(await page.isVisible('text=Finding a message needs a token'));
  await follow(page, 'text=history of this inbox', '/history');
  assert.ok(await page.isVisible(refusal));

  await page.goto(`${address}/message?key=${key}`);
  assert.ok(await page.isVisible(refusal));
  assert.equal(await page.locator('dd').count(), 0);
  await inspect(page, 'anonymous-message');
} finally {
  await browser.close();
}
