// Another table of the application, which `drizzle-kit push` must still create.
import { integer, pgTable } from "drizzle-orm/pg-core";

export const orders = pgTable("orders", { id: integer("id") });
export * from "./sequence.js";
