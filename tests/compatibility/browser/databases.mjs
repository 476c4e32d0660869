// Goes from the overview of many databases to one problem and its remedy. The arguments are the
// page's address and the number of databases. shard_000 is healthy, the servers of shard_001 and
// shard_002 are down, and shard_003 was dropped.
import assert from 'node:assert/strict';
import { browser, follow, inspect, open, press } from './browser.mjs';

try {
  const page = await open({});
  assert.equal(await page.textContent('h1'), 'Failing');
  assert.equal(await page.locator('tbody tr').count(), Number(process.argv[3]));
  assert.match(await page.textContent('tbody tr'), /shard_001\s+The database cannot be reached/);
  const stopped = await page.textContent('article:has(a:text("shard_001"))');
  assert.match(stopped, /databases?\s+at 127\.0\.0\.1:\d+\s+· since .*\d\d:\d\d UTC/);
  assert.match(stopped, /Connection refused/);
  assert.doesNotMatch(stopped, /shard_002/, 'it is on another server');
  assert.match(await page.textContent('article:has(a:text("shard_003"))'), /does not exist/);
  await inspect(page, 'databases');

  await follow(page, 'article a:text("shard_001")', '/databases/shard_001/');
  assert.match(await page.textContent('header'), /shard_001/);
  assert.match(await page.textContent('article'), /connect to 127[^]*server is running/);
  await inspect(page, 'database-down');

  await follow(page, 'text=All databases', '/');
  await follow(page, 'tbody a:text("shard_000")', '/databases/shard_000/');
  await press(page, '#run', 'Maintenance run ', 'a test');
  await follow(page, 'tbody a', '/databases/shard_000/inbox');
} finally {
  await browser.close();
}
