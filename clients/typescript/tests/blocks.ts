// Which blocks share an owner, and how a block ends. Asks the sidecar in SIDELOCK_URL; prints the token of a lock.
import assert from "node:assert/strict";
import { once } from "node:events";
import { Client, type Lock } from "sidelock";
import { stranger } from "./stranger.js";

const client = new Client();
const owner = async (name: string) => (await client.read(`blocks/${name}`)).holders[0]?.owner;
const inner = (name: string) => client.withLock(`blocks/${name}`, {}, () => owner(name));
const returned = async (name: string) => inner(name);

await client.withLock("blocks/outer", {}, async (held) => {
  const outer = await owner("outer");
  assert.equal(await inner("awaited"), outer);
  assert.equal(await returned("returned"), outer);
  assert.equal(await client.withLock("blocks/middle", {}, () => inner("deep")), outer);

  const [first, parallel] = await Promise.all([inner("a"), inner("b")]);
  assert.equal(first, outer);
  const inTimer = await new Promise((resolve) => setTimeout(() => inner("timer").then((it) => resolve(it))));
  const started = inner("started");
  await owner("outer");
  assert.equal(new Set([outer, parallel, inTimer, await started]).size, 4);
  console.log("token", held.token);
});

async function lose(held: Lock): Promise<void> {
  await Promise.all([once(held.signal, "abort"), stranger.release(held.claimId)]);
}
const fail = () => Promise.reject(new RangeError());

await assert.rejects(client.withLock("blocks/end", {}, fail), RangeError);
await assert.rejects(client.withLock("blocks/end", {}, lose), { code: "claim-lost", reason: "released" });
await assert.rejects(client.withLock("blocks/end", {}, (held) => lose(held).then(fail)), RangeError);
assert.equal(await owner("end"), undefined);

await assert.rejects(client.lock("blocks/bad", { ttlMs: NaN }), /ttlMs/);
await assert.rejects(client.lock("blocks/bad", { reentrant: true }), /withLock/);
