#!/usr/bin/env node
// Prints the pairs per second of one worker: pairs package|plain SECONDS LOCK
import * as http from "node:http";
import { Client } from "../../../clients/typescript/sidelock.js";

const [way, seconds, name] = process.argv.slice(2);
const client = new Client();
const { hostname, port } = new URL(process.env.SIDELOCK_URL ?? "");
const agent = new http.Agent({ keepAlive: true });

function request(method: string, path: string, body?: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const headers = body ? { "content-type": "application/json" } : {};
    const sent = http.request({ hostname, port, agent, method, path, headers }, (answer) => {
      let text = "";
      answer.setEncoding("utf8").on("data", (part) => (text += part));
      answer.on("end", () => (Number(answer.statusCode) < 300 ? resolve(text) : reject(new Error(text))));
    });
    sent.on("error", reject).end(body);
  });
}

const ways: Record<string, () => Promise<void>> = {
  package: () => client.withLock(name, { waitMs: 5000 }, () => {}),
  async plain() {
    const claim = JSON.parse(await request("POST", "/v1/claims", JSON.stringify({ lock: name, wait_ms: 5000 })));
    await request("DELETE", `/v1/claims/${claim.claim_id}`);
  },
};

async function rate(durationMs: number): Promise<number> {
  const began = performance.now();
  let count = 0;
  for (; performance.now() - began < durationMs; count += 1) await ways[way]();
  return (1000 * count) / (performance.now() - began);
}

await rate(Number(seconds) * 500);
console.log(await rate(Number(seconds) * 1000));
