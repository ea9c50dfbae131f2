import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test"; // or "vitest", or "@jest/globals"
import { useTestServer } from "sidelock/testing";
import { checkout } from "./shop.js";

const server = useTestServer({ beforeEach, afterEach });

test("free", async () => {
  assert.equal(await checkout("42", async () => {}), "shipped");
  await server.assertNothingHeld();
});

test("busy", async () => {
  await server.hold("orders/42");
  assert.equal(await checkout("42", async () => {}), "busy");
});

test("lost", async () => {
  assert.equal(await checkout("42", () => server.lose("orders/42")), "lost");
});
