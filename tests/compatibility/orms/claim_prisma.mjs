// Claims each argument with the Prisma recipe. See ../orms.rs.
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./prisma/client/index.js";
import { claim } from "./recipe.mjs";

const prisma = new PrismaClient({
  adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }),
  // The defaults are too short for a busy machine.
  transactionOptions: { maxWait: 60_000, timeout: 60_000 },
});
const sqlState = (error) => error.meta?.driverAdapterError?.cause.originalCode ?? error;
for (const eventId of process.argv.slice(2)) {
  const outcome = prisma.$transaction(async (tx) => {
    const isNew = await claim(tx, eventId, eventId === "pending" ? null : new Date());
    await tx.processedEvent.findUniqueOrThrow({ where: { eventId } });
    return isNew ? "processed" : "duplicate";
  });
  console.log(await outcome.catch(sqlState));
}
await prisma.$disconnect();
