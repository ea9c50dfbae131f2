// However a lock ends, its work is told or awaited, and only nested calls re-enter. Asks the sidecar in SIDELOCK_URL.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Client, type Lock, type LockError } from "sidelock";
import { stranger } from "./stranger.js";

const client = new Client();
const HOUR_MS = 3_600_000;
const REENTRANT = { reentrant: true, waitMs: Infinity };

function check(title: string, body: (name: string) => Promise<void>): void {
  void test(title, { timeout: 60_000 }, () => body(`work/${process.pid}/${title}`));
}

function gate<T = void>(): { opened: Promise<T>; open: (value: T) => void } {
  let open!: (value: T) => void;
  return { opened: new Promise((resolve) => (open = resolve)), open };
}

async function queued(name: string, count = 1): Promise<void> {
  while ((await client.read(name)).queueLength !== count) await sleep(5);
}

const state = async (name: string) => (await client.read(name)).state;
const aborted = (lock: Lock) => (lock.signal.aborted ? undefined : once(lock.signal, "abort"));
const inTimer = <T>(call: () => Promise<T>) => new Promise<T>((resolve) => setTimeout(() => resolve(call())));

check("resign aborts the signal before the next leader begins", async (name) => {
  const [first, second] = [client.election(name), client.election(name)];
  const held = await first.campaign("first");
  const next = second.campaign("second").then(() => held.signal.reason);
  await queued(name);
  await first.resign();
  assert.equal((await next).reason, "resigned");
  await held.release();
  await second.resign();
});

check("a follow-up that nobody awaits runs after its block", async (name) => {
  const followUp = async () => await client.withLock(name, { waitMs: Infinity }, (held) => held.token);
  const { first, next } = await client.withLock(name, {}, async (held) => {
    const next = followUp();
    await Promise.race([next, queued(name)]);
    return { first: held.token, next };
  });
  assert.ok((await next) > first);
});

check("resign waits for the work of lead", async (name) => {
  const [election, begun, steps] = [client.election(name), gate(), [] as string[]];
  const leading = election.lead("first", {}, async (held) => {
    begun.open();
    await aborted(held);
    steps.push(`last step: ${await client.verify(name, held.token)}`);
    held.check();
  });
  await begun.opened;
  const next = client.election(name).lead("second", {}, () => steps.push("next"));
  await queued(name);
  await election.resign();
  assert.equal(steps[0], "last step: true");
  await Promise.all([leading, next]);
  assert.deepEqual(steps, ["last step: true", "next"]);
});

check("resign inside the work, or in its abort listener, does not wait for it", async (name) => {
  const election = client.election(name);
  const work = async (held: Lock) => {
    const resigned = gate();
    held.signal.addEventListener("abort", () => void election.resign().then(resigned.open));
    await election.resign();
    await resigned.opened;
    return client.verify(name, held.token);
  };
  assert.equal(await election.lead("me", {}, work), true);
  assert.equal(await state(name), "free");
});

check("resign withdraws a campaign that waits", async (name) => {
  const [leader, election] = [await client.lock(name), client.election(name)];
  for (const stand of [() => election.campaign("me"), () => election.lead("me", {}, () => assert.fail("it leads"))]) {
    const withdrawn = assert.rejects(stand(), { code: "campaign-withdrawn", retryable: false });
    await queued(name);
    await assert.rejects(election.campaign("again"), /resign first/);
    await election.resign();
    await Promise.all([withdrawn, queued(name, 0)]);
  }
  await leader.release();
  const held = await election.campaign("me");
  await assert.rejects(election.campaign("again"), /resign first/);
  held.check();
  await election.resign();
});

check("resign at any moment of a campaign leaves no leader", async (name) => {
  const election = client.election(name);
  for (let turns = 0; turns < 40; turns += 1) {
    const campaign = election.campaign("me").then((held) => held.signal, (error) => error.code);
    for (let turn = 0; turn < turns * turns; turn += 1) await nextTurn();
    await election.resign();
    const result = await campaign;
    assert.ok(result === "campaign-withdrawn" || result.aborted);
    await client.withLock(name, { waitMs: Infinity }, () => {});
  }
});

check("the candidate with the higher priority leads first", async (name) => {
  const [leader, order] = [await client.lock(name), [] as number[]];
  const stand = (priority: number) => client.election(name).lead("me", { priority }, () => order.push(priority));
  const low = stand(1);
  await queued(name);
  const high = stand(9);
  await queued(name, 2);
  await Promise.all([leader.release(), low, high]);
  assert.deepEqual(order, [9, 1]);
});

for (const durable of [false, true]) {
  check(`a release from outside stops the block and waits for it (durable: ${durable})`, async (name) => {
    const begun = gate<Lock>();
    let heldAtEnd: boolean | undefined;
    const block = client.withLock(name, { durable }, async (held) => {
      begun.open(held);
      await sleep(HOUR_MS, 0, { signal: held.signal }).finally(async () => (heldAtEnd = await client.verify(name, held.token)));
    });
    const held = await begun.opened;
    await held.release();
    assert.deepEqual([heldAtEnd, held.signal.reason.reason, await state(name)], [true, "released", "free"]);
    await block;
  });
}

