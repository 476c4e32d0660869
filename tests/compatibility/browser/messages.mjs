// Searches for a message. The arguments are the page's address, the key, and a file that receives
// the visible text of the result.
import { writeFileSync } from 'node:fs';
import { browser, open } from './browser.mjs';

const [key, file] = process.argv.slice(3);

try {
  const page = await open();
  await page.locator('[name=key]').first().fill(key);
  await page.keyboard.press('Enter');
  await page.waitForURL(({ pathname }) => pathname === '/message');
  writeFileSync(file, (await page.innerText('main')).replace(/\s+/g, ' '));
} finally {
  await browser.close();
}
