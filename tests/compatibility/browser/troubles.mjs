// Meets what can go wrong around the page. The arguments are its address, the URL of the database
// for a superuser, and the file with the token. The inbox is untested.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { browser, follow, inspect, open } from './browser.mjs';

const [address, database, tokenFile] = process.argv.slice(2);
const howToLogIn = 'enter the token as the password';

try {
  const stranger = await open({ httpCredentials: { username: 'a', password: 'a-wrong-token' } });
  assert.match(await stranger.textContent('.notice'), new RegExp(howToLogIn));
  await inspect(stranger, 'wrong-token');

  const page = await open({});
  await page.goto(`${address}/inboxes/orders`);
  assert.equal(await page.textContent('h1'), 'Not Found');
  assert.equal(await page.textContent('.heading code'), '/inboxes/orders');
  await inspect(page, 'not-found');
  await follow(page, 'text=Go to the overview', '/');

  const untested = '.notice:has-text("has not tested whether inserts work")';
  await page.waitForSelector('h1:text-is("Healthy, but untested")');
  assert.match(await page.textContent(untested), /search_path/);
  await follow(page, 'tbody a', '/inbox');
  assert.ok(await page.isVisible(untested));
  await inspect(page, 'untested');

  const lockOut = `alter role app nologin;
    select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'`;
  for (const statement of lockOut.split(';')) {
    execFileSync('psql', ['-X', database, '-c', statement]);
  }
  await page.waitForSelector('article:has-text("is not permitted to log in")');
  await inspect(page, 'inbox-unavailable');

  writeFileSync(tokenFile, 'a-token-that-has-changed');
  await page.waitForSelector(`#message:has-text("${howToLogIn}")`);
} finally {
  await browser.close();
}
