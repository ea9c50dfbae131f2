// How the package reads answers and reuses connections. Needs no sidecar: a scripted server on loopback answers.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { test, type TestContext } from "node:test";
import { Client } from "sidelock";

// The package does not export its parser.
const { AnswerReader } = await import(new URL("answer.js", import.meta.resolve("sidelock")).href);

const BODY = '{"name":"ü","state":"free","holders":[],"queue_length":0}';
const FREE = `HTTP/1.1 200 OK\r\nContent-Length: ${Buffer.byteLength(BODY)}\r\n\r\n${BODY}`;
const UNREACHABLE = { code: "sidecar-unreachable", retryable: true };

const ANSWERS: Record<string, [bytes: string, status: number, text: string, keepsConnection: boolean]> = {
  "a length": [FREE, 200, BODY, true],
  "an empty body": ["HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n", 202, "", true],
  "no content": ["HTTP/1.1 204 No Content\r\n\r\n", 204, "", true],
  "a last answer": ["HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n", 204, "", false],
  chunks: ["HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nü\r\na;x\r\n0\r\n\r\n56789\r\n0\r\n\r\n", 200, "ü0\r\n\r\n56789", true],
  trailers: ["HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\nx: y\r\n\r\n", 200, "a", true],
};

for (const [name, [whole, status, text, keepsConnection]] of Object.entries(ANSWERS)) {
  test(`${name}: the answer is complete with its last byte, wherever it is split`, () => {
    const bytes = Buffer.from(whole);
    for (let split = 0; split < bytes.length; split += 1) {
      const reader = new AnswerReader();
      assert.equal(reader.push(bytes.subarray(0, split)), undefined);
      assert.equal(reader.end(), undefined);
      assert.deepEqual(reader.push(bytes.subarray(split)), { status, text, keepsConnection });
    }
  });
}

test("an endless answer is refused", () => {
  assert.throws(() => new AnswerReader().push(Buffer.alloc(17 << 20)), /too long/);
});

type Reply = (socket: Socket) => void;
const send = (text: string): Reply => (socket) => socket.write(text);
const sendAndClose = (text: string): Reply => (socket) => socket.end(text);

/** Gives each request, which must have no body, the next reply. */
async function serve(context: TestContext, ...replies: Reply[]): Promise<{ url: string; sockets: Socket[] }> {
  const sockets: Socket[] = [];
  const server = createServer((socket) => {
    sockets.push(socket);
    let request = "";
    socket.on("error", () => socket.destroy()).on("data", (part) => {
      request += part;
      if (!request.endsWith("\r\n\r\n")) return;
      request = "";
      replies.shift()!(socket);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  // The port stays taken: clients with the same address would share their connections.
  server.unref();
  context.after(() => sockets.forEach((socket) => socket.destroy()));
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, sockets };
}

/** Each case has the replies, the result of each call, and the number of connections. */
const CASES: Record<string, [Reply[], ("free" | "fails")[], number]> = {
  "requests share a connection": [[send(FREE), send(FREE)], ["free", "free"], 1],
  "a request on a dead kept connection is repeated": [[send(FREE), sendAndClose(""), send(FREE)], ["free", "free"], 2],
  "a request on a new connection is not repeated": [[sendAndClose("")], ["fails"], 1],
  "half an answer is a failure": [[send(FREE), sendAndClose(FREE.slice(0, -1))], ["free", "fails"], 1],
  "an answer without a length ends with its connection": [[sendAndClose(`HTTP/1.0 200 OK\r\n\r\n${BODY}`)], ["free"], 1],
  "another protocol is a failure": [[send("-ERR unknown\r\n\r\n"), send(FREE)], ["fails", "free"], 2],
};

for (const [name, [replies, results, connections]] of Object.entries(CASES)) {
  test(name, async (context) => {
    const { url, sockets } = await serve(context, ...replies);
    for (const result of results) {
      const read = new Client(url).read("a");
      if (result === "fails") await assert.rejects(read, UNREACHABLE);
      else assert.equal((await read).state, result);
    }
    assert.equal(sockets.length, connections);
  });
}

test("bytes on an idle connection close it", async (context) => {
  const { url, sockets } = await serve(context, send(FREE), send(FREE));
  await new Client(url).read("a");
  sockets[0].write("HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\n\r\n");
  await new Promise((closed) => sockets[0].on("close", closed));
  assert.equal((await new Client(url).read("a")).state, "free");
});

test("a token with a line break is not sent", async (context) => {
  const { url, sockets } = await serve(context);
  const folder = mkdtempSync(`${tmpdir()}/sidelock-token-`);
  context.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(`${folder}/token`, "one\r\ntwo: lines\n");
  await assert.rejects(new Client(url, { tokenFile: `${folder}/token` }).read("a"), { code: "unauthorized" });
  assert.equal(sockets.length, 0);
});
