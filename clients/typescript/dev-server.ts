/** Gets a `sidelock dev` for a test, and calls the routes that it has for test kits. */
import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import { connect, type Socket } from "node:net";
import { join } from "node:path";
import { clearTimeout, setTimeout } from "./clock.js";
import { errorOf } from "./errors.js";

const SERVER_PACKAGE = `sidelock-server-${process.platform}-${process.arch}`;
const START_MAX_MS = 60_000;
const STOP_MAX_MS = 10_000;
/** The server ends the wait for a turn sooner. */
export const RESPONSE_MAX_MS = 360_000;

export interface DevServer {
  url: string;
  stop(): Promise<unknown>;
}

export function devServer(): Promise<DevServer> {
  const url = process.env.SIDELOCK_TEST_URL?.replace(/\/+$/, "");
  return url ? takeTurn(url) : startPrivate();
}

/** Resolves with the text of the response. */
export function call(url: string, method: string, route: string): Promise<string> {
  return response(send(url, method, route), false);
}

async function takeTurn(url: string): Promise<DevServer> {
  try {
    if (!url.startsWith("http://")) throw new Error("the address must be http://HOST:PORT");
    const socket = send(url, "POST", "turn");
    await response(socket, true);
    socket.setTimeout(0).unref();
    return { url, stop: async () => socket.destroy() };
  } catch (error) {
    throw new Error(`SIDELOCK_TEST_URL=${url}: ${error}`, { cause: error });
  }
}

/** Uses a plain socket, which the HTTP mocks of an app's tests leave alone. */
function send(url: string, method: string, route: string): Socket {
  const { host, hostname, port } = new URL(url);
  const socket = connect(Number(port || 80), hostname.replace(/^\[|\]$/g, ""));
  socket.setTimeout(RESPONSE_MAX_MS, () => socket.destroy(new Error(`${url} does not respond`)));
  socket.setEncoding("utf8").write(`${method} /dev/${route} HTTP/1.0\r\nHost: ${host}\r\n\r\n`);
  return socket;
}

function response(socket: Socket, isStream: boolean): Promise<string> {
  return new Promise((resolve, reject) => {
    let text = "";
    const status = () => text.split(" ", 2)[1];
    socket.on("error", reject).on("data", (part) => {
      text += part;
      if (isStream && status() === "200") resolve("");
    });
    socket.on("end", () => {
      const body = text.slice(text.indexOf("\r\n\r\n") + 4);
      if (status() === "200") resolve(body);
      else if (status() === "404") reject(new Error("the server must be a `sidelock dev` of 0.5.0 or later, with one node and one sidecar"));
      else reject(new Error(text ? errorOf(Number(status()), body).detail : "the server has closed the connection"));
    });
  });
}

function findProgram(): string {
  if (process.env.SIDELOCK_BIN) return process.env.SIDELOCK_BIN;
  // The second is the test or its runner, which may have been started from another folder.
  for (const from of [`${process.cwd()}/`, process.argv[1]]) {
    try {
      return join(createRequire(from).resolve(`${SERVER_PACKAGE}/package.json`), "../bin/sidelock");
    } catch {
      // It is not installed there.
    }
  }
  return "sidelock";
}

function startPrivate(): Promise<DevServer> {
  const program = findProgram();
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("SIDELOCK_")));
  const server = spawn(program, ["dev", "--http", "127.0.0.1:0", "--stop-with-stdin"], { env });
  const ended = new Promise((resolve) => server.on("close", resolve));
  const killAfter = <T>(ms: number, step: Promise<T>): Promise<T> => {
    const timer = setTimeout(() => server.kill("SIGKILL"), ms);
    return step.finally(() => clearTimeout(timer));
  };
  const stop = () => {
    server.stdin.destroy();
    return killAfter(STOP_MAX_MS, ended);
  };
  const ready = new Promise<DevServer>((resolve, reject) => {
    let [output, log] = ["", ""];
    server.stderr.on("data", (part) => (log += part));
    server.stdout.on("data", (part) => {
      const url = /ready on (\S+)\n/.exec((output += part))?.[1];
      if (url) resolve({ url, stop });
    });
    server.on("error", ({ message }) => {
      const advice = `install the file of the package ${SERVER_PACKAGE}, put sidelock on the PATH, or set SIDELOCK_BIN or SIDELOCK_TEST_URL`;
      reject(new Error(`${message}: ${advice}`));
    });
    server.on("close", () => reject(new Error(`\`${program} dev\` did not start; it must be 0.5.0 or later:\n${log}`)));
  });
  return killAfter(START_MAX_MS, ready);
}
