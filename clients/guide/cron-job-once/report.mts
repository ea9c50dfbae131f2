import { appendFile } from "node:fs/promises";
import { Client, LockError } from "sidelock";

try {
  await using held = await new Client().lock("cron/report", { minHoldMs: 30_000 });
  held.check(); // throws if the lock may be lost
  await appendFile("report.txt", `report, token ${held.token}\n`);
  console.log("ran");
} catch (error) {
  if (!(error instanceof LockError) || error.code !== "lock-held") throw error;
  console.log("skipped");
}