check("work that waits for its release from elsewhere ends", async (name) => {
  const ways = ["outside", "durable", "timer", "resign outside", "resign inside"];
  const run = async (way: string) => {
    const [lock, begun] = [`${name}/${way}`, gate<Lock>()];
    const election = client.election(lock);
    const end = (held: Lock) => (way.startsWith("resign") ? election.resign() : held.release());
    const outside = begun.opened.then(end);
    const next = gate<Lock>();
    const seen = next.opened.then((held) => client.withLock(lock, { waitMs: Infinity }, () => held.signal.reason?.reason));
    const work = async (held: Lock) => {
      next.open(held);
      await queued(lock);
      if (way === "timer") await inTimer(() => end(held));
      else if (way === "resign inside") await end(held);
      else await Promise.all([begun.open(held), outside]);
      if (way !== "resign inside") assert.equal(await client.verify(lock, held.token), false);
      return seen;
    };
    return way.startsWith("resign") ? election.lead("me", {}, work) : client.withLock(lock, { durable: way === "durable" }, work);
  };
  assert.deepEqual(await Promise.all(ways.map(run)), ["released", "released", "released", "resigned", "resigned"]);
});

check("a release in a signal handler stops the work", async (name) => {
  const work = async (held: Lock) => {
    process.once("SIGUSR2", () => void held.release());
    process.kill(process.pid, "SIGUSR2");
    await aborted(held);
    return client.verify(name, held.token);
  };
  assert.equal(await client.withLock(name, {}, work), true);
  const plain = await client.lock(name);
  await inTimer(() => plain.release());
  assert.equal(plain.signal.reason.reason, "released");
});

check("work that fails is signalled before the release, and work that succeeds is not", async (name) => {
  const signals: AbortSignal[] = [];
  const work = (held: Lock, part: Promise<unknown>) => Promise.all([signals.push(held.signal), part]);
  await client.withLock(name, {}, (held) => work(held, Promise.resolve()));
  await assert.rejects(client.withLock(name, {}, (held) => work(held, Promise.reject(new RangeError()))), RangeError);
  assert.deepEqual(signals.map((signal) => signal.reason?.reason), [undefined, "released"]);
});

check("work and listeners run in the async context of their own caller", async (name) => {
  const tenant = new AsyncLocalStorage<string>();
  const ends = { loss: (held: Lock) => stranger.release(held.claimId), release: (held: Lock) => inTimer(() => held.release()) };
  for (const [caller, end] of Object.entries(ends)) {
    const [begun, seen] = [gate<Lock>(), [] as unknown[]];
    const work = (held: Lock) => {
      seen.push(tenant.getStore());
      held.signal.addEventListener("abort", () => seen.push(tenant.getStore()));
      begun.open(held);
      return aborted(held);
    };
    const block = tenant.run(caller, () => client.withLock(name, { waitMs: Infinity }, work));
    await Promise.allSettled([block, tenant.run("somebody else", async () => end(await begun.opened))]);
    assert.deepEqual(seen, [caller, caller]);
  }
});

check("the holder's own release aborts nothing", async (name) => {
  const work = async (held: Lock) => {
    await sleep(1);
    await held.release();
    assert.deepEqual([held.signal.aborted, await state(name)], [false, "free"]);
  };
  await work(await client.lock(name));
  await client.withLock(name, {}, work);
});

for (const options of [{}, { durable: true }, REENTRANT]) {
  check(`a release by id stops the block and waits for it, with ${Object.keys(options)[0] ?? "no options"}`, async (name) => {
    const [begun, steps] = [gate<string>(), [] as unknown[]];
    const block = client.withLock(name, options, async (held) => {
      begun.open(held.claimId);
      await aborted(held);
      steps.push(held.signal.reason.reason, await client.verify(name, held.token));
      held.check();
    });
    await new Client().release(await begun.opened);
    assert.deepEqual(steps, ["released", true]);
    assert.equal(await state(name), "free");
    assert.equal(await block, undefined);
  });
}

check("a release by id inside the work does not wait for it", async (name) => {
  await client.withLock(name, {}, async (held) => {
    await client.release(held.claimId);
    assert.ok(held.signal.aborted);
    assert.ok(await client.verify(name, held.token));
  });
  assert.equal(await state(name), "free");
});

