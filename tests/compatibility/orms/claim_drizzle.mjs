// Claims each argument with the Drizzle recipe. See ../orms.rs.
import assert from "node:assert/strict";
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import { claim, processedEvents } from "./recipe.mjs";

const db = drizzle(process.env.DATABASE_URL);
for (const eventId of process.argv.slice(2)) {
  const outcome = db.transaction(async (tx) => {
    const isNew = await claim(tx, eventId, eventId === "pending" ? null : new Date());
    assert.equal(await tx.$count(processedEvents, eq(processedEvents.eventId, eventId)), 1);
    return isNew ? "processed" : "duplicate";
  });
  console.log(await outcome.catch((error) => error.cause?.code ?? error));
}
await db.$client.end();
