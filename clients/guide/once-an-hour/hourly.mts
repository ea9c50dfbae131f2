import { appendFile } from "node:fs/promises";
import { Client, LockError } from "sidelock";

try {
  const hour = await new Client().lock("hourly/report", { durable: true, ttlMs: 3_600_000 });
  await appendFile("report.txt", "report\n").catch(async (error) => {
    await hour.release(); // another machine can try now
    throw error;
  });
  console.log("ran");
} catch (error) {
  if (!(error instanceof LockError) || error.code !== "lock-held") throw error;
  console.log("skipped");
}
