// Runs programs in the environment in which the package is installed.
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const ENVIRONMENT = fileURLToPath(new URL("..", import.meta.url));

const knows = (flag: string) => process.allowedNodeEnvironmentFlags.has(flag);
/** Options of Node under which no worker thread can start. */
export const WITHOUT_THREADS = [
  knows("--permission") ? "--permission" : "--experimental-permission",
  "--allow-fs-read=*",
  ...(knows("--allow-net") ? ["--allow-net"] : []),
];

/** Resolves with the output when the process has ended by itself, so no thread of the package may keep it alive. */
export async function node(...options: string[]): Promise<string> {
  return (await promisify(execFile)(process.execPath, options, { cwd: ENVIRONMENT, timeout: 90_000 })).stdout.trim();
}

/** Runs the body of a module that has `Client` and `block(ms)`. */
export function script(body: string, ...options: string[]): Promise<string> {
  const block = "const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);";
  return node(...options, "--input-type=module", "--eval", `import { Client } from "sidelock"; ${block} ${body}`);
}

/** Runs these test files in one process of Jest, and resolves with what they have written to stdout. */
export async function jest(files: string[], ...options: string[]): Promise<string> {
  const rootDir = mkdtempSync(`${ENVIRONMENT}/jest-`);
  try {
    writeFileSync(`${rootDir}/package.json`, "{}");
    files.forEach((text, number) => writeFileSync(`${rootDir}/${number}.test.js`, text));
    const config = JSON.stringify({ rootDir, transform: {}, cacheDirectory: `${rootDir}/.cache` });
    return await node("--expose-gc", "node_modules/jest/bin/jest.js", "--config", config, "--runInBand", "--no-watchman", ...options);
  } finally {
    rmSync(rootDir, { recursive: true });
  }
}
