// An idempotent consumer that uses node-postgres. Each command-line argument is a message id, and
// simulates one delivery from a broker:
//
//   node consumer.mjs 0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10
import pg from "pg";

const CLAIM = "insert into inbox (message_id, topic) values ($1, $2) on conflict do nothing";

/** Does the work of a message once. If this throws, retry or exit. Otherwise acknowledge. */
async function processMessage(pool, messageId, topic, work) {
  const client = await pool.connect();
  try {
    await client.query("begin");
    const { rowCount } = await client.query(CLAIM, [messageId, topic]);
    const isNew = rowCount === 1;
    if (isNew) await work(client);
    const { command } = await client.query("commit");
    if (command !== "COMMIT") throw new Error("the work caught a database error");
    client.release();
    return isNew;
  } catch (error) {
    client.release(error); // closes the connection, and with it the transaction
    throw error;
  }
}

const pool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  maxLifetimeSeconds: 3600, // a connection's memory on the server grows with each day
});
for (const messageId of process.argv.slice(2)) {
  const isNew = await processMessage(pool, messageId, "orders", async (client) => {
    // Your statements, in the same transaction.
  });
  console.log(isNew ? "processed" : "duplicate");
}
await pool.end();
