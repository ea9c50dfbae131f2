// Packs worker.ts and its imports into one string. The worker thread starts from that string, because an app's bundler would
// leave a file of ours behind, and would change the text of a function.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

const ts = createRequire(import.meta.url)("typescript");

const HEAD = `// Generated from worker.ts and its imports by \`npm run build\`. Do not edit.
// It is in the repository so that the package also runs from its sources.
`;

const LOADER = `const loaded = {};
function load(name) {
  if (!modules[name]) return require(name);
  if (!loaded[name]) modules[name]((loaded[name] = {}), load);
  return loaded[name];
}
load("./worker.js");`;

/**
 * @param {string} name as in an import
 * @returns {string} CommonJS
 */
function compile(name) {
  const compilerOptions = { target: "es2022", module: "commonjs", removeComments: true, newLine: "lf" };
  const { outputText } = ts.transpileModule(readFileSync(name.replace(/\.js$/, ".ts"), "utf8"), { compilerOptions });
  return outputText.replace(/^ +/gm, "");
}

/** @returns {string} the text of worker-code.ts */
export function packWorker() {
  const names = new Set(["./worker.js"]);
  const parts = ["const modules = {};"];
  for (const name of names) {
    const code = compile(name);
    for (const [, imported] of code.matchAll(/require\("(\.\/.+?)"\)/g)) names.add(imported);
    parts.push(`modules["${name}"] = (exports, require) => {\n${code}};`);
  }
  const lines = [...parts, LOADER].map((part) => `  ${JSON.stringify(part)},\n`);
  return `${HEAD}export const WORKER_CODE: string = [\n${lines.join("")}].join("\\n");\n`;
}