check("errors of the sidecar have its trace id, and a refusal has the holder", async (name) => {
  await using held = await client.lock(name, { owner: "billing", durable: true });
  const refusal: LockError = await client.lock(name).catch((error) => error);
  const { claimId, owner, pid, thread, callSite } = refusal.holder ?? {};
  assert.deepEqual([typeof claimId, owner, pid, thread], ["string", "billing", process.pid, "main"]);
  assert.match(callSite ?? "", /^work\.js:\d+$/);
  assert.equal(refusal.message, `lock-held: ${refusal.detail} (trace ${refusal.traceId})`);
  await client.release(held.claimId);
  await assert.rejects(held.renew(), { code: "claim-lost", traceId: /^[0-9a-f]{32}$/, message: /\(trace [0-9a-f]{32}\)$/ });
});

check("a loss replaces the AbortError that it causes", async (name) => {
  const work = (held: Lock) => Promise.all([sleep(HOUR_MS, 0, { signal: held.signal }), stranger.release(held.claimId)]);
  await assert.rejects(client.withLock(name, {}, work), { name: "LockLost", reason: "released" });
});

check("thenables are awaited, and generators refused", async (name) => {
  const thenable: PromiseLike<string> = { then: (onValue, onError) => state(name).then(onValue, onError) };
  assert.equal(await client.withLock(name, {}, () => thenable), "held");
  const generators: (() => unknown)[] = [function* () { yield 1; }, async function* () { yield 1; }];
  for (const generator of generators) await assert.rejects(client.withLock(name, {}, () => generator()), /generator/);
  assert.equal(await state(name), "free");
});

check("an awaited call re-enters, whatever wraps it", async (name) => {
  const inner = () => client.withLock(name, REENTRANT, (held) => held.token);
  const wrappers: (() => Promise<unknown>)[] = [
    inner,
    () => inner().catch(assert.fail).finally(() => {}),
    () => new Promise((resolve, reject) => void inner().then(resolve, reject)), // as compilers for ES2016 do
    () => {
      const measured = inner();
      measured.then(() => {}, () => {});
      return measured;
    },
    async () => {
      const late = inner();
      await queued(name);
      return late;
    },
    () => client.withLock(`${name}/other`, {}, inner),
  ];
  for (const wrapper of wrappers) await client.withLock(name, REENTRANT, async (held) => assert.equal(await wrapper(), held.token));
});

check("parallel inner calls take turns", async (name) => {
  let [inside, most] = [0, 0];
  const inner = () =>
    client.withLock(name, REENTRANT, async () => {
      most = Math.max(most, (inside += 1));
      await state(name);
      inside -= 1;
    });
  await client.withLock(name, REENTRANT, () => Promise.all([inner(), inner(), inner()]));
  assert.equal(most, 1);
});

check("timers and calls that the block does not await wait for it", async (name) => {
  const inner = () => client.withLock(name, REENTRANT, (held) => held.token);
  for (const start of [() => inTimer(inner), () => inner().catch(assert.fail), () => inner().finally(() => {})]) {
    const [started, seen] = [gate<{ child: Promise<number> }>(), gate()];
    const outer = client.withLock(name, REENTRANT, async (held) => {
      started.open({ child: start() });
      await seen.opened;
      return held.token;
    });
    const awaitedOutside = started.opened.then(async ({ child }) => await child);
    await queued(name);
    seen.open();
    assert.ok((await outer) < (await awaitedOutside));
  }
  const tried = () => inTimer(() => client.withLock(name, { reentrant: true }, () => assert.fail("it runs")));
  await assert.rejects(client.withLock(name, REENTRANT, tried), { code: "lock-held", detail: /enclosing block/ });
});

check("a block waits for the inner block that shares its claim", async (name) => {
  const entered = gate();
  let hasEnded = false;
  const inner = async () => {
    entered.open();
    await state(name);
    hasEnded = true;
  };
  await client.withLock(name, REENTRANT, () => Promise.race([client.withLock(name, REENTRANT, inner), entered.opened]));
  assert.ok(hasEnded);
});

check("a release of the outer block stops the inner one", async (name) => {
  const begun = gate<Lock>();
  const block = client.withLock(name, REENTRANT, (outer) =>
    client.withLock(name, REENTRANT, async (inner) => {
      begun.open(outer);
      await sleep(HOUR_MS, 0, { signal: inner.signal });
    }),
  );
  await Promise.all([(await begun.opened).release(), block]);
  assert.equal(await state(name), "free");
});

check("mistakes of plain JavaScript are named", async (name) => {
  await assert.rejects(client.lock(name, 2000 as never), /waitMs: 2000/);
  await assert.rejects(client.election(name).campaign("me", 2000 as never), /options must be an object/);
  await assert.rejects(client.lock(42 as never), /name or an array/);
  assert.throws(() => new Client({ url: "http://127.0.0.1:1" } as never), /new Client\(url/);
});

check("a stream that does not begin points to a proxy", async (name) => {
  const silent = createServer((socket) => socket.resume()).listen(0, "127.0.0.1").unref();
  await once(silent, "listening");
  await assert.rejects(new Client(`http://127.0.0.1:${(silent.address() as AddressInfo).port}`).lock(name), /proxy/);
});

await client.withLock("work/last", { waitMs: Infinity }, (held) => console.log("token", held.token));
