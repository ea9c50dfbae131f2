import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test"; // or "vitest", or "@jest/globals"
import { useTestServer } from "sidelock/testing";
import { checkout } from "./shop.js";

const server = useTestServer({ beforeEach, afterEach });

async function order(prepare = async () => {}) {
  let charges = 0;
  const result = await checkout("42", prepare, async () => {
    charges += 1;
  });
  return { result, charges };
}

test("free", async () => {
  assert.deepEqual(await order(), { result: "shipped", charges: 1 });
  await server.assertNothingHeld();
});

test("busy", async () => {
  await server.hold("orders/42");
  assert.deepEqual(await order(), { result: "busy", charges: 0 });
});

test("lost", async () => {
  assert.deepEqual(await order(() => server.lose("orders/42")), { result: "lost", charges: 0 });
});
