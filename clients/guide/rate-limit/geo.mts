import { Client } from "sidelock";

await using permit = await new Client().lock("calls/geo", { limit: 3, minHoldMs: 1000, waitMs: 60_000 });
const answer = await fetch(process.env.GEO_URL!, { signal: permit.signal }); // a lost permit ends the call
console.log(answer.status);
