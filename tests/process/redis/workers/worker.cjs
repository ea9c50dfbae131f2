// The Node.js libraries. `../worker_process.py` describes the protocol.
// CommonJS, because only `require` follows NODE_PATH to the packages, which are outside the checkout.
const { randomUUID } = require("node:crypto");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const TTL_MS = 600_000;
const PAUSE_MS = 50;
const RETRIES = TTL_MS / PAUSE_MS;
const RELEASE = 'if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end';

function cached(connect) {
  const clients = new Map();
  return (url) => clients.get(url) ?? clients.set(url, connect(url)).get(url);
}

const ioredis = cached((url) => new Redis(url));
const nodeRedis = cached((url) => require("redis").createClient({ url }).connect());

async function poll(wait, attempt) {
  while (!(await attempt())) {
    if (!wait) return false;
    await sleep(PAUSE_MS);
  }
  return true;
}

// For libraries that throw if the lock is held.
const falseIf = (errorName) => (error) => (error.name === errorName ? false : Promise.reject(error));

// Each kind returns the function that releases the lock, or false if the lock is held.
const KINDS = {
  async ioredis(url, name, wait) {
    const [client, value] = [ioredis(url), randomUUID()];
    const isTaken = await poll(wait, () => client.set(name, value, "PX", TTL_MS, "NX"));
    return isTaken && (() => client.eval(RELEASE, 1, name, value));
  },
  async "node-redis"(url, name, wait) {
    const [client, value] = [await nodeRedis(url), randomUUID()];
    const isTaken = await poll(wait, () => client.set(name, value, { PX: TTL_MS, NX: true }));
    return isTaken && (() => client.eval(RELEASE, { keys: [name], arguments: [value] }));
  },
  async redlock(url, name, wait) {
    const { default: Version5 } = require("redlock");
    const Redlock = Version5 ?? require("redlock");
    const manager = new Redlock(url.split(",").map((it) => ioredis(it)), { retryCount: wait ? RETRIES : 0 });
    const lock = await manager.acquire([name], TTL_MS).catch(falseIf(Version5 ? "ExecutionError" : "LockError"));
    return lock && (() => manager.release(lock));
  },
  async "ioredis-lock"(url, name, wait) {
    const lock = require("ioredis-lock").createLock(ioredis(url), { timeout: TTL_MS, retries: wait ? RETRIES : 0 });
    return lock.acquire(name).then(() => () => lock.release(), falseIf("LockAcquisitionError"));
  },
  async "redis-semaphore"(url, name, wait) {
    const { Mutex } = require("redis-semaphore");
    // Version 4 has no way to try only once.
    const options = { lockTimeout: TTL_MS, acquireTimeout: wait ? TTL_MS : 200, retryInterval: PAUSE_MS };
    const mutex = new Mutex(ioredis(url), name, options);
    const refused = (error) => (/^Acquire .* timeout$/.test(error.message) ? false : Promise.reject(error));
    return mutex.acquire().then(() => () => mutex.release(), refused);
  },
};

const releases = new Map();

async function run(kind, address, action, name) {
  if (action === "unlock") {
    await releases.get(name)();
    return true;
  }
  const url = address.split(",").map((it) => `redis://${it}`).join(",");
  releases.set(name, await KINDS[kind](url, name, action === "lock"));
  return Boolean(releases.get(name));
}

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(await run(...line.split(" ")).then(String, (error) => `error ${JSON.stringify(String(error))}`));
  }
  process.exit(0);
}

main();
