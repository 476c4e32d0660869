// Presses buttons after PostgreSQL has stopped. The argument is the page's address.
import assert from 'node:assert/strict';
import { browser, follow, inspect, open, press } from './browser.mjs';

try {
  const page = await open({});
  await follow(page, 'tbody a', '/inbox');
  for (const button of ['#pause', '#run', 'text=Hold… >> nth=0']) {
    await press(page, button, 'The request failed', 'upgrade');
    assert.match(await page.textContent('#result'), /connect to [^]*\nNothing has changed\.$/);
    if (button === '#pause') await inspect(page, 'no-connection');
    await page.click('#close');
  }
} finally {
  await browser.close();
}
